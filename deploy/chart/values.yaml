# Written by a test: crates/kubernetes/operator/tests/install.rs says how.
affinity: {}
image: dev.local/infinicache-operator:0.2.0
imagePullSecrets: []
nodeImage: dev.local/infinicache-node:0.2.0
nodeSelector: {}
proxyImage: dev.local/infinicache-proxy:0.2.0
resources:
  limits:
    memory: 256Mi
  requests:
    cpu: 50m
    memory: 64Mi
tolerations: []
