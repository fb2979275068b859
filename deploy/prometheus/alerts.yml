# Alerts for Prometheus: rule_files in prometheus.yml. What each means, and what to do, is also what
# `marram doctor --connect HOST:PORT` says. They expect one job for each shard, with marram in its name.

groups:
  - name: marram
    rules:
      - alert: MarramAllDown
        expr: max by (job) (up{job=~".*marram.*"}) == 0 or absent(up{job=~".*marram.*"})
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: no server answers Prometheus"
          description: Start the servers. If they run, check the network and the scrape's password.
      - alert: MarramDown
        expr: up{job=~".*marram.*"} == 0 and on (job) max by (job) (up) == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer Prometheus"
          description: Start it again. If it runs, check the network and the scrape's password.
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
        expr: marram_problem{refuses!="none", reason!="store_failed"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: clients get errors ({{ $labels.reason }})"
          description: Run `marram doctor` on it, which says what to do.
      - alert: MarramNoLeader
        expr: sum by (job) (marram_group_leads) == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.job }}: the shard has no leader"
          description: A majority of the voters has to be connected. See `marram cluster status`.
      - alert: MarramMemberMissing
        expr: marram_group_leads == 1 and marram_group_connected < marram_group_members
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a node of its shard does not answer, or does not follow"
          description: See `marram cluster status`.
      - alert: MarramUpstreamDown
        expr: marram_upstream_connected == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not follow its primary or leader"
          description: Run `marram doctor` on it, which says why. A full copy may take this long.
      - alert: MarramNodesDisagree
        expr: marram_problem{reason=~"wrong_password|tls_refused"} > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} cannot log in to another node ({{ $labels.reason }})"
          description: Give all nodes the same password, and certificates that they trust.
      - alert: MarramDiskContradicted
        expr: marram_problem{reason=~"writes_missing|duplicate_node|member_expected"} > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: a disk was cloned, wiped or put back ({{ $labels.reason }})"
          description: Acknowledged writes are in danger. `marram doctor` says what to do.
      - alert: MarramDamaged
        expr: marram_problem{reason="damaged"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}, or another node of its shard, has a damaged file"
          description: Do not restart that server. `marram doctor` names it, and says what to do.
      - alert: MarramChangeStuck
        expr: marram_problem{reason=~"changing_voters|one_voter|slots_stuck|catching_up|unknown_shard"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: a change of the cluster has stopped ({{ $labels.reason }})"
          description: See `marram cluster status`.
      - alert: MarramElectionsFrequent
        expr: sum by (job) (increase(marram_elections_total[30m])) > 5
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.job }}: the leader changes often"
          description: The nodes' logs say why each election began; mostly a slow disk or network.
      - alert: MarramDiskFillsUp
        expr: >-
          marram_disk_free_bytes < 2^30 or
          marram_disk_free_bytes < sum without (keyspace) (marram_data_bytes)
            and ignoring (version, engine, durability) marram_info{engine="memory"}
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the disk has {{ $value | humanize1024 }}B left"
          description: The next checkpoint may not fit. Make room, or enlarge the disk.
      - alert: MarramMemoryFillsUp
        expr: marram_memory_fill_ratio > 0.9
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is near the memory limit of its container"
          description: It will soon refuse new data or, as a cache, be killed. Raise the limit, or set max_bytes or memory_limit.
      - alert: MarramRestartsFrequent
        expr: resets(marram_uptime_seconds[30m]) > 2
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in half an hour"
          description: If its log ends without a reason, the kernel has killed it for lack of memory.
      - alert: MarramCertificateExpires
        expr: (marram_certificate_expiry_timestamp_seconds > 0) - time() < 21 * 86400
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the TLS certificate expires within three weeks"
          description: Replace the file. The server reloads it within a second.
      - alert: MarramReplicaLags
        expr: marram_replica_lag_seconds > 30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.replica }} is {{ $value }} s behind {{ $labels.instance }}"
          description: See to the network, and to its disk and processor.
      - alert: MarramBackupFails
        # The next two alerts stay silent while the log is uploaded, and only copies or pruning fail.
        expr: marram_problem{reason="backup_fails"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: its backups fail, or are late"
          description: Run `marram doctor` on it, which says why.
      - alert: MarramBackupOld
        expr: >-
          marram_backup_interval_seconds > 0 and
          time() - marram_last_backup_timestamp_seconds > 2 * marram_backup_interval_seconds + 600
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }}: the newest backup is old"
          description: The server's log says why. A full disk of backups harms nothing else.
      - alert: MarramBackupBehind
        # For --backup-to with a short interval. A follower looks at the bucket every 30 s.
        expr: >-
          marram_backup_waiting_batches > 0 and marram_backup_interval_seconds <= 60 and
          time() - marram_last_backup_timestamp_seconds > 10 * marram_backup_interval_seconds + 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: writes do not reach the backup"
          description: They would be lost with the machine. `marram doctor` says why.
      - alert: MarramBackupReplaced
        expr: marram_backup_replaced == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }}: another server has taken over its backups"
          description: Send all clients to one of the two servers, and stop the other.
      - alert: MarramJobsDead
        # This needs the scrape of /metrics/queues, which every node of a shard answers.
        expr: max by (job, queue) (marram_queue_jobs{state="dead"}) > 0
        labels: {severity: warning}
        annotations:
          summary: "The queue {{ $labels.queue }} has {{ $value }} dead jobs"
          description: No worker runs them again. See `marram queue jobs`, `revive` and `drop`.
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
