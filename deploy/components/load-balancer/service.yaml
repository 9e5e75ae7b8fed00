# A separate Service, because the Service `infinicache` also exposes the admin port.
apiVersion: v1
kind: Service
metadata:
  name: infinicache-external
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  type: LoadBalancer
  # Otherwise the network policy would see the address of a host, not the client's.
  externalTrafficPolicy: Local
  loadBalancerSourceRanges:
    - 192.0.2.0/24
  selector:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
  ports:
    - name: redis
      port: 6379
      targetPort: redis
