apiVersion: apps/v1
kind: Deployment
metadata:
  name: infinicache
  namespace: infinicache
spec:
  # The autoscaler sets the number. Each apply would reset a field that is given here.
  replicas: null
  template:
    spec:
      containers:
        - name: proxy
          resources:
            # All bytes of plain Redis clients pass through it: coding and hashing take about a
            # core for each gigabyte a second.
            requests:
              cpu: "2"
              memory: 4Gi
            limits:
              memory: 4Gi
