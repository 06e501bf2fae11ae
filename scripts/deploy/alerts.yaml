# Prometheus alert rules. Give each cluster its own scrape job, with a name that starts with "corelog".
groups:
  - name: corelog-broker
    rules:
      - alert: CorelogDown
        expr: up{job=~"corelog.*"} == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: The broker does not answer scrapes. Read its log.
      - alert: CorelogShardStuck
        expr: corelog_broker_engine_up == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: A shard does not report its statistics, so the engine's metrics are missing. Read the log.
      - alert: CorelogPartitionUnavailable
        expr: corelog_partitions_poisoned + corelog_partitions_failed > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A partition is poisoned or not served. /ready names the cause; see docs/runbook.md.
      - alert: CorelogAppendsFailing
        expr: increase(corelog_append_errors_total[2m]) > 0
        for: 3m
        labels: { severity: critical }
        annotations:
          summary: Appends keep failing. Check /ready, and see docs/runbook.md#full-disk.
      - alert: CorelogDiskFilling
        expr: corelog_broker_disk_free_bytes / corelog_broker_disk_total_bytes < 0.1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: Less than a tenth of the disk that holds {{ $labels.path }} is free. See docs/runbook.md#full-disk.
      - alert: CorelogIoHanging
        expr: corelog_hanging_io > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: A file operation hangs. The event io_hangs names the file; check its device.
      - alert: CorelogSyncLagging
        expr: corelog_unsynced_age_seconds > 60
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: A power failure would lose more than a minute of messages. See docs/durability.md#the-sync-timer.
      - alert: CorelogDataDamaged
        expr: corelog_damaged_segments > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: A damaged segment has not been repaired. See docs/runbook.md#corruption.
      - alert: CorelogDamageFound
        expr: increase(corelog_corrupt_reads_total[1h]) > 0 or increase(corelog_scrub_damaged_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A poll or the scrubber found damage. Check the disk, even if the data was repaired.
      - alert: CorelogPanicked
        expr: increase(corelog_panics_total[1h]) > 0
        labels: { severity: warning }
        annotations:
          summary: A task panicked. Report the event from the log as a bug.
      - alert: CorelogJournalInactive
        expr: corelog_journal_active == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: The journal takes no batches. See docs/journal.md#an-inactive-or-stalled-journal.
      - alert: CorelogRetentionBlocked
        expr: corelog_broker_retention_held_bytes > 0
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: A consumer's offset keeps segments that are due for deletion. See docs/runbook.md#retention.
      # Consumers have the alert above. Only the leader decides what a cluster deletes.
      - alert: CorelogRetentionWaiting
        expr: >
          corelog_retention_waiting_partitions{reason!="consumer"} > 0
          unless (corelog_retention_waiting_partitions{reason="cluster"}
          and on (job, instance) corelog_broker_cluster_leader == 0)
        for: 1h
        labels: { severity: warning }
        annotations:
          summary: Retention waits for the reason {{ $labels.reason }}. See docs/tiering.md#when-deletions-wait.
      - alert: CorelogConnectionsRefused
        expr: increase(corelog_broker_connections_refused_total[5m]) > 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: Connections are refused. Raise --connections and the limit on open files.
      - alert: CorelogCertificateExpiring
        expr: corelog_broker_tls_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        labels: { severity: warning }
        annotations:
          summary: The TLS certificate expires within 14 days, or has expired. See docs/security.md#tls.

  - name: corelog-cluster
    rules:
      - alert: CorelogNoLeader
        expr: max by (job) (corelog_broker_cluster_leader) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: No node serves clients. See docs/cluster.md#when-something-fails.
      - alert: CorelogPeerDown
        expr: corelog_broker_cluster_peer_up == 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: The leader cannot reach node {{ $labels.node }}. See docs/cluster.md#when-something-fails.
      - alert: CorelogNodeLagging
        expr: corelog_broker_cluster_lag_bytes > 64 * 1024 * 1024
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The node stays behind the leader. Check its disk and network.
      - alert: CorelogNodePaused
        expr: increase(corelog_broker_cluster_pauses_total[15m]) > 0
        labels: { severity: warning }
        annotations:
          summary: The node left replication after an error. The event node_paused has the cause.

  - name: corelog-tier
    rules:
      - alert: CorelogTierFenced
        expr: corelog_tier_fenced == 1
        labels: { severity: critical }
        annotations:
          summary: Another data directory owns the bucket, so nothing is uploaded. See docs/tiering.md#take-over.
      - alert: CorelogTierUnconfirmed
        expr: corelog_tier_unconfirmed == 1
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The data directory may be a copy, so nothing is uploaded. See docs/tiering.md#a-copied-or-moved-directory.
      - alert: CorelogTierFailing
        expr: corelog_tier_catalog_current == 0 or corelog_tier_failing_partitions > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: The bucket is not being updated. See docs/tiering.md#failures.
      - alert: CorelogTierLagging
        expr: corelog_tier_upload_lag_seconds > 3600
        labels: { severity: warning }
        annotations:
          summary: A sealed segment has waited an hour for its upload. See docs/tiering.md#failures.
      - alert: CorelogTierCopyLost
        expr: corelog_tier_damaged_objects > 0 or corelog_tier_lost_files > 0
        for: 10m
        labels: { severity: critical }
        annotations:
          summary: An object or a credential file is missing or damaged. The log names it; see docs/repair.md.
