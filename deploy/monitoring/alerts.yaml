# docs/alerts.md says what to do about each.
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
            summary: "No proxy leads: clients wait, and are refused after that"
            runbook: docs/alerts.md#infinicachenoleader
        - alert: InfinicacheObjectsLost
          # A new leader's series begin with what it found lost, which increase() does not see. Proxies of
          # 0.1.0 have that in the gauge alone.
          expr: >-
            sum by (namespace, infinicache_io_cache) (
            increase(infinicache_proxy_objects_lost_total[15m]) > 0
            or (infinicache_proxy_objects_lost_total > 0 unless infinicache_proxy_objects_lost_total == infinicache_proxy_objects_lost_total offset 15m)
            or (infinicache_proxy_unrecoverable_objects > 0 unless infinicache_proxy_unrecoverable_objects == infinicache_proxy_unrecoverable_objects offset 15m))
          for: 0m
          labels: {severity: critical}
          annotations:
            summary: "Objects lost more chunks than parity can repair"
            runbook: docs/alerts.md#infinicacheobjectslost
        - alert: InfinicacheBegunEmpty
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_recovery_without_quorum) == 1
          for: 0m
          labels: {severity: critical}
          annotations:
            summary: "The proxy heard too few nodes, and began with an empty cache"
            runbook: docs/alerts.md#infinicachebegunempty
        - alert: InfinicacheObjectsDegraded
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_objects_degraded) > 0
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Values have lacked chunks for a quarter of an hour: the next loss may take them"
            runbook: docs/alerts.md#infinicacheobjectsdegraded
        - alert: InfinicacheViewChangePending
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_view_change_pending) == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Too few nodes answer for a change of who counts: until then a loss may be one too many"
            runbook: docs/alerts.md#infinicacheviewchangepending
        - alert: InfinicacheWakesFail
          expr: >-
            sum by (namespace, infinicache_io_cache, reason) (increase(infinicache_proxy_wake_failures_total[10m])) > 10
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "Nodes cannot be woken ({{ $labels.reason }}): the cache cannot grow"
            runbook: docs/alerts.md#infinicachewakesfail
        - alert: InfinicacheFailovers
          expr: >-
            max by (namespace, infinicache_io_cache) (increase(infinicache_replica_failover_seconds_count[1h])) > 5
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "The lead changes again and again"
            runbook: docs/alerts.md#infinicachefailovers
        - alert: InfinicacheBuffersFull
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_buffer_used_bytes / infinicache_proxy_buffer_capacity_bytes) > 0.95
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Clients wait for buffers of the proxy"
            runbook: docs/alerts.md#infinicachebuffersfull
        - alert: InfinicacheUsersStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_users_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The file of the users cannot be used: they are as they were before"
            runbook: docs/alerts.md#infinicacheusersstale
        - alert: InfinicacheCertificateInvalid
          expr: >-
            min by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_valid) == 0
          for: 1m
          labels: {severity: critical}
          annotations:
            summary: "The TLS certificate has expired or is not yet valid: clients reject it"
            runbook: docs/alerts.md#infinicachecertificateinvalid
        - alert: InfinicacheCertificateExpiring
          expr: >-
            min by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_expiry_timestamp_seconds) - time() < 7 * 86400
          for: 1h
          labels: {severity: warning}
          annotations:
            summary: "The TLS certificate expires within a week"
            runbook: docs/alerts.md#infinicachecertificateexpiring
        - alert: InfinicacheCertificateStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_certificate_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The TLS files are unusable: proxies serve the last good certificate"
            runbook: docs/alerts.md#infinicachecertificatestale
        - alert: InfinicacheStoreFails
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_store_failing) == 1
          for: 2m
          labels: {severity: warning}
          annotations:
            summary: "Requests to the backing store fail"
            runbook: docs/alerts.md#infinicachestorefails
        - alert: InfinicacheBackupsLag
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_backup_lag_seconds) > 600
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "Values wait for their backup, and would be lost with their nodes"
            runbook: docs/alerts.md#infinicachebackupslag
        - alert: InfinicachePoliciesStale
          expr: >-
            max by (namespace, infinicache_io_cache) (infinicache_proxy_policies_stale) == 1
          for: 5m
          labels: {severity: warning}
          annotations:
            summary: "The file of the policies cannot be used: they are as they were before"
            runbook: docs/alerts.md#infinicachepoliciesstale
        - alert: InfinicacheCacheNotReady
          expr: >-
            infinicache_operator_cache_condition{type="Ready",status!="True"} == 1
          for: 10m
          labels: {severity: critical}
          annotations:
            summary: "Cache {{ $labels.namespace }}/{{ $labels.cache }} is not ready: {{ $labels.reason }}"
            runbook: docs/alerts.md#infinicachecachenotready
        - alert: InfinicacheCacheStalled
          expr: >-
            infinicache_operator_cache_condition{type="Stalled",status="True"} == 1
          for: 10m
          labels: {severity: warning}
          annotations:
            summary: "Cache {{ $labels.namespace }}/{{ $labels.cache }} does not get better by waiting: {{ $labels.reason }}"
            runbook: docs/alerts.md#infinicachecachestalled
        - alert: InfinicacheOperatorFails
          expr: >-
            sum(increase(infinicache_operator_failures_total[10m])) > 10
          for: 15m
          labels: {severity: warning}
          annotations:
            summary: "The operator cannot look after caches"
            runbook: docs/alerts.md#infinicacheoperatorfails
        - alert: InfinicacheDoormanLate
          expr: >-
            sum(increase(infinicache_doorman_late_total[10m])) > 0
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "Clients came to a cache that slept, and it did not wake in time"
            runbook: docs/alerts.md#infinicachedoormanlate
        - alert: InfinicacheDoormanFull
          expr: >-
            sum(increase(infinicache_doorman_refused_total[10m])) > 0
          for: 0m
          labels: {severity: warning}
          annotations:
            summary: "There was no room for clients of caches that sleep"
            runbook: docs/alerts.md#infinicachedoormanfull
