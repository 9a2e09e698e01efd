# Prometheus alert rules for the jobs `stoa` and `stoa-backup`: see docs/operate/monitoring.md.
groups:
  - name: stoa
    rules:
      - alert: StoaMemberDown
        expr: up{job="stoa"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} does not answer scrapes."

      # Needs no metric of a member, so it also fires if all are down or no longer discovered.
      - alert: StoaInsufficientMembers
        expr: |
          sum without (instance, pod) (up{job="stoa"})
            <= count without (instance, pod) (up{job="stoa"}) / 2
          or count without (instance, pod) (count_over_time(up{job="stoa"}[1d]))
            unless count without (instance, pod) (up{job="stoa"})
        for: 3m
        labels: {severity: critical}
        annotations:
          summary: "No majority of the members answers scrapes."

      - alert: StoaNoLeader
        expr: etcd_server_has_leader{job="stoa"} == 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} is cut off, or the cluster has lost its quorum."

      - alert: StoaPeerUnreachable
        expr: etcd_network_active_peers{job="stoa"} == 0
        for: 3m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has no connection to member {{ $labels.Remote }}."

      - alert: StoaFrequentElections
        expr: increase(etcd_server_leader_changes_seen_total{job="stoa"}[10m]) >= 4
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} saw four or more new leaders in ten minutes."

      - alert: StoaFollowerLags
        expr: |
          stoa_peer_lag_entries{job="stoa"} > ignoring (To) group_left
          10 + delta(stoa_log_committed_entries{job="stoa"}[3m])
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.To }} is over three minutes behind {{ $labels.instance }}."

      - alert: StoaRequestsFail
        expr: |
          sum without (grpc_code, grpc_method, grpc_service) (rate(
            grpc_server_handled_total{job="stoa", grpc_type="unary",
              grpc_code=~"Unavailable|DeadlineExceeded|Internal|DataLoss"}[5m]))
          / sum without (grpc_code, grpc_method, grpc_service) (rate(
            grpc_server_handled_total{job="stoa", grpc_type="unary"}[5m])) > 0.05
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Over 5% of the calls to {{ $labels.instance }} fail."

      - alert: StoaRequestsRefused
        expr: sum without (core) (rate(stoa_core_requests_refused_total{job="stoa"}[5m])) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} keeps refusing calls that exceed a limit."

      - alert: StoaResponsesDropped
        expr: sum without (core) (rate(stoa_core_answers_given_up_total{job="stoa"}[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Clients of {{ $labels.instance }} do not read their responses."

      - alert: StoaSlowDisk
        expr: |
          histogram_quantile(0.99,
            rate(etcd_disk_wal_fsync_duration_seconds_bucket{job="stoa"}[5m])) > 0.128
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Over 1% of the WAL syncs of {{ $labels.instance }} take more than 128 ms."

      - alert: StoaQuotaNearlyUsed
        expr: |
          etcd_mvcc_db_total_size_in_use_in_bytes{job="stoa"}
          / etcd_server_quota_backend_bytes{job="stoa"} > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} uses over 80% of its quota."

      - alert: StoaNoSpaceAlarm
        expr: etcd_debugging_server_alarms{job="stoa", alarm_type="NOSPACE"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.server_id }} raised NOSPACE, so puts are refused."

      - alert: StoaVolumeNearlyFull
        expr: stoa_volume_free_bytes{job="stoa"} / stoa_volume_size_bytes{job="stoa"} < 0.15
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The {{ $labels.dir }} volume of {{ $labels.instance }} has under 15% left."

      - alert: StoaDiskFull
        expr: stoa_disk_full{job="stoa"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The disk of {{ $labels.instance }} is full."

      - alert: StoaIndexNearlyFull
        expr: stoa_index_bytes{job="stoa"} / (stoa_index_limit_bytes{job="stoa"} > 0) > 0.8
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The index of {{ $labels.instance }} uses over 80% of its memory limit."

      - alert: StoaMemoryFull
        expr: stoa_memory_full{job="stoa"} == 1
        labels: {severity: critical}
        annotations:
          summary: "The memory of {{ $labels.instance }} is full."

      - alert: StoaCorruptAlarm
        expr: etcd_debugging_server_alarms{job="stoa", alarm_type="CORRUPT"} == 1
        labels: {severity: critical}
        annotations:
          summary: "Member {{ $labels.server_id }} is marked CORRUPT, so writes are refused."

      - alert: StoaHashChecksIncomplete
        expr: |
          increase(stoa_hash_checks_total{job="stoa", result="incomplete"}[3h]) > 0
          unless ignoring (result)
          increase(stoa_hash_checks_total{job="stoa", result="agreed"}[3h]) > 0
        labels: {severity: warning}
        annotations:
          summary: "No hash check of {{ $labels.instance }} has covered all members in three hours."

      - alert: StoaDamagedPages
        expr: stoa_damaged_pages{job="stoa"} > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged pages that are not repaired."

      - alert: StoaDamageFound
        expr: |
          stoa_damaged_pages_found_total{job="stoa"} > 0
          unless stoa_damaged_pages_found_total{job="stoa"}
            == stoa_damaged_pages_found_total{job="stoa"} offset 60m
          or stoa_damaged_files_found_total{job="stoa"} > 0
          unless stoa_damaged_files_found_total{job="stoa"}
            == stoa_damaged_files_found_total{job="stoa"} offset 60m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} found damaged pages or files in the last hour."

      - alert: StoaStoreSetAside
        expr: stoa_damaged_store_set_aside{job="stoa"} > 0
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has set a damaged store aside. Check its device."

      - alert: StoaSkipsSyncs
        expr: stoa_unsafe_no_fsync{job="stoa"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} runs with --unsafe-no-fsync. A power cut can lose its data."

      - alert: StoaCertificateExpires
        expr: stoa_certificate_days_left{job="stoa"} < 30
        labels: {severity: warning}
        annotations:
          summary: "A certificate used with {{ $labels.instance }} has under 30 days left."

      - alert: StoaBackupDown
        expr: up{job="stoa-backup"} == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The backup at {{ $labels.instance }} does not answer scrapes."

      # StoaBackupTooOld needs the backup's own metrics.
      - alert: StoaBackupStopped
        expr: |
          up{job="stoa-backup"} == 0
          or count without (instance, pod) (count_over_time(up{job="stoa-backup"}[1d]))
            unless count without (instance, pod) (up{job="stoa-backup"})
        for: 1h
        labels: {severity: critical}
        annotations:
          summary: "The backup has not answered scrapes for an hour."

      - alert: StoaBackupNewTimeline
        expr: |
          changes(stoa_backup_timeline{job="stoa-backup"}[1d]) > 0
          and stoa_backup_timeline{job="stoa-backup"} > 1
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has a gap, or its cluster was emptied or restored."

      # Without abs, a time from a clock that is ahead would silence these rules.
      - alert: StoaBackupTooOld
        expr: abs(time() - stoa_backup_last_success_timestamp_seconds{job="stoa-backup"}) > 3 * 3600
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has no verified snapshot of the last three hours."

      - alert: StoaBackupLags
        expr: abs(time() - stoa_backup_archived_timestamp_seconds{job="stoa-backup"}) > 60
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} is not archiving changes."

      - alert: StoaBackupDamaged
        expr: stoa_backup_verification_faults{job="stoa-backup"} > 0
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} has damaged or missing files, or may hold wrong data."

      # The time is 0 from each start until the first verification ends.
      - alert: StoaBackupNotVerified
        expr: |
          abs(time() - stoa_backup_last_verification_timestamp_seconds{job="stoa-backup"}) > 86400
          and stoa_backup_timeline{job="stoa-backup"} > 0
        for: 3h
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.instance }} has not verified its files for a day."
