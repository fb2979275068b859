# promtool test rules alerts_test.yml

rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - interval: 1m
    input_series:
      - {series: 'marram_failed{instance="a"}', values: "0 0 1 1"}
      - {series: 'marram_backup_interval_seconds{instance="a"}', values: "60x200"}
      - {series: 'marram_last_backup_timestamp_seconds{instance="a"}', values: "0x200"}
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
      - {eval_time: 10m, alertname: MarramBackupOld, exp_alerts: []}
      - eval_time: 15m
        alertname: MarramBackupOld
        exp_alerts:
          - exp_labels: {severity: warning, instance: a}
            exp_annotations:
              summary: "a: the newest backup is old"
              description: The server's log says why. A full disk of backups harms nothing else.
      - {eval_time: 1m, alertname: MarramNoLeader, exp_alerts: []}
      - eval_time: 4m
        alertname: MarramNoLeader
        exp_alerts:
          - exp_labels: {severity: critical, job: m}
            exp_annotations:
              summary: "m: the shard has no leader"
              description: A majority of the members has to be there. See `marram cluster status`.
