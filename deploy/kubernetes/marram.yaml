# Three nodes of one shard, each with a volume of its own: any one may fail.
#
#   kubectl create secret generic marram --from-literal=password=...
#   kubectl apply -f marram.yaml
#
# Programs in the cluster name all three, and follow the leader by themselves:
# marram://:PASSWORD@marram-0.marram,marram-1.marram,marram-2.marram, or any client of Redis Cluster.

apiVersion: v1
kind: Service
metadata:
  name: marram
  labels: {app: marram}
spec:
  clusterIP: None  # each member has a name, marram-0.marram; clients and members need to tell them apart
  publishNotReadyAddresses: true  # nodes must find each other before they serve clients
  selector: {app: marram}
  ports:
    - {name: resp, port: 7379}
    - {name: http, port: 7380}
    - {name: frame, port: 7381}
    - {name: grpc, port: 7382}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: marram
spec:
  maxUnavailable: 1  # two of three are needed
  selector:
    matchLabels: {app: marram}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: marram
spec:
  serviceName: marram
  replicas: 3
  selector:
    matchLabels: {app: marram}
  template:
    metadata:
      labels: {app: marram}
      annotations: {prometheus.io/scrape: "true", prometheus.io/port: "7380", prometheus.io/path: /metrics}
    spec:
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {app: marram}
      containers:
        - name: marram
          image: marram:latest
          imagePullPolicy: IfNotPresent
          # marram-0 founds the cluster, and the others join it. If marram-0 has lost its volume, the cluster
          # already exists. Then it joins too, because a second cluster would be another store.
          command:
            - /bin/sh
            - -c
            - |
              others="$(python -c '
              import socket
              for name in ("marram-1.marram", "marram-2.marram"):
                  try:
                      socket.create_connection((name, 7381), 3).close()
                  except OSError:
                      continue
                  print(name)
                  break
              ')"
              case "$HOSTNAME" in
                marram-0) cluster="${others:+$others:7381}" ;;
                *) cluster=marram-0.marram:7381 ;;
              esac
              exec marram serve --dir /data/store --cluster "${cluster:-new}" --announce "$HOSTNAME.marram"
          env:
            - name: MARRAM_PASSWORD
              valueFrom:
                secretKeyRef: {name: marram, key: password}
          ports:
            - {name: resp, containerPort: 7379}
            - {name: http, containerPort: 7380}
            - {name: frame, containerPort: 7381}
            - {name: grpc, containerPort: 7382}
          startupProbe:  # recovery reads the log, and a new member a copy of everything
            httpGet: {path: /livez, port: http}
            periodSeconds: 5
            failureThreshold: 720
          livenessProbe:
            httpGet: {path: /livez, port: http}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests: {cpu: 500m, memory: 1Gi}
            limits: {memory: 2Gi}
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities: {drop: [ALL]}
          volumeMounts:
            - {name: data, mountPath: /data}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: tmp
          emptyDir: {}
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
