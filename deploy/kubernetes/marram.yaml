# Three nodes of one shard, each with a volume of its own: any one may fail.
#
#   kubectl create secret generic marram --from-literal=password=...
#   kubectl apply -k .                  # or `-f marram.yaml`, whose pods may share a machine
#   kubectl apply -f podmonitor.yaml    # if the Prometheus Operator is installed
#
# docs/kubernetes.md says how to connect, set options, scale, change the password, back up, restore
# and recover.

apiVersion: v1
kind: Service
metadata:
  name: marram
  labels: {app: marram}
spec:
  clusterIP: None  # each node has a name of its own, because clients and nodes must tell them apart
  publishNotReadyAddresses: true  # nodes must find each other before they serve clients
  selector: {app: marram}
  ports:
    - {name: resp, port: 7379}
    - {name: http, port: 7380}
    - {name: frame, port: 7381}
    - {name: grpc, port: 7382}
---
# One address for HTTP and gRPC, which every node answers. It leads only to pods that are ready.
apiVersion: v1
kind: Service
metadata:
  name: marram-api
  labels: {app: marram}
spec:
  selector: {app: marram}
  ports:
    - {name: http, port: 7380, targetPort: http}
    - {name: grpc, port: 7382, targetPort: grpc}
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
  # A node is ready only with a majority, so after a full stop the pods must start together. To change
  # this field of an existing StatefulSet: kubectl delete statefulset marram --cascade=orphan, then apply.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {app: marram}
  template:
    metadata:
      labels: {app: marram}
    spec:
      enableServiceLinks: false  # a Service named marram-* would add variables that look like options
      terminationGracePeriodSeconds: 60
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile: {type: RuntimeDefault}
      affinity:
        podAntiAffinity:  # kustomization.yaml makes this a requirement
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
          command: [marram, serve]
          env:
            - {name: MARRAM_PASSWORD_FILE, value: /run/marram/password}  # it changes without a restart
            - {name: MARRAM_DIR, value: /data/store}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            # These pods found the cluster together, once all three run and none is in a cluster.
            # Further pods, and a pod that has lost its volume, join it. A single replica needs
            # `new` here, but only for its first start.
            - name: MARRAM_CLUSTER
              value: >-
                marram-0.marram.$(NAMESPACE).svc, marram-1.marram.$(NAMESPACE).svc,
                marram-2.marram.$(NAMESPACE).svc
            - {name: MARRAM_ANNOUNCE, value: "$(POD).marram.$(NAMESPACE).svc"}
            - name: MARRAM_ALLOWED_HOSTS  # for HTTP; the announced name and addresses always pass
              value: >-
                marram, marram.$(NAMESPACE), marram.$(NAMESPACE).svc, marram.$(NAMESPACE).svc.cluster.local,
                marram-api, marram-api.$(NAMESPACE), marram-api.$(NAMESPACE).svc,
                marram-api.$(NAMESPACE).svc.cluster.local,
                $(POD).marram, $(POD).marram.$(NAMESPACE), $(POD).marram.$(NAMESPACE).svc.cluster.local
          ports:
            - {name: resp, containerPort: 7379}
            - {name: http, containerPort: 7380}
            - {name: frame, containerPort: 7381}
            - {name: grpc, containerPort: 7382}
          # Each probe starts Python. If you never use TLS, httpGet on these routes is cheaper.
          startupProbe:  # recovery reads the log, and a new member a copy of everything
            exec: {command: [marram, serve, --probe, /livez]}
            periodSeconds: 5
            timeoutSeconds: 10
            failureThreshold: 720
          livenessProbe:
            exec: {command: [marram, serve, --probe, /livez]}
            periodSeconds: 20
            timeoutSeconds: 10
            failureThreshold: 3
          readinessProbe:  # a full store stays ready, or it would block the rollout that gives it room
            exec: {command: [marram, serve, --probe, "/readyz?reads=true"]}
            periodSeconds: 10
            timeoutSeconds: 10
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
            - {name: secret, mountPath: /run/marram, readOnly: true}
      volumes:
        - name: secret
          secret: {secretName: marram, defaultMode: 0440}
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
