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
    # Any pod or address. For a pod, use the container port, not the Service port.
    - ports:
        - {protocol: TCP, port: 80}
        - {protocol: TCP, port: 9000}
