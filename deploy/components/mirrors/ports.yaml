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
            - name: mirror
              containerPort: 9001
---
apiVersion: v1
kind: Service
metadata:
  name: infinicache
  namespace: infinicache
spec:
  ports:
    - name: mirror
      port: 9001
      targetPort: mirror
