apiVersion: v1
kind: ConfigMap
metadata:
  name: infinicache
  namespace: infinicache
data:
  # Capacity of a 128 MiB node.
  INFINICACHE_NODE_MEMORY: 84MiB
  INFINICACHE_BUFFER_BYTES: 128MiB
