# Limits how many pods can be evicted concurrently when hosts are drained. The next node can be
# evicted as soon as the replacement is ready, even if the old pod is still evacuating its chunks.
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
# One proxy at a time. `minAvailable: 1` would block draining the host of a single proxy forever.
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
