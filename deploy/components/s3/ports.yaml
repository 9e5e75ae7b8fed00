apiVersion: apps/v1
kind: Deployment
metadata:
  name: infinicache
  namespace: infinicache
spec:
  template:
    spec:
      containers:
        - name: proxy
          ports:
            - name: s3
              containerPort: 9000
---
apiVersion: v1
kind: Service
metadata:
  name: infinicache
  namespace: infinicache
spec:
  ports:
    - name: s3
      port: 9000
      targetPort: s3
