# promtool test rules alerts_test.yml
# tests/server/test_problems.py tries the other alerts, on the metrics of a cluster in trouble.

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'marram_failed{instance="a"}', values: "0 0 1 1"}
      - {series: 'marram_backup_interval_seconds{instance="a"}', values: "60x200"}
      - {series: 'marram_last_backup_timestamp_seconds{instance="a"}', values: "0x200"}
      - {series: 'marram_backup_waiting_batches{instance="a"}', values: "5x200"}
      - {series: 'marram_problem{instance="a", reason="backup_fails", refuses="none"}', values: "1x20"}
      - {series: 'marram_backup_replaced{instance="a"}', values: "0 0 1x20"}
      - {series: 'marram_group_leads{job="m", instance="a"}', values: "1 1 0x20"}
      - {series: 'marram_group_leads{job="m", instance="b"}', values: "0x20"}
    alert_rule_test:
      - {eval_time: 1m, alertname: MarramStoreFailed, exp_alerts: []}
      - eval_time: 2m
        alertname: MarramStoreFailed
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a: a write to the disk failed, and the store takes no more"
              description: See to the disk, then restart the server. What was acknowledged is on disk.
      - {eval_time: 14m, alertname: MarramBackupFails, exp_alerts: []}
      - eval_time: 16m
        alertname: MarramBackupFails
        exp_alerts:
          - exp_labels: {severity: warning, instance: a, reason: backup_fails, refuses: none}
            exp_annotations:
              summary: "a: its backups fail, or are late"
              description: Run `marram doctor` on it, which says why.
      - {eval_time: 40m, alertname: MarramBackupOld, exp_alerts: []}
      - eval_time: 45m
        alertname: MarramBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a: the newest backup is old"
              description: The server's log says why. A full disk of backups harms nothing else.
      - {eval_time: 15m, alertname: MarramBackupBehind, exp_alerts: []}
      - eval_time: 18m
        alertname: MarramBackupBehind
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a: writes do not reach the backup"
              description: They would be lost with the machine. `marram doctor` says why.
      - {eval_time: 2m, alertname: MarramBackupReplaced, exp_alerts: []}
      - eval_time: 4m
        alertname: MarramBackupReplaced
        exp_alerts:
          - exp_labels: {severity: critical, instance: a}
            exp_annotations:
              summary: "a: another server has taken over its backups"
              description: Send all clients to one of the two servers, and stop the other.
      - {eval_time: 1m, alertname: MarramNoLeader, exp_alerts: []}
      - eval_time: 4m
        alertname: MarramNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: m}
            exp_annotations:
              summary: "m: the shard has no leader"
              description: A majority of the voters has to be connected. See `marram cluster status`.
  - interval: 1m
    input_series:
      - {series: 'marram_certificate_expiry_timestamp_seconds{instance="a"}', values: "1815000x30"}
      - {series: 'marram_certificate_expiry_timestamp_seconds{instance="b"}', values: "0x30"}
      - {series: 'marram_elections_total{job="m", instance="a"}', values: "0x10 0+1x20"}
      - {series: 'marram_disk_free_bytes{instance="a"}', values: "9e9x10 2e9x20"}
      - {series: 'marram_data_bytes{instance="a", keyspace="0"}', values: "3e9x30"}
      - {series: 'marram_info{instance="a", engine="memory"}', values: "1x30"}
      - {series: 'marram_problem{instance="a", reason="slots_stuck", refuses="none"}', values: "1x30"}
      - {series: 'up{job="marram", instance="a"}', values: "1x10"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 9m, exp_samples: []}
      - expr: group by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="MarramAllDown"}', value: 1}
          - {labels: '{alertname="MarramCertificateExpires"}', value: 1}
          - {labels: '{alertname="MarramChangeStuck"}', value: 1}
          - {labels: '{alertname="MarramDiskFillsUp"}', value: 1}
          - {labels: '{alertname="MarramElectionsFrequent"}', value: 1}
  - interval: 1m
    input_series:
      - {series: 'marram_memory_fill_ratio{instance="a"}', values: "0.5x10 0.95x20"}
      - {series: 'marram_memory_fill_ratio{instance="b"}', values: "0x30"}
      - {series: 'marram_uptime_seconds{instance="a"}', values: "900+60x10 5 65 9 69 7+60x15"}
      - {series: 'marram_uptime_seconds{instance="b"}', values: "900+60x10 5+60x20"}
      - {series: 'up{job="marram", instance="a"}', values: "1x30"}
    promql_expr_test:
      - {expr: 'ALERTS{alertstate="firing"}', eval_time: 12m, exp_samples: []}
      - expr: group by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples:
          - {labels: '{alertname="MarramMemoryFillsUp", instance="a"}', value: 1}
          - {labels: '{alertname="MarramRestartsFrequent", instance="a"}', value: 1}
  - interval: 2m
    input_series:
      - {series: 'marram_queue_jobs{job="queues", instance="a", queue="mails", state="dead"}', values: "0 0 2x5"}
      - {series: 'marram_queue_jobs{job="queues", instance="b", queue="mails", state="dead"}', values: "0 0 2x5"}
      - {series: 'marram_queue_jobs{job="queues", instance="a", queue="mails", state="ready"}', values: "9x7"}
    alert_rule_test:
      - {eval_time: 3m, alertname: MarramJobsDead, exp_alerts: []}
      - eval_time: 5m
        alertname: MarramJobsDead
        exp_alerts:
          - exp_labels: {severity: warning, job: queues, queue: mails}
            exp_annotations:
              summary: The queue mails has 2 dead jobs
              description: No worker runs them again. See `marram queue jobs`, `revive` and `drop`.
