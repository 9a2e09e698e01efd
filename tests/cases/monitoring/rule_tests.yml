# For `promtool test rules`: the alerts at their real durations. The instance `ill` has a fault, and
# `well` comes close to it.
rule_files: [../../../tuning/monitoring/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - series: 'stoa_damaged_pages{job="stoa", instance="ill"}'
        values: 1x10
      - series: 'stoa_damaged_pages{job="stoa", instance="well"}'
        values: 0x7 1x2
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaDamagedPages", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_damaged_pages_found_total{job="stoa", instance="ill"}'
        values: _x60 1x10
      - series: 'stoa_damaged_pages_found_total{job="stoa", instance="well"}'
        values: 0 1x70
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="StoaDamageFound", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_damaged_files_found_total{job="stoa", instance="ill"}'
        values: 0x60 1x10
      - series: 'stoa_damaged_files_found_total{job="stoa", instance="well"}'
        values: 0 1x70
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 70m
        exp_samples: [{labels: '{alertname="StoaDamageFound", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_damaged_store_set_aside{job="stoa", instance="ill"}'
        values: 1x10
      - series: 'stoa_damaged_store_set_aside{job="stoa", instance="well"}'
        values: 1x5 0x4
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaStoreSetAside", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_unsafe_no_fsync{job="stoa", instance="ill"}'
        values: 1x10
      - series: 'stoa_unsafe_no_fsync{job="stoa", instance="well"}'
        values: 1x5 0x4
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaSkipsSyncs", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_backup_last_success_timestamp_seconds{job="stoa-backup", instance="ill"}'
        values: 60x200
      - series: 'stoa_backup_last_success_timestamp_seconds{job="stoa-backup", instance="well"}'
        values: 3600x200
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 200m
        exp_samples: [{labels: '{alertname="StoaBackupTooOld", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_backup_archived_timestamp_seconds{job="stoa-backup", instance="ill"}'
        values: 60x20
      - series: 'stoa_backup_archived_timestamp_seconds{job="stoa-backup", instance="well"}'
        values: 0+60x15 900x4
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples: [{labels: '{alertname="StoaBackupLags", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'up{job="stoa-backup", instance="ill"}'
        values: 0x10
      - series: 'up{job="stoa-backup", instance="well"}'
        values: 1x7 0x2
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaBackupDown", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'up{job="stoa", instance="ill"}'
        values: 0x10
      - series: 'up{job="stoa", instance="well"}'
        values: 1x8 0x1
      - series: 'up{job="stoa", instance="third"}'
        values: 1x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaMemberDown", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_core_answers_given_up_total{job="stoa", instance="ill"}'
        values: 0x8 1x1
      - series: 'stoa_core_answers_given_up_total{job="stoa", instance="well"}'
        values: 0 1x9
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaResponsesDropped", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'etcd_server_leader_changes_seen_total{job="stoa", instance="ill"}'
        values: 1x5 2+1x4
      - series: 'etcd_server_leader_changes_seen_total{job="stoa", instance="well"}'
        values: 1x7 2+1x2
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaFrequentElections", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="0.128"}'
        values: 0+980x10
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="well", le="0.128"}'
        values: 0+995x10
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="0.256"}'
        values: 0+1000x10
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="well", le="0.256"}'
        values: 0+1000x10
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="ill", le="+Inf"}'
        values: 0+1000x10
      - series: 'etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa", instance="well", le="+Inf"}'
        values: 0+1000x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaSlowDisk", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_log_committed_entries{job="stoa", instance="ill"}'
        values: 0+1000x10
      - series: 'stoa_log_committed_entries{job="stoa", instance="well"}'
        values: 0+1000x10
      - series: 'stoa_peer_lag_entries{job="stoa", instance="ill", To="a"}'
        values: 0+900x10
      - series: 'stoa_peer_lag_entries{job="stoa", instance="well", To="a"}'
        values: 2000x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaFollowerLags", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'grpc_server_handled_total{job="stoa", instance="ill", grpc_type="unary", grpc_code="OK"}'
        values: 0+94x10
      - series: 'grpc_server_handled_total{job="stoa", instance="well", grpc_type="unary", grpc_code="OK"}'
        values: 0+96x10
      - series: 'grpc_server_handled_total{job="stoa", instance="ill", grpc_type="unary", grpc_code="Unavailable"}'
        values: 0+6x10
      - series: 'grpc_server_handled_total{job="stoa", instance="well", grpc_type="unary", grpc_code="Unavailable"}'
        values: 0+4x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaRequestsFail", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_index_bytes{job="stoa", instance="ill"}'
        values: 81x10
      - series: 'stoa_index_bytes{job="stoa", instance="well"}'
        values: 79x8 81x1
      - series: 'stoa_index_limit_bytes{job="stoa", instance="ill"}'
        values: 100x10
      - series: 'stoa_index_limit_bytes{job="stoa", instance="well"}'
        values: 100x10
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", severity="warning"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaIndexNearlyFull", instance="ill"}', value: 1}]
  - interval: 1m
    input_series:
      - series: 'stoa_memory_full{job="stoa", instance="ill"}'
        values: 0x9 1
      - series: 'stoa_memory_full{job="stoa", instance="well"}'
        values: 1x9 0
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 10m
        exp_samples: [{labels: '{alertname="StoaMemoryFull", instance="ill"}', value: 1}]
  # Everything is down, and then no longer discovered.
  - interval: 1m
    input_series:
      - series: 'up{job="stoa", instance="a"}'
        values: 1x5 0x360
      - series: 'up{job="stoa", instance="b"}'
        values: 1x5 0x360
      - series: 'up{job="stoa", instance="c"}'
        values: 1x5 0x360
      - series: 'up{job="stoa-backup", instance="d"}'
        values: 1x5 0x360
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="StoaInsufficientMembers"}', value: 1}
          - {labels: '{alertname="StoaBackupStopped"}', value: 1}
  - interval: 1m
    input_series:
      - series: 'up{job="stoa", instance="a"}'
        values: 1x5 stale
      - series: 'up{job="stoa", instance="b"}'
        values: 1x5 stale
      - series: 'up{job="stoa", instance="c"}'
        values: 1x5 stale
      - series: 'up{job="stoa-backup", instance="d"}'
        values: 1x5 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 6h
        exp_samples:
          - {labels: '{alertname="StoaInsufficientMembers"}', value: 1}
          - {labels: '{alertname="StoaBackupStopped"}', value: 1}
  # Two members of three are down, and then only one.
  - interval: 1m
    input_series:
      - series: 'up{job="stoa", instance="a"}'
        values: 1x10
      - series: 'up{job="stoa", instance="b"}'
        values: 0x10
      - series: 'up{job="stoa", instance="c"}'
        values: 0x10
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="StoaInsufficientMembers"}', value: 1}
  - interval: 1m
    input_series:
      - series: 'up{job="stoa", instance="a"}'
        values: 1x10
      - series: 'up{job="stoa", instance="b"}'
        values: 1x10
      - series: 'up{job="stoa", instance="c"}'
        values: 0x10
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing", severity="critical"})
        eval_time: 10m
        exp_samples: []
  - interval: 1m
    input_series:
      - series: 'stoa_backup_timeline{job="stoa-backup", instance="ill"}'
        values: 1x10 _x200 2x10
      - series: 'stoa_backup_timeline{job="stoa-backup", instance="well"}'
        values: 0x10 1x211
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 220m
        exp_samples:
          - {labels: '{alertname="StoaBackupNewTimeline", instance="ill"}', value: 1}
  - interval: 1m
    input_series:
      - series: 'stoa_hash_checks_total{job="stoa", instance="ill", result="incomplete"}'
        values: 0x59 1x59 2x59 3x59
      - series: 'stoa_hash_checks_total{job="stoa", instance="ill", result="agreed"}'
        values: 5x239
      - series: 'stoa_hash_checks_total{job="stoa", instance="well", result="incomplete"}'
        values: 0x179 1x59
      - series: 'stoa_hash_checks_total{job="stoa", instance="well", result="agreed"}'
        values: 0x59 1x59 2x119
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 230m
        exp_samples:
          - {labels: '{alertname="StoaHashChecksIncomplete", instance="ill"}', value: 1}
  - interval: 5m
    input_series:
      - series: 'stoa_backup_verification_faults{job="stoa-backup", instance="ill"}'
        values: 0x300 1x60
      - series: 'stoa_backup_verification_faults{job="stoa-backup", instance="well"}'
        values: 1x300 0x60
      - series: 'stoa_backup_last_verification_timestamp_seconds{job="stoa-backup", instance="ill"}'
        values: 60x360
      - series: 'stoa_backup_last_verification_timestamp_seconds{job="stoa-backup", instance="well"}'
        values: 0+300x340 0x20
      - series: 'stoa_backup_timeline{job="stoa-backup", instance="ill"}'
        values: 1x360
      - series: 'stoa_backup_timeline{job="stoa-backup", instance="well"}'
        values: 1x360
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 30h
        exp_samples:
          - {labels: '{alertname="StoaBackupDamaged", instance="ill"}', value: 1}
          - {labels: '{alertname="StoaBackupNotVerified", instance="ill"}', value: 1}
  - interval: 1m
    input_series:
      - series: 'stoa_backup_last_success_timestamp_seconds{job="stoa-backup", instance="ahead"}'
        values: 9000000x20
      - series: 'stoa_backup_archived_timestamp_seconds{job="stoa-backup", instance="ahead"}'
        values: 9000000x20
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 20m
        exp_samples:
          - {labels: '{alertname="StoaBackupTooOld"}', value: 1}
          - {labels: '{alertname="StoaBackupLags"}', value: 1}
