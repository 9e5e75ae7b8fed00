# 128 MiB nodes. Requests are small so that one host can replace all nodes concurrently.
- op: replace
  path: /spec/template/spec/containers/0/resources
  value:
    requests:
      cpu: 10m
      memory: 80Mi
    limits:
      memory: 128Mi
- op: replace
  path: /spec/template/metadata/annotations/queue.sidecar.serving.knative.dev~1cpu-resource-request
  value: 10m
- op: replace
  path: /spec/template/metadata/annotations/queue.sidecar.serving.knative.dev~1memory-resource-request
  value: 16Mi
