# Each form of a key, and each table by name.
capacity: 8GiB
BIND: 127.0.0.1
s3_keys_file: /etc/infinicache/s3-keys
s3-create-buckets: true
preload-pinned: [models/llama/]

buckets:
  scratch:
  models: s3://my-models
  ckpt:
    origin: /srv/My Projects/saved
    write: back
    survive: nodes
    ttl: 1h

mirrors:
  huggingface:
    allow: [acme/*, tools/*]
    credentials-file: /etc/infinicache/token
    publish: [acme/*]
    origin-redirect-host: [a.example.com, b.example.com]
  oci: registry.example.com

classes:
  disk:
    nodes: 4
    size: 2GiB
    directory: /mnt/cache
---
# Each table as a list of tables and of the flag's values.
buckets:
  - name: models
    origin: s3://my-models
  - scratch,quota=1GiB

mirrors:
  - kind: oci
    url: registry.example.com
  - huggingface,ttl=1m

classes:
  - name: disk
    nodes: 4
    size: 2GiB
    directory: /mnt/cache
  - remote=4x1GiB
---
# Disks as one setting.
disks: 500GB:/mnt/nvme
demote-after: 10m

mirrors:
  huggingface:
    class: disk
