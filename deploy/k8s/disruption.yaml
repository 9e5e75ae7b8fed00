# How many pods may be evicted at once when hosts are drained.
# The next node may go once the replacement is ready, even if the old pod is still handing over.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: infinicache-nodes
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: node
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: node
---
# One proxy after the other; a budget that kept the only one would keep its host from ever being
# drained.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: infinicache
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: proxy
