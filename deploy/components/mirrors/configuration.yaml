apiVersion: v1
kind: ConfigMap
metadata:
  name: infinicache
  namespace: infinicache
data:
  # One mirror on each line (docs/guide/mirrors.md). Set your own in your overlay.
  INFINICACHE_MIRRORS: |
    huggingface
