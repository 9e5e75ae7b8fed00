apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-proxy-external
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: proxy
  policyTypes: [Ingress]
  ingress:
    # If the load balancer does not preserve client addresses, add its own range here.
    - from:
        - ipBlock:
            cidr: 192.0.2.0/24
      ports:
        - {protocol: TCP, port: 6379}
