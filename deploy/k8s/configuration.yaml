# Proxy configuration. Each entry is an environment variable listed by `infinicache-proxy --help`.
# It is read at startup, so run `kubectl rollout restart deployment infinicache` after a change.
apiVersion: v1
kind: ConfigMap
metadata:
  # [::] listens on IPv4 and IPv6, whichever the pod has.
  name: infinicache
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
data:
  INFINICACHE_LISTEN: "[::]:6379"
  INFINICACHE_ADMIN_LISTEN: "[::]:6380"
  INFINICACHE_NODE_LISTEN: "[::]:6381"
  INFINICACHE_PEER_LISTEN: "[::]:6383"
  INFINICACHE_SECRET_FILE: /etc/infinicache/secret/pool-secret
  INFINICACHE_DATA: "10"
  INFINICACHE_PARITY: "2"
  # Must match `infinicache manifests --idle-window`. Nodes that hold data are woken within it.
  INFINICACHE_NODE_IDLE_WINDOW: 60s
  # Capacity of a 1 GiB node, assumed only if a node's Service does not show its size.
  INFINICACHE_NODE_MEMORY: 868MiB
  # A third of the memory limit: S3 and the mirrors add half as much again.
  INFINICACHE_BUFFER_BYTES: 340MiB
  # A new leader wakes all nodes to list their chunks, and pods start slowly on a busy host.
  INFINICACHE_RECOVERY_DEADLINE: 60s
  # Pods are slow to start when many start concurrently on one host.
  INFINICACHE_WAKE_DEADLINE: 15s
  # Clients need a password if the Secret has the key `password` (docs/guide/access.md). The first variable
  # also protects pods of an earlier release. The file is optional only while both values are
  # identical; the `./` ensures that a path that you set yourself differs, and so is required.
  INFINICACHE_PASSWORD_FILE: /etc/infinicache/secret/./password
  INFINICACHE_OPTIONAL_PASSWORD_FILE: /etc/infinicache/secret/./password
  # The proxy logs Kubernetes API errors itself.
  INFINICACHE_LOG: info,kube_client=off
  INFINICACHE_LOG_FORMAT: json
