# `promtool test rules alerts-test.yaml`: no alert in 70 healthy minutes, and each one once after 70 bad ones.
rule_files: [alerts.yaml]
tests:
  - interval: 1m
    input_series:
      - {series: 'pgtandem_group_writable{formation="a"}', values: 1x70 0x70}
      - {series: 'pgtandem_group_nodes{formation="a"}', values: 3x70 3x70}
      - {series: 'pgtandem_group_standby_cluster{formation="a"}', values: 0x70 0x70}
      - {series: 'pgtandem_group_writable{formation="empty"}', values: 0x70 0x70}
      - {series: 'pgtandem_group_nodes{formation="empty"}', values: 0x70 0x70}
      - {series: 'pgtandem_group_standby_cluster{formation="empty"}', values: 0x70 0x70}
      - {series: 'pgtandem_group_writable{formation="follows"}', values: 0x70 0x70}
      - {series: 'pgtandem_group_nodes{formation="follows"}', values: 2x70 2x70}
      - {series: 'pgtandem_group_standby_cluster{formation="follows"}', values: 1x70 1x70}
      - {series: 'pgtandem_monitor_leader', values: 1x70 0x70}
      - {series: 'pgtandem_ready', values: 1x70 0x70}
      - {series: 'pgtandem_monitor_losses_tolerated', values: 1x70 0x70}
      - {series: 'pgtandem_monitor_voters', values: 3x70 3x70}
      - {series: 'pgtandem_node_report_age_seconds{formation="a",node="n"}', values: 1x70 90x70}
      - {series: 'pgtandem_node_report_age_seconds{formation="a",node="away"}', values: 90x70 90x70}
      - {series: 'pgtandem_node_state{formation="a",node="away",goal="maintenance"}', values: 1x70 1x70}
      - {series: 'pgtandem_keeper_monitor_reachable', values: 1x70 0x70}
      - {series: 'pgtandem_group_epoch{formation="a"}', values: 1x70 2+1x70}
      - {series: 'pgtandem_group_rejected_promotions{formation="a"}', values: 1x120 2x20}
      - {series: 'pgtandem_node_data_kept{formation="a",node="n"}', values: 0x70 1x70}
      - {series: 'pgtandem_group_paused{formation="a"}', values: 0x70 1x70}
      - {series: 'pgtandem_group_at_risk_bytes{formation="a"}', values: 0x70 100000000x70}
      - {series: 'pgtandem_node_failed_conditions{formation="a",node="n"}', values: 0x70 1x70}
      - {series: 'pgtandem_node_lag_seconds{formation="a",node="n"}', values: 0x70 90x70}
      - {series: 'pgtandem_node_replay_backlog_seconds{formation="a",node="n"}', values: 2x70 90x70}
      - {series: 'pgtandem_node_replay_backlog_bytes{formation="a",node="n"}', values: 100000000x70 9000000000x70}
      - {series: 'pgtandem_node_disk_free_bytes{formation="a",node="n"}', values: 50x70 5x70}
      - {series: 'pgtandem_node_disk_size_bytes{formation="a",node="n"}', values: 100x70 100x70}
      - {series: 'pgtandem_node_wal_retained_bytes{formation="a",node="n"}', values: 10x70 10x70}
      - {series: 'pgtandem_node_archive_oldest_seconds{formation="a",node="n"}', values: 0x70 900x70}
      - {series: 'pgtandem_group_backup_timestamp_seconds{formation="a"}', values: 0x70 -700000x70}
      - {series: 'pgtandem_node_unarchived_commit_seconds{formation="a",node="n"}', values: 50x70 900x70}
      - {series: 'pgtandem_group_backup_failed{formation="a"}', values: 0x70 1x70}
      - {series: 'pgtandem_group_backup_next_timestamp_seconds{formation="a"}', values: 0x70 -30000x70}
      - {series: 'pgtandem_group_site_lag_bytes{formation="a"}', values: 0x70 2000000000x70}
      - {series: 'pgtandem_group_site_silent_seconds{formation="a"}', values: 0x70 900x70}
      - {series: 'pgtandem_node_certificate_end_timestamp_seconds{formation="a",node="n"}', values: 10000000x70 100000x70}
      - {series: 'pgtandem_authority_end_timestamp_seconds', values: 10000000x70 5000000x70}
      - {series: 'pgtandem_report_delay_seconds_bucket{le="0.1"}', values: 0+1x70 70x70}
      - {series: 'pgtandem_report_delay_seconds_bucket{le="1"}', values: 0+1x70 71+1x70}
      - {series: 'pgtandem_report_delay_seconds_bucket{le="+Inf"}', values: 0+1x70 71+1x70}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 70m, exp_samples: []}
      - expr: count(count by (alertname) (ALERTS{alertstate="firing"}) == 1)
        eval_time: 140m
        exp_samples: [{labels: '{}', value: 27}]
