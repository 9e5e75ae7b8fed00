# Proxies and fronts in all namespaces. Proxies also export their nodes' metrics: scraping a node would wake it.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: infinicache-proxies
  labels:
    app.kubernetes.io/part-of: infinicache
spec:
  namespaceSelector: {any: true}
  selector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [proxy, front]}
  # Distinguishes the operator-managed caches of one namespace.
  podTargetLabels: [infinicache.io/cache]
  podMetricsEndpoints:
    - port: admin
---
# The operator, the doorman and the CSI plug-in.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: infinicache-operator
  labels:
    app.kubernetes.io/part-of: infinicache
spec:
  namespaceSelector: {any: true}
  selector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
    matchExpressions:
      - {key: app.kubernetes.io/component, operator: In, values: [operator, doorman, csi]}
  podMetricsEndpoints:
    - port: admin
      # Keep the `namespace` label of per-cache metrics, which is the cache's namespace.
      honorLabels: true
