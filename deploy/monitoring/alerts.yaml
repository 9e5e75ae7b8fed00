# docs/guide/alerts.md has a runbook for each alert.
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
spec:
  groups:
    - name: infinicache
      rules:
        - alert: InfinicacheNoLeader
          expr: >-
            sum by (namespace, infinicache_io_cache) (infinicache_replica_role{role="leader"}) == 0 or max by (namespace, infinicache_io_cache) (infinicache_proxy_leader) == 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: "No proxy is the leader. Client requests wait and then fail"
            runbook: docs/guide/alerts.md#infinicachenoleader
        - alert: InfinicacheObjectsLost
          # A new leader's series starts at the number of objects that it found lost, and increase() misses
          # that first sample. Proxies of version 0.1.0 report that number only in the gauge.
          expr: >-
            sum by (namespace, infinicache_io_cache) (
            increase(infinicache_proxy_objects_lost_total[15m]) > 0
            or (infinicache_proxy_objects_lost_total > 0 unless infinicache_proxy_objects_lost_total == infinicache_proxy_objects_lost_total offset 15m)
            or (infinicache_proxy_unrecoverable_objects > 0 unless infinicache_proxy_unrecoverable_objects == infinicache_proxy_unrecoverable_objects offset 15m))
          for: 0m
          labels: {severity: critical}
          annotations:
            summary: "Objects lost more chunks than parity can repair"
            runbook: docs/guide/alerts.md#infinicacheobjectslost
        - alert: InfinicacheBegunEmpty
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_recovery_without_quorum) == 1
          for: 0m
          labels: {severity: critical}
          annotations:
            summary: "Recovery had no quorum of nodes, so the proxy started with an empty cache"
            runbook: docs/guide/alerts.md#infinicachebegunempty
        - alert: InfinicacheObjectsDegraded
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_objects_degraded) > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Objects have been missing chunks for 15 minutes. Another node failure may lose them"
            runbook: docs/guide/alerts.md#infinicacheobjectsdegraded
        - alert: InfinicacheDiskErrors
          # The series of a node starts again with each leader, and increase() misses its first sample.
          expr: >-
            sum by (namespace, infinicache_io_cache, node) (
            increase(infinicache_node_disk_errors_total[15m]) > 0
            or (infinicache_node_disk_errors_total > 0 unless infinicache_node_disk_errors_total offset 15m))
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "The disk of {{ $labels.node }} returns errors or wrong bytes, or hangs"
            runbook: docs/guide/alerts.md#infinicachediskerrors
        - alert: InfinicacheDiskRefusesWrites
          expr: >-
            max by (namespace, infinicache_io_cache, node) (infinicache_node_refuses_writes) == 1
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The disk of {{ $labels.node }} is full or fails writes, so it takes no content"
            runbook: docs/guide/alerts.md#infinicachediskrefuseswrites
        - alert: InfinicacheLoadsSlow
          expr: >-
            histogram_quantile(0.9, sum by (namespace, infinicache_io_cache, le) (rate(infinicache_proxy_s3_first_byte_seconds_bucket[5m]))) > 2
            or histogram_quantile(0.9, sum by (namespace, infinicache_io_cache, le) (rate(infinicache_proxy_mirror_first_byte_seconds_bucket[5m]))) > 2
            or max by (namespace, infinicache_io_cache) (rate(infinicache_node_disk_read_seconds_total[5m]) / rate(infinicache_node_disk_reads_total[5m])) > 0.25
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Reads have waited long for their first byte, or for a disk, for 10 minutes"
            runbook: docs/guide/alerts.md#infinicacheloadsslow
        - alert: InfinicacheViewChangePending
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_view_change_pending) == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "A membership change has no quorum. Another node failure may lose data"
            runbook: docs/guide/alerts.md#infinicacheviewchangepending
        - alert: InfinicacheWakesFail
          expr: >-
            sum by (namespace, infinicache_io_cache, reason) (increase(infinicache_proxy_wake_failures_total[10m])) > 10
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Waking nodes fails ({{ $labels.reason }}), so the cache cannot grow"
            runbook: docs/guide/alerts.md#infinicachewakesfail
        - alert: InfinicacheFailovers
          expr: >-
            max by (namespace, infinicache_io_cache) (increase(infinicache_replica_failover_seconds_count[1h])) > 5
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "More than 5 leader failovers in the last hour"
            runbook: docs/guide/alerts.md#infinicachefailovers
        - alert: InfinicacheBuffersFull
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_buffer_used_bytes / infinicache_proxy_buffer_capacity_bytes) > 0.95
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Proxy buffers are over 95% full, so clients wait for memory"
            runbook: docs/guide/alerts.md#infinicachebuffersfull
        - alert: InfinicacheUsersStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_users_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The users file cannot be loaded. The last valid users stay in effect"
            runbook: docs/guide/alerts.md#infinicacheusersstale
        - alert: InfinicacheCertificateInvalid
          expr: >-
            min by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_valid) == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "The TLS certificate has expired or is not yet valid: clients reject it"
            runbook: docs/guide/alerts.md#infinicachecertificateinvalid
        - alert: InfinicacheCertificateExpiring
          expr: >-
            min by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "The TLS certificate expires within a week"
            runbook: docs/guide/alerts.md#infinicachecertificateexpiring
        - alert: InfinicacheCertificateStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The TLS files cannot be loaded. Proxies serve the last valid certificate"
            runbook: docs/guide/alerts.md#infinicachecertificatestale
        - alert: InfinicacheStoreFails
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_store_failing) == 1
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "Requests to the backing store are failing"
            runbook: docs/guide/alerts.md#infinicachestorefails
        - alert: InfinicacheBackupsLag
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_backup_lag_seconds) > 600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "Backups are over 10 minutes behind. Objects without a backup are lost if their nodes fail"
            runbook: docs/guide/alerts.md#infinicachebackupslag
        - alert: InfinicachePoliciesStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_policies_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The policies file cannot be loaded. The last valid policies stay in effect"
            runbook: docs/guide/alerts.md#infinicachepoliciesstale
        - alert: InfinicacheKeptOvercommitted
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_kept_reserved_bytes + infinicache_proxy_pinned_bytes)
            > max by (namespace, infinicache_io_cache) (infinicache_proxy_kept_room_bytes)
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Pins and quotas with evict=never would not fit after the loss of nodes"
            runbook: docs/guide/alerts.md#infinicachekeptovercommitted
        - alert: InfinicacheUnflushedLost
          expr: >-
            max by (namespace, infinicache_io_cache, bucket) (infinicache_proxy_write_back_lost_objects) > 0
          for: 0m
          labels: {severity: critical}
          annotations:
            summary: "Acknowledged writes to bucket {{ $labels.bucket }} were lost before their upload, and later ones are held"
            runbook: docs/guide/alerts.md#infinicacheunflushedlost
        - alert: InfinicacheFlushFails
          expr: >-
            max by (namespace, infinicache_io_cache, bucket) (infinicache_proxy_write_back_failing) > 0
          for: 2m
          labels: {severity: critical}
          annotations:
            summary: "Writes to bucket {{ $labels.bucket }} cannot be uploaded to its origin"
            runbook: docs/guide/alerts.md#infinicacheflushfails
        - alert: InfinicacheUnflushedEndangered
          expr: >-
            max by (namespace, infinicache_io_cache, bucket) (infinicache_proxy_write_back_endangered_objects) > 0
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "Unflushed writes to bucket {{ $labels.bucket }} have lost their protection"
            runbook: docs/guide/alerts.md#infinicacheunflushedendangered
        - alert: InfinicacheBacklogOld
          expr: >-
            max by (namespace, infinicache_io_cache, bucket) (infinicache_proxy_write_back_backlog_age_seconds) > 1800
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "A write to bucket {{ $labels.bucket }} has been unflushed for 30 minutes"
            runbook: docs/guide/alerts.md#infinicachebacklogold
        - alert: InfinicacheS3Errors
          expr: >-
            sum by (namespace, infinicache_io_cache) (rate(infinicache_proxy_s3_requests_total{status=~"5..",status!="501"}[5m]))
            / sum by (namespace, infinicache_io_cache) (rate(infinicache_proxy_s3_requests_total[5m])) > 0.05
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Over 5% of S3 requests fail with a server error"
            runbook: docs/guide/alerts.md#infinicaches3errors
        - alert: InfinicacheMirrorErrors
          expr: >-
            sum by (namespace, infinicache_io_cache) (rate(infinicache_proxy_mirror_requests_total{status=~"5..",status!="501"}[5m]))
            / sum by (namespace, infinicache_io_cache) (rate(infinicache_proxy_mirror_requests_total[5m])) > 0.05
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Over 5% of mirror requests fail with a server error"
            runbook: docs/guide/alerts.md#infinicachemirrorerrors
        - alert: InfinicacheMirrorDigestMismatch
          expr: >-
            sum by (namespace, infinicache_io_cache) (increase(infinicache_proxy_mirror_digest_mismatches_total[15m])) > 0
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "A file of a mirror did not match its digest"
            runbook: docs/guide/alerts.md#infinicachemirrordigestmismatch
        - alert: InfinicacheCacheNotReady
          expr: >-
            infinicache_operator_cache_condition{type="Ready",status!="True"} == 1
          for: 10m
          labels: {severity: critical}
          annotations:
            summary: "Cache {{ $labels.namespace }}/{{ $labels.cache }} is not ready: {{ $labels.reason }}"
            runbook: docs/guide/alerts.md#infinicachecachenotready
        - alert: InfinicacheCacheStalled
          expr: >-
            infinicache_operator_cache_condition{type="Stalled",status="True"} == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Cache {{ $labels.namespace }}/{{ $labels.cache }} is stalled and needs intervention: {{ $labels.reason }}"
            runbook: docs/guide/alerts.md#infinicachecachestalled
        - alert: InfinicacheOperatorFails
          expr: >-
            sum(increase(infinicache_operator_failures_total[10m])) > 10
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The operator is failing to reconcile caches"
            runbook: docs/guide/alerts.md#infinicacheoperatorfails
        - alert: InfinicacheDoormanLate
          expr: >-
            sum(increase(infinicache_doorman_late_total[10m])) > 0
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "A hibernating cache did not wake in time for its clients"
            runbook: docs/guide/alerts.md#infinicachedoormanlate
        - alert: InfinicacheDoormanFull
          expr: >-
            sum(increase(infinicache_doorman_refused_total[10m])) > 0
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "The doorman reached its connection limit and rejected clients of hibernating caches"
            runbook: docs/guide/alerts.md#infinicachedoormanfull
