# Each alert on two series: one that fires it, and one that does not. No other alert may fire.
#
#     promtool test rules deploy/monitoring/rules.test.yml

rule_files: [rules.yml]
evaluation_interval: 1m

tests:
  - name: ZephyrNobodyAnswers
    interval: 1m
    input_series:
      - series: zephyr_build_info{instance="good"}
        values: 1x10 _x10 1x20
    promql_expr_test:
      - expr: &alerts sum by (alertname, cluster, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="ZephyrNobodyAnswers"}', value: 1}]
      - expr: *alerts
        eval_time: 30m

  - name: ZephyrErrors
    interval: 1m
    input_series:
      - &answers {series: 'zephyr_build_info{instance="good"}', values: 1x100}
      - {series: 'zephyr_requests_total{cluster="bad",op="get",code="200"}', values: 0+970x60}
      - {series: 'zephyr_requests_total{cluster="bad",op="get",code="503"}', values: 0+30x60}
      - {series: 'zephyr_requests_total{cluster="good",op="get",code="200"}', values: 0+999x60}
      - {series: 'zephyr_requests_total{cluster="good",op="get",code="503"}', values: 0+1x60}
      - {series: 'zephyr_requests_total{cluster="good",op="page",code="503"}', values: 0+500x60}
      - {series: 'zephyr_requests_total{cluster="quiet",op="get",code="200"}', values: 0+1x60}
      - {series: 'zephyr_requests_total{cluster="quiet",op="get",code="503"}', values: 0x26 2x40}
    promql_expr_test:
      - expr: *alerts
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ZephyrErrors",cluster="bad"}', value: 1}]

  - name: ZephyrSlow
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_request_duration_seconds_bucket{cluster="bad",op="get",le="0.1"}', values: 0+800x60}
      - {series: 'zephyr_request_duration_seconds_count{cluster="bad",op="get"}', values: 0+1000x60}
      - {series: 'zephyr_request_duration_seconds_bucket{cluster="good",op="get",le="0.1"}', values: 0+995x60}
      - {series: 'zephyr_request_duration_seconds_count{cluster="good",op="get"}', values: 0+1000x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ZephyrSlow",cluster="bad"}', value: 1}]

  - name: ZephyrRequestsRefused
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_request_errors_total{cluster="bad",reason="unknown-command"}', values: 0+120x60}
      - {series: 'zephyr_request_errors_total{cluster="good",reason="unknown-command"}', values: 0+30x60}
      - {series: 'zephyr_request_errors_total{cluster="good",reason="overloaded"}', values: 0x25 9000x35}
      - {series: 'zephyr_request_errors_total{cluster="good",reason="unavailable"}', values: 0+120x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ZephyrRequestsRefused",cluster="bad"}', value: 1}]

  - name: ZephyrDataLost
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_data_loss_ratio{cluster="bad",instance="a",state="lost"}', values: 0.1x20 0x20}
      - {series: 'zephyr_data_loss_ratio{cluster="bad",instance="b",state="lost"}', values: 0.1x20 0x20}
      - {series: 'zephyr_data_loss_ratio{cluster="good",instance="c",state="lost"}', values: 0x40}
    promql_expr_test:
      - expr: *alerts
        eval_time: 1m
        exp_samples: [{labels: '{alertname="ZephyrDataLost",cluster="bad"}', value: 1}]
      - expr: *alerts
        eval_time: 30m

  - name: ZephyrCopiesMissing
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_repair_pending_slots{instance="bad"}', values: 500x60}
      - {series: 'zephyr_repair_pending_slots{instance="good"}', values: 6000-100x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 40m
        exp_samples: [{labels: '{alertname="ZephyrCopiesMissing",instance="bad"}', value: 1}]

  - name: ZephyrTooFewNodes
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_ring_members{instance="bad"}', values: 2x60}
      - {series: 'zephyr_ring_members{instance="good"}', values: 3x60}
      - {series: 'zephyr_ring_replicas{instance="bad"}', values: 3x60}
      - {series: 'zephyr_ring_replicas{instance="good"}', values: 3x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 15m
        exp_samples: [{labels: '{alertname="ZephyrTooFewNodes",instance="bad"}', value: 1}]

  - name: ZephyrMemberAway
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_ring_absent_members{cluster="bad",instance="a"}', values: 0x4 1x60}
      - {series: 'zephyr_ring_number{cluster="bad",instance="a"}', values: 7x4 8x60}
      - {series: 'zephyr_ring_absent_members{cluster="bad",instance="b"}', values: 0x4 1x60}
      - {series: 'zephyr_ring_number{cluster="bad",instance="b"}', values: 7x4 8x60}
      - {series: 'zephyr_ring_absent_members{cluster="good"}', values: 0x12 1x4 0x60}
      - {series: 'zephyr_ring_number{cluster="good"}', values: 7x12 8x4 9x60}
      - {series: 'zephyr_ring_absent_members{cluster="rolling"}', values: 1x60}
      - {series: 'zephyr_ring_number{cluster="rolling"}', values: 7+2x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 17m
        exp_samples: [{labels: '{alertname="ZephyrMemberAway",cluster="bad"}', value: 1}]

  - name: ZephyrMemoryFarTooSmall
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_store_items{instance="bad"}', values: 1000x60}
      - {series: 'zephyr_store_items{instance="good"}', values: 1000x60}
      - {series: 'zephyr_evictions_total{instance="bad"}', values: 0+600x60}
      - {series: 'zephyr_hits_total{instance="bad"}', values: 0+100x60}
      - {series: 'zephyr_misses_total{instance="bad"}', values: 0+500x60}
      - {series: 'zephyr_evictions_total{instance="good"}', values: 0+600x60}
      - {series: 'zephyr_hits_total{instance="good"}', values: 0+500x60}
      - {series: 'zephyr_misses_total{instance="good"}', values: 0+100x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 50m
        exp_samples: [{labels: '{alertname="ZephyrMemoryFarTooSmall",instance="bad"}', value: 1}]

  - name: ZephyrPartition
    interval: 15s
    input_series:
      - *answers
      - {series: 'zephyr_partitioned_members{cluster="bad",instance="a"}', values: 1x15 0 1x10}
      - {series: 'zephyr_partitioned_members{cluster="bad",instance="b"}', values: 2x15 0 2x10}
      - {series: 'zephyr_partitioned_members{cluster="good",instance="a"}', values: 0x14 1x1 0x10}
    promql_expr_test:
      - expr: *alerts
        eval_time: 5m
        exp_samples: [{labels: '{alertname="ZephyrPartition",cluster="bad"}', value: 1}]

  - name: ZephyrOutvoted
    interval: 15s
    input_series:
      - *answers
      - {series: 'zephyr_outvoted{cluster="bad",instance="a"}', values: 0x8 1x20}
      - {series: 'zephyr_outvoted{cluster="bad",instance="b"}', values: 0x8 1x20}
      - {series: 'zephyr_outvoted{cluster="slow-start",instance="a"}', values: 0x15 1x5 0x10}
    promql_expr_test:
      - expr: *alerts
        eval_time: 5m
        exp_samples: [{labels: '{alertname="ZephyrOutvoted",cluster="bad"}', value: 1}]

  - name: ZephyrViewsDisagree
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_views_disagreeing_members{instance="bad"}', values: 1x60}
      - {series: 'zephyr_views_disagreeing_members{instance="good"}', values: 0x10 1x8 0x60}
      - {series: 'zephyr_views_disagreeing_members{instance="without-etcd"}', values: 5x60}
      - {series: 'zephyr_etcd_reachable{instance="without-etcd"}', values: 1x25 0x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 30m
        exp_samples: [{labels: '{alertname="ZephyrViewsDisagree",instance="bad"}', value: 1}]

  - name: ZephyrRingsDiffer
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_ring_number{cluster="bad",instance="a"}', values: 7x60}
      - {series: 'zephyr_ring_number{cluster="bad",instance="b"}', values: 6x60}
      - {series: 'zephyr_ring_number{cluster="good",instance="a"}', values: 7x5 8x60}
      - {series: 'zephyr_ring_number{cluster="good",instance="b"}', values: 7x8 8x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 20m
        exp_samples: [{labels: '{alertname="ZephyrRingsDiffer",cluster="bad"}', value: 1}]

  - name: ZephyrEtcdAway
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_etcd_reachable{instance="bad"}', values: 0x60}
      - {series: 'zephyr_etcd_reachable{instance="good"}', values: 1x5 0x8 1x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 20m
        exp_samples: [{labels: '{alertname="ZephyrEtcdAway",instance="bad"}', value: 1}]

  - name: ZephyrEtcdReadOnly
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_etcd_writable{instance="bad"}', values: 0x60}
      - {series: 'zephyr_etcd_writable{instance="good"}', values: 1x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrEtcdReadOnly",instance="bad"}', value: 1}]

  - name: ZephyrClockSkew
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_clock_skew_seconds{instance="bad"}', values: -0.2x60}
      - {series: 'zephyr_clock_skew_seconds{instance="good"}', values: 0.02x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 20m
        exp_samples: [{labels: '{alertname="ZephyrClockSkew",instance="bad"}', value: 1}]

  - name: ZephyrMemberFlaps
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_gossip_refutations_total{instance="bad"}', values: 0+1x60}
      - {series: 'zephyr_gossip_refutations_total{instance="good"}', values: 0x10 1x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 40m
        exp_samples: [{labels: '{alertname="ZephyrMemberFlaps",instance="bad"}', value: 1}]

  - name: ZephyrNodeRestarts
    interval: 1m
    input_series:
      - *answers
      - {series: 'process_start_time_seconds{instance="bad"}', values: 0+60x60}
      - {series: 'process_start_time_seconds{instance="good"}', values: 0x20 1200x60}
      - {series: 'zephyr_build_info{instance="bad"}', values: 1x60}
      - {series: 'process_start_time_seconds{instance="another program"}', values: 0+60x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 60m
        exp_samples: [{labels: '{alertname="ZephyrNodeRestarts",instance="bad"}', value: 1}]

  - name: ZephyrLoopLags
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_event_loop_lag_seconds{instance="bad"}', values: 0.4x60}
      - {series: 'zephyr_event_loop_lag_seconds{instance="good"}', values: 0.4 0.001x3 0.4 0.001x3 0.4 0.001x3 0.4 0.001x3 0.4 0.001x3 0.4 0.001x30}
    promql_expr_test:
      - expr: *alerts
        eval_time: 20m
        exp_samples: [{labels: '{alertname="ZephyrLoopLags",instance="bad"}', value: 1}]

  - name: ZephyrKeptDatabasesLarge
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_store_kept_bytes{instance="bad"}', values: 55x60}
      - {series: 'zephyr_store_kept_bytes{instance="good"}', values: 45x60}
      - {series: 'zephyr_store_bytes_max{instance="bad"}', values: 100x60}
      - {series: 'zephyr_store_bytes_max{instance="good"}', values: 100x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrKeptDatabasesLarge",instance="bad"}', value: 1}]

  - name: ZephyrMemoryLimitNear
    interval: 1m
    input_series:
      - *answers
      - {series: 'process_resident_memory_bytes{instance="bad"}', values: 98x60}
      - {series: 'process_resident_memory_bytes{instance="good"}', values: 80x60}
      - {series: 'zephyr_memory_limit_bytes{instance="bad"}', values: 100x60}
      - {series: 'zephyr_memory_limit_bytes{instance="good"}', values: 100x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrMemoryLimitNear",instance="bad"}', value: 1}]

  - name: ZephyrBoundNear
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_saturation_ratio{instance="bad",resource="connections"}', values: 0.95x60}
      - {series: 'zephyr_saturation_ratio{instance="good",resource="connections"}', values: 0.5x60}
      - {series: 'zephyr_saturation_ratio{instance="good",resource="hints"}', values: 1x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrBoundNear",instance="bad"}', value: 1}]

  - name: ZephyrDescriptorsNear
    interval: 1m
    input_series:
      - *answers
      - {series: 'process_open_fds{instance="bad"}', values: 950x60}
      - {series: 'process_open_fds{instance="good"}', values: 500x60}
      - {series: 'process_max_fds{instance="bad"}', values: 1000x60}
      - {series: 'process_max_fds{instance="good"}', values: 1000x60}
      - {series: 'zephyr_build_info{instance="bad"}', values: 1x60}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrDescriptorsNear",instance="bad"}', value: 1}]

  - name: ZephyrCertificateExpires
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_certificate_expires_timestamp_seconds{instance="bad",setting="etcd-cert"}', values: 864000x80}
      - {series: 'zephyr_certificate_expires_timestamp_seconds{instance="good",setting="etcd-cert"}', values: 8640000x80}
    promql_expr_test:
      - expr: *alerts
        eval_time: 70m
        exp_samples: [{labels: '{alertname="ZephyrCertificateExpires",instance="bad"}', value: 1}]

  - name: ZephyrSecretFileUnusable
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_client_secret_files_unusable{instance="bad"}', values: 1x20}
      - {series: 'zephyr_client_secret_files_unusable{instance="good"}', values: 0x20}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrSecretFileUnusable",instance="bad"}', value: 1}]

  - name: ZephyrStateFolderUnusable
    interval: 1m
    input_series:
      - *answers
      - {series: 'zephyr_state_folder_unusable{instance="bad"}', values: 1x20}
      - {series: 'zephyr_state_folder_unusable{instance="good"}', values: 0x20}
    promql_expr_test:
      - expr: *alerts
        eval_time: 10m
        exp_samples: [{labels: '{alertname="ZephyrStateFolderUnusable",instance="bad"}', value: 1}]
