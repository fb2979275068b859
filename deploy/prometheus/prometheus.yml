# Scrapes the nodes of deploy/docker/compose.yaml: prometheus --config.file prometheus.yml
# The alerts expect one job for each shard, with marram in its name.
# If the nodes use TLS, add `scheme: https` and a tls_config.

rule_files: [alerts.yml]

scrape_configs:
  - job_name: marram
    authorization:
      credentials_file: /run/secrets/marram_password
    static_configs:
      - targets: ["node1:7380", "node2:7380", "node3:7380"]
  # This job's name lacks marram, or each server that is down would be reported twice.
  - job_name: queues
    metrics_path: /metrics/queues
    # A scrape counts all jobs, so it is rare. After five minutes Prometheus would forget a sample.
    scrape_interval: 2m
    scrape_timeout: 1m
    authorization:
      credentials_file: /run/secrets/marram_password
    static_configs:
      - targets: ["node1:7380", "node2:7380", "node3:7380"]
