apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-proxy-mirrors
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
        - namespaceSelector:
            matchLabels:
              infinicache.io/clients: "true"
        # Container runtimes connect from the hosts. For a registry mirror, add their range:
        # - ipBlock: {cidr: 192.0.2.0/24}
      ports:
        - {protocol: TCP, port: 9001}
