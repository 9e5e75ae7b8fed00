apiVersion: apps/v1
kind: Deployment
metadata:
  name: infinicache
  namespace: infinicache
spec:
  # Add a replica with `kubectl scale deployment/infinicache --replicas=2`.
  replicas: 1
  template:
    spec:
      containers:
        - name: proxy
          resources:
            requests:
              cpu: 200m
              memory: 256Mi
            limits:
              memory: 512Mi
