# Alerts for Prometheus: rule_files in prometheus.yml. What each means, and what to do, is also what
# `marram doctor --connect HOST:PORT` says.

groups:
  - name: marram
    rules:
      - alert: MarramStoreFailed
        expr: marram_failed == 1
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a write to the disk failed, and the store takes no more"
          description: See to the disk, then restart the server. What was acknowledged is on disk.
      - alert: MarramCheckpointFails
        expr: marram_checkpoint_failed == 1
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: checkpoints fail, and the log grows"
          description: Mostly a full disk; the server's log has the reason.
      - alert: MarramWritesRefused
        expr: marram_writes_refused == 1 and marram_is_replica == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: writes are refused"
          description: Replicas are missing that writes have to reach, or it was deposed.
      - alert: MarramNoLeader
        expr: sum by (job) (marram_group_leads) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the shard has no leader"
          description: A majority of the members has to be there. See `marram cluster status`.
      - alert: MarramMemberMissing
        expr: marram_group_leads == 1 and marram_group_connected < marram_group_members
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a node of its shard does not answer"
          description: Start it again. See `marram cluster status`.
      - alert: MarramReplicaLags
        expr: marram_replica_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is {{ $value }} s behind {{ $labels.instance }}"
          description: See to the network, and to its disk and processor.
      - alert: MarramBackupOld
        expr: >-
          marram_backup_interval_seconds > 0 and
          time() - marram_last_backup_timestamp_seconds > 2 * marram_backup_interval_seconds + 600
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the newest backup is old"
          description: The server's log says why. A full disk of backups harms nothing else.
      - alert: MarramWritersHeldBack
        expr: rate(marram_stall_seconds_total[5m]) > 0.1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: writers wait for checkpoints or compactions"
          description: The disk is slower than what is written to it.
      - alert: MarramDiskSlow
        expr: >-
          rate(marram_log_sync_duration_seconds_sum[5m])
          / rate(marram_log_sync_duration_seconds_count[5m]) > 0.05
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a sync takes {{ $value | humanizeDuration }}"
          description: Every write waits for one. Give the log a disk of its own.
      - alert: MarramFileDescriptors
        expr: process_open_fds{job=~".*marram.*"} > 0.8 * process_max_fds
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: few file descriptors are left"
          description: Raise LimitNOFILE, or find the client that opens connections and keeps them.
