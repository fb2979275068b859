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
    # This scrape counts all jobs, so it is rare. Its user also needs +@read for marram-queues/*.
    - port: http
      path: /metrics/queues
      interval: 2m
      scrapeTimeout: 1m
      authorization:
        credentials: {name: marram, key: password}
      # The job's name lacks marram, or each pod that is down would be reported twice.
      relabelings:
        - {targetLabel: job, replacement: queues}
