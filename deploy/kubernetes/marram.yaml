# Three nodes of one shard, each with a volume of its own: any one may fail.
#
#   kubectl create secret generic marram --from-literal=password=...
#   kubectl apply -f marram.yaml
#   kubectl apply -f podmonitor.yaml    # if the Prometheus Operator is installed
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
          # The others join marram-0, which founds the cluster only if both say that they are in none.
          # If it has lost its volume it joins them, because a second cluster would be another store.
          # After a lost volume, `marram cluster status` says how to remove the old node.
          command:
            - /bin/sh
            - -c
            - |
              trap 'exit 0' TERM
              cluster=marram-0.marram:7381
              if [ "$HOSTNAME" = marram-0 ]; then
                cluster=marram-1.marram:7381
                until [ -e "$MARRAM_DIR/member" ]; do
                  waiting=
                  for other in marram-1.marram marram-2.marram; do
                    case `marram cluster status --json --connect $other:7379` in
                      *'"members": []'*) waiting=x$waiting ;;
                      *'"members"'*) cluster=$other:7381; break 2 ;;
                    esac
                  done
                  if [ "$waiting" = xx ]; then cluster=new; break; fi
                  sleep 1
                done
              fi
              exec marram serve --cluster $cluster --announce "$HOSTNAME.marram"
          env:
            - name: MARRAM_PASSWORD
              valueFrom:
                secretKeyRef: {name: marram, key: password}
            - {name: MARRAM_DIR, value: /data/store}
            - name: POD
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: NAMESPACE
              valueFrom:
                fieldRef: {fieldPath: metadata.namespace}
            - name: MARRAM_ALLOWED_HOSTS  # for HTTP; the announced name and addresses always pass
              value: >-
                marram, marram.$(NAMESPACE), marram.$(NAMESPACE).svc, marram.$(NAMESPACE).svc.cluster.local,
                $(POD).marram.$(NAMESPACE), $(POD).marram.$(NAMESPACE).svc,
                $(POD).marram.$(NAMESPACE).svc.cluster.local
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
          readinessProbe:  # a full store stays ready, or it would block the rollout that gives it room
            httpGet: {path: "/readyz?reads=true", port: http}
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
