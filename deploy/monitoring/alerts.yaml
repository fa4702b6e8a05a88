# Alert rules for Prometheus: docs/reference/metrics.md. They assume one set of monitors.
groups:
  - name: pgtandem
    rules:
      - alert: PgtandemNotWritable
        expr: max by (formation) (pgtandem_group_writable == 0 and pgtandem_group_nodes > 0 and pgtandem_group_standby_cluster == 0)
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ $labels.formation }} accepts no writes: see pgtandem explain --formation {{ $labels.formation }}."
      - alert: PgtandemNoLeader
        expr: absent(pgtandem_monitor_leader == 1)
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "No monitor leads, so there is no failover: see pgtandem monitors."
      - alert: PgtandemMonitorNotReady
        expr: pgtandem_ready == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Monitor {{ $labels.instance }} cannot use its database: see its log."
      - alert: PgtandemMonitorMissing
        expr: pgtandem_monitor_losses_tolerated == 0 and pgtandem_monitor_voters > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Failover stops if another monitor fails: see pgtandem monitors."
      - alert: PgtandemMonitorOverloaded
        expr: histogram_quantile(0.9, rate(pgtandem_report_delay_seconds_bucket[5m])) > 0.25
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Monitor {{ $labels.instance }} answers late: give it more cores, or raise node-timeout."
      - alert: PgtandemNodeSilent
        expr: pgtandem_node_report_age_seconds > 60 unless on (formation, node) pgtandem_node_state{goal="maintenance"}
        labels: {severity: warning}
        annotations:
          summary: "The keeper of {{ $labels.node }} of {{ $labels.formation }} does not report: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemKeeperCutOff
        expr: pgtandem_keeper_monitor_reachable == 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "No monitor answers the keeper at {{ $labels.instance }}: see its log."
      - alert: PgtandemPrimaryChanged
        expr: changes((max by (formation) (pgtandem_group_epoch > 0))[10m:1m]) > 0
        labels: {severity: info}
        annotations:
          summary: "Cluster {{ $labels.formation }} has elected a primary: see pgtandem events --formation {{ $labels.formation }}."
      - alert: PgtandemPromotionRejected
        expr: max by (formation) (delta(pgtandem_group_rejected_promotions[1h])) > 0
        labels: {severity: critical}
        annotations:
          summary: "A promotion in {{ $labels.formation }} has left out WAL, and was rejected: see pgtandem events --formation {{ $labels.formation }}."
      - alert: PgtandemDataKept
        expr: max by (formation, node) (pgtandem_node_data_kept) == 1
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.formation }} may have commits that the primary lacks: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemPaused
        expr: pgtandem_group_paused == 1
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.formation }} has no automatic failover: run pgtandem resume --formation {{ $labels.formation }}."
      - alert: PgtandemDataAtRisk
        expr: pgtandem_group_at_risk_bytes > 16 * 2^20
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.formation }} would lose commits with its primary: see pgtandem explain --formation {{ $labels.formation }}."
      - alert: PgtandemNoFailover
        expr: max by (formation) (pgtandem_group_ready_for_failover == 0 and pgtandem_group_nodes > 1)
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ $labels.formation }} is not ready for a failover: see pgtandem check --formation {{ $labels.formation }}."
      - alert: PgtandemNodeNotReady
        expr: pgtandem_node_failed_conditions > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.formation }} lacks what a failover needs: see pgtandem check --formation {{ $labels.formation }}."
      - alert: PgtandemStandbyLags
        expr: pgtandem_node_lag_seconds > 60 or pgtandem_node_lag_bytes > 2^30
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Standby {{ $labels.node }} of {{ $labels.formation }} is far behind: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemReplayBehind
        expr: pgtandem_node_replay_backlog_seconds > 30 or pgtandem_node_replay_backlog_bytes > 4 * 2^30
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} of {{ $labels.formation }} has much WAL to replay, which can delay a failover: see pgtandem explain --formation {{ $labels.formation }}."
      - alert: PgtandemDiskFilling
        expr: pgtandem_node_disk_free_bytes / pgtandem_node_disk_size_bytes < 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Less than a tenth of {{ $labels.path }} is free on {{ $labels.node }} of {{ $labels.formation }}."
      - alert: PgtandemWalRetained
        expr: pgtandem_node_wal_retained_bytes > on (formation, node) min by (formation, node) (pgtandem_node_disk_free_bytes)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Slots on {{ $labels.node }} of {{ $labels.formation }} retain more WAL than there is free space."
      - alert: PgtandemArchiveBehind
        expr: pgtandem_node_archive_oldest_seconds > 600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "WAL on {{ $labels.node }} of {{ $labels.formation }} is not archived: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemCommitsNotArchived
        expr: pgtandem_node_unarchived_commit_seconds > 300
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A loss of all hosts of {{ $labels.formation }} would lose over five minutes of commits: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemNotRestorable
        expr: pgtandem_group_backup_timestamp_seconds != 0 unless pgtandem_group_restorable_from_timestamp_seconds
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.formation }} has backups, but none can be restored: see pgtandem backup list --formation {{ $labels.formation }}."
      - alert: PgtandemBackupOld
        expr: time() - pgtandem_group_backup_timestamp_seconds > 8 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.formation }} has no backup of the last eight days: see pgtandem backup list --formation {{ $labels.formation }}."
      - alert: PgtandemBackupFailed
        expr: pgtandem_group_backup_failed == 1 or pgtandem_group_backup_verify_failed == 1
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "A backup of {{ $labels.formation }} or its test has failed: see pgtandem backup list --formation {{ $labels.formation }}."
      - alert: PgtandemBackupOverdue
        expr: time() - pgtandem_group_backup_next_timestamp_seconds > 6 * 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A scheduled backup of {{ $labels.formation }} has not begun: see pgtandem status --formation {{ $labels.formation }}."
      - alert: PgtandemSiteBehind
        expr: pgtandem_group_site_lag_bytes > 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The standby site of {{ $labels.formation }} lacks more than 1 GB of WAL: see pgtandem status --formation {{ $labels.formation }} there."
      - alert: PgtandemSiteSilent
        expr: pgtandem_group_site_silent_seconds > 600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The other site of {{ $labels.formation }} has written no heartbeat for ten minutes: see pgtandem site status --formation {{ $labels.formation }}."
      - alert: PgtandemCertificateEnding
        expr: (pgtandem_node_certificate_end_timestamp_seconds or pgtandem_certificate_end_timestamp_seconds) - time() < 7 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate of {{ or $labels.node $labels.instance }} ends within a week: see its log."
      - alert: PgtandemAuthorityEnding
        expr: pgtandem_authority_end_timestamp_seconds - time() < 90 * 86400
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: "The certificate authority of {{ $labels.instance }} ends within 90 days: run pgtandem tls rotate-authority."
