# Makes the Prometheus Operator scrape each node. /metrics needs a login, which annotations can't give.
# Instead of the server's password, basicAuth can name a user who may only run INFO (docs/access.md).
# If the nodes use TLS, add `scheme: https` and a tlsConfig, whose serverName is a name in their certificate.

apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: marram
  labels: {app: marram}
spec:
  jobLabel: app
  selector:
    matchLabels: {app: marram}
  podMetricsEndpoints:
    - port: http
      authorization:
        credentials: {name: marram, key: password}
