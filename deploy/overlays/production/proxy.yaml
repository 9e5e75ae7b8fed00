apiVersion: apps/v1
kind: Deployment
metadata:
  name: infinicache
  namespace: infinicache
spec:
  # The autoscaler owns this field. A value here would reset it on every apply.
  replicas: null
  template:
    spec:
      containers:
        - name: proxy
          resources:
            # All traffic of plain Redis clients passes through the proxy. Erasure coding and
            # checksums need about one core per GB/s.
            requests:
              cpu: "2"
              memory: 4Gi
            limits:
              memory: 4Gi
