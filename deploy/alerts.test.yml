# Run: promtool test rules deploy/alerts.test.yml
# In each test exactly one alert fires, for the instance "bad" and not for "good".
rule_files: [alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'up{job="quorate",instance="bad"}', values: 0+0x40}
      - {series: 'up{job="quorate",instance="good"}', values: 1+0x40}
    promql_expr_test:
      - <<: &firing {eval_time: 30m, expr: 'count by (alertname, instance) (ALERTS{alertstate="firing"})'}
        exp_samples: [{labels: '{alertname="QuorateNodeDown",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_has_leader{instance="bad"}', values: 0+0x40}
      - {series: 'quorate_has_leader{instance="good"}', values: 1+0x29 0}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateNoLeader",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_ballot_round{instance="bad"}', values: 0+1x40}
      - {series: 'quorate_ballot_round{instance="good"}', values: 1+0x20 2 3 4+0x20}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateFrequentElections",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_peer_connected{instance="bad"}', values: 0+0x40}
      - {series: 'quorate_peer_connected{instance="good"}', values: 1+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuoratePeerUnreachable",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_peer_lag_entries{instance="bad"}', values: 20000+0x40}
      - {series: 'quorate_peer_lag_entries{instance="good"}', values: 500+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuoratePeerLags",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_request_duration_seconds_count{instance="bad",outcome="unknown"}', values: 0+10x40}
      - {series: 'quorate_request_duration_seconds_count{instance="bad",outcome="rejected"}', values: 0+90x40}
      - {series: 'quorate_request_duration_seconds_count{instance="good",outcome="unknown"}', values: 0+1x40}
      - {series: 'quorate_request_duration_seconds_count{instance="good",outcome="rejected"}', values: 0+90x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateRequestsFail",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_request_duration_seconds_bucket{instance="bad",operation="put",le="0.5"}', values: 0+90x40}
      - {series: 'quorate_request_duration_seconds_bucket{instance="bad",operation="put",le="1.0"}', values: 0+100x40}
      - {series: 'quorate_request_duration_seconds_bucket{instance="bad",operation="put",le="+Inf"}', values: 0+100x40}
      - {series: 'quorate_request_duration_seconds_bucket{instance="good",operation="put",le="0.5"}', values: 0+100x40}
      - {series: 'quorate_request_duration_seconds_bucket{instance="good",operation="put",le="1.0"}', values: 0+100x40}
      - {series: 'quorate_request_duration_seconds_bucket{instance="good",operation="put",le="+Inf"}', values: 0+100x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateSlowRequests",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="bad",le="0.1"}', values: 0+90x40}
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="bad",le="0.25"}', values: 0+100x40}
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="bad",le="+Inf"}', values: 0+100x40}
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="good",le="0.1"}', values: 0+100x40}
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="good",le="0.25"}', values: 0+100x40}
      - {series: 'quorate_log_sync_duration_seconds_bucket{instance="good",le="+Inf"}', values: 0+100x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateSlowDisk",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_stall_seconds{instance="bad"}', values: 0+60x40}
      - {series: 'quorate_stall_seconds{instance="good"}', values: 1+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateStalled",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_disk_available_bytes{instance="bad"}', values: 39+0x40}
      - {series: 'quorate_disk_required_bytes{instance="bad"}', values: 25+0x40}
      - {series: 'quorate_disk_size_bytes{instance="bad"}', values: 100+0x40}
      - {series: 'quorate_disk_available_bytes{instance="good"}', values: 41+0x40}
      - {series: 'quorate_disk_required_bytes{instance="good"}', values: 25+0x40}
      - {series: 'quorate_disk_size_bytes{instance="good"}', values: 100+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateDiskFillsUp",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_quota_used_bytes{instance="bad"}', values: 81+0x40}
      - {series: 'quorate_quota_bytes{instance="bad"}', values: 100+0x40}
      - {series: 'quorate_quota_used_bytes{instance="good"}', values: 81+0x40}
      - {series: 'quorate_quota_bytes{instance="good"}', values: 0+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateQuotaFillsUp",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_index_memory_bytes{instance="bad"}', values: 81+0x40}
      - {series: 'quorate_index_limit_bytes{instance="bad"}', values: 100+0x40}
      - {series: 'quorate_index_memory_bytes{instance="good"}', values: 79+0x40}
      - {series: 'quorate_index_limit_bytes{instance="good"}', values: 100+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateIndexFillsUp",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_limit_reached_total{instance="bad",limit="sessions"}', values: 0+1x40}
      - {series: 'quorate_limit_reached_total{instance="good",limit="sessions"}', values: 0+0x27 9+0x12}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateLimitReached",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_no_space{instance="bad"}', values: 1+0x40}
      - {series: 'quorate_no_space{instance="good"}', values: 0+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateNoSpace",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_certificate_expiry_timestamp_seconds{instance="bad"}', values: 2505600+0x40}
      - {series: 'quorate_certificate_expiry_timestamp_seconds{instance="good"}', values: 2678400+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateCertificateExpires",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_sessions{instance="bad"}', values: 60000+0x40}
      - {series: 'quorate_sessions{instance="good"}', values: 50000+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateManySessions",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_table_repairs_total{instance="bad"}', values: 1+0x40}
      - {series: 'quorate_damaged_snapshots_total{instance="bad"}', values: 0+0x40}
      - {series: 'quorate_table_repairs_total{instance="good"}', values: 0+0x40}
      - {series: 'quorate_damaged_snapshots_total{instance="good"}', values: 0+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateDamagedData",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'quorate_failed_snapshots_total{instance="bad"}', values: 0+1x40}
      - {series: 'quorate_failed_snapshots_total{instance="good"}', values: 1+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateSnapshotsFail",instance="bad"}', value: 1}]

  - interval: 1m
    input_series:
      - {series: 'process_open_fds{instance="bad"}', values: 900+0x40}
      - {series: 'process_max_fds{instance="bad"}', values: 1024+0x40}
      - {series: 'quorate_node_info{instance="bad"}', values: 1+0x40}
      - {series: 'process_open_fds{instance="good"}', values: 100+0x40}
      - {series: 'process_max_fds{instance="good"}', values: 1024+0x40}
      - {series: 'quorate_node_info{instance="good"}', values: 1+0x40}
    promql_expr_test:
      - <<: *firing
        exp_samples: [{labels: '{alertname="QuorateManyOpenFiles",instance="bad"}', value: 1}]
