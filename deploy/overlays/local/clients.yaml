# Allows clients from every namespace.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-proxy-any-client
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
    - from:
        - namespaceSelector: {}
      ports:
        - {protocol: TCP, port: 6379}
