apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-proxy-store
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: proxy
  policyTypes: [Egress]
  egress:
    # To any pod or address. For a pod, name the port of its container, not that of its Service.
    - ports:
        - {protocol: TCP, port: 80}
        - {protocol: TCP, port: 9000}
