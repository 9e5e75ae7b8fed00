# Who may talk to whom: the table in docs/operations.md, and nothing else. Ports are those of
# pods, at which policies are applied. What kubelet asks comes from the host and is exempt.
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
    # Clients, from namespaces that are labelled for it.
    - from:
        - namespaceSelector:
            matchLabels:
              infinicache.io/clients: "true"
      ports:
        - {protocol: TCP, port: 6379}
    # Nodes dial back.
    - from:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
      ports:
        - {protocol: TCP, port: 6381}
    # Proxies hear who leads, and pass their clients' commands on to it.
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
    # Those that do not lead exchange long values with nodes themselves.
    - to:
        - podSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: node
      ports:
        - {protocol: TCP, port: 6382}
    # Wakes go to the ingress of Knative. The Knative Operator installs it in knative-serving.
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
    # Names: the cluster's DNS, or its cache on each host.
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
    # The Kubernetes API, which is no pod: by the ports that it usually has, wherever it is. Port 443
    # is also that of stores and origins; deploy/components/store opens others.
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
    # The same of GKE's Workload Identity without Dataplane V2.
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
    # Wakes come through the activator, always: `target-burst-capacity` keeps it in the path.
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
    # The autoscaler probes the sidecar, and counts requests there.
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
    # Nodes that go hand over to others; proxies, and clients that are labelled for it, move units
    # themselves.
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
