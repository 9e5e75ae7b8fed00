apiVersion: v1
kind: ConfigMap
metadata:
  name: infinicache
  namespace: infinicache
data:
  # One bucket on each line (docs/guide/s3.md). Set your own in your overlay.
  INFINICACHE_BUCKETS: |
    scratch
  # A proxy does not start without this file, so a missing key cannot leave the port open.
  INFINICACHE_S3_KEYS_FILE: /etc/infinicache/secret/s3-keys
