apiVersion: v1
kind: ConfigMap
metadata:
  name: infinicache
  namespace: infinicache
data:
  # A third of the memory limit: S3 and the mirrors add half as much again.
  INFINICACHE_BUFFER_BYTES: 1360MiB
