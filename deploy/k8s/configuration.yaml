# The proxy's configuration: each entry is a variable of `infinicache-proxy --help`.
# It is read when the proxy starts: `kubectl rollout restart deployment infinicache` after a change.
apiVersion: v1
kind: ConfigMap
metadata:
  # [::] is IPv4 and IPv6, whichever the pod has.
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
  # The nodes' window (`infinicache manifests --idle-window`): nodes with data are woken within it.
  INFINICACHE_NODE_IDLE_WINDOW: 60s
  # What a node of 1 GiB holds, until it has told.
  INFINICACHE_NODE_MEMORY: 868MiB
  INFINICACHE_BUFFER_BYTES: 512MiB
  # A new proxy wakes all nodes to hear what they hold; on a busy host pods take a while to start.
  INFINICACHE_RECOVERY_DEADLINE: 60s
  # Pods that start all at once on one host take their time.
  INFINICACHE_WAKE_DEADLINE: 15s
  # Clients need a password if the Secret has the key `password` (docs/access.md). The first variable
  # keeps a pod of an earlier release closed too. The file is optional only while both are the same
  # text, and the `./` keeps a path that you set yourself required.
  INFINICACHE_PASSWORD_FILE: /etc/infinicache/secret/./password
  INFINICACHE_OPTIONAL_PASSWORD_FILE: /etc/infinicache/secret/./password
  # The proxy itself reports what goes wrong with the API.
  INFINICACHE_LOG: info,kube_client=off
  INFINICACHE_LOG_FORMAT: json
