# RBAC for the proxies: they watch their nodes, stop idle ones, and record the leader in a Lease.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: infinicache-proxy
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
# Only the proxy's pod opts in to a token.
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: infinicache-proxy
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
rules:
  # To discover nodes and their wake URLs.
  - apiGroups: [serving.knative.dev]
    resources: [services]
    verbs: [get, list, watch]
  # To find each node's pods, their hosts, and whether they are terminating.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch]
  # To stop the idle nodes of an empty cache without waiting for --survive-outage. Knative chooses the
  # names, so this covers all Deployments of the namespace. Everything else works without it.
  - apiGroups: [serving.knative.dev]
    resources: [revisions]
    verbs: [list]
  - apiGroups: [apps]
    resources: [deployments/scale]
    verbs: [patch]
  # To elect a leader while no node is awake.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [infinicache]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: infinicache-proxy
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: infinicache-proxy
subjects:
  - kind: ServiceAccount
    name: infinicache-proxy
    namespace: infinicache
