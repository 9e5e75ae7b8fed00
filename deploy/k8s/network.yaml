# Allows only the traffic listed in docs/reference/threat-model.md. Policies apply to pod ports, not Service
# ports. Kubelet probes come from the host and are exempt.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-proxy
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: proxy
  policyTypes: [Ingress, Egress]
  ingress:
    # Clients in labeled namespaces.
    - from:
        - namespaceSelector:
            matchLabels:
              infinicache.io/clients: "true"
      ports:
        - {protocol: TCP, port: 6379}
    # Nodes connect back after a wake.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
      ports:
        - {protocol: TCP, port: 6381}
    # Proxies exchange their status and forward client commands to the leader.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: proxy
      ports:
        - {protocol: TCP, port: 6379}
        - {protocol: TCP, port: 6383}
    # Metrics.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
          podSelector:
            matchLabels:
              app.kubernetes.io/name: prometheus
      ports:
        - {protocol: TCP, port: 6380}
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: proxy
      ports:
        - {protocol: TCP, port: 6379}
        - {protocol: TCP, port: 6383}
    # Followers transfer large values directly to and from nodes.
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
      ports:
        - {protocol: TCP, port: 6382}
    # Wakes go to Knative's ingress. The Knative Operator installs it in knative-serving.
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kourier-system
          podSelector:
            matchLabels:
              app: 3scale-kourier-gateway
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: knative-serving
          podSelector:
            matchLabels:
              app: 3scale-kourier-gateway
      ports:
        - {protocol: TCP, port: 8081}
    # Cluster DNS, or NodeLocal DNSCache.
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
          podSelector:
            matchLabels:
              k8s-app: kube-dns
        - ipBlock:
            cidr: 169.254.20.10/32
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    # The Kubernetes API is not a pod, so allow its common ports at any address. Stores and origins
    # also use port 443; deploy/components/store opens more ports for them.
    - to:
        - ipBlock:
            cidr: 0.0.0.0/0
        - ipBlock:
            cidr: ::/0
      ports:
        - {protocol: TCP, port: 443}
        - {protocol: TCP, port: 6443}
        - {protocol: TCP, port: 8443}
        - {protocol: TCP, port: 16443}
    # Credentials for a store, from the pod's cloud identity: the metadata service of AWS, Google
    # Cloud and Azure, and the agent of EKS Pod Identity.
    - to:
        - ipBlock:
            cidr: 169.254.169.254/32
        - ipBlock:
            cidr: fd00:ec2::254/128
        - ipBlock:
            cidr: 169.254.170.23/32
        - ipBlock:
            cidr: fd00:ec2::23/128
      ports:
        - {protocol: TCP, port: 80}
    # The metadata server of GKE Workload Identity without Dataplane V2.
    - to:
        - ipBlock:
            cidr: 169.254.169.252/32
      ports:
        - {protocol: TCP, port: 988}
---
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: infinicache-node
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: node
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: node
  policyTypes: [Ingress, Egress]
  ingress:
    # Wakes always arrive through the activator: `target-burst-capacity` keeps it in the path.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: knative-serving
          podSelector:
            matchLabels:
              app: activator
      ports:
        - {protocol: TCP, port: 8012}
        # With Knative's `system-internal-tls`.
        - {protocol: TCP, port: 8112}
    # The autoscaler probes the sidecar and scrapes its request counts.
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: knative-serving
          podSelector:
            matchLabels:
              app: autoscaler
      ports:
        - {protocol: TCP, port: 8012}
        - {protocol: TCP, port: 9090}
    # Departing nodes send their chunks to other nodes. Proxies and labeled smart clients transfer
    # units directly.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: proxy
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
        - namespaceSelector:
            matchLabels:
              infinicache.io/clients: "true"
          podSelector:
            matchLabels:
              infinicache.io/client: direct
      ports:
        - {protocol: TCP, port: 6382}
  egress:
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: proxy
      ports:
        - {protocol: TCP, port: 6381}
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
      ports:
        - {protocol: TCP, port: 6382}
    - to:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: kube-system
          podSelector:
            matchLabels:
              k8s-app: kube-dns
        - ipBlock:
            cidr: 169.254.20.10/32
      ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
