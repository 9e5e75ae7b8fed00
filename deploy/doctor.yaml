# Runs `infinicache doctor` inside the cluster, where it can check that wakes reach the nodes and are
# rejected without the secret. Read the results with `kubectl -n infinicache logs infinicache-doctor`.
#
# The pod can read only the resources that it checks in its own namespace, and no Secrets. It reports
# the checks that it had to skip; run `infinicache doctor` with an administrator's kubeconfig for those.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: infinicache-doctor
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: doctor
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: infinicache-doctor
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: doctor
rules:
  # The nodes.
  - apiGroups: [serving.knative.dev]
    resources: [services]
    verbs: [list]
  # To explain why a pod is not running.
  - apiGroups: [""]
    resources: [pods, events]
    verbs: [list]
  # The proxy, its configuration, and the Service that nodes connect to.
  - apiGroups: [apps]
    resources: [deployments]
    resourceNames: [infinicache]
    verbs: [get]
  - apiGroups: [""]
    resources: [configmaps]
    resourceNames: [infinicache]
    verbs: [get]
  - apiGroups: [""]
    resources: [services]
    resourceNames: [infinicache-nodes]
    verbs: [get]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [list]
  # To check the proxy's permissions.
  - apiGroups: [authorization.k8s.io]
    resources: [localsubjectaccessreviews]
    verbs: [create]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: infinicache-doctor
  namespace: infinicache
  labels:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: doctor
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: infinicache-doctor
subjects:
  - kind: ServiceAccount
    name: infinicache-doctor
    namespace: infinicache
---
apiVersion: v1
kind: Pod
metadata:
  name: infinicache-doctor
  namespace: infinicache
  labels:
    app.kubernetes.io/name: infinicache
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: doctor
spec:
  serviceAccountName: infinicache-doctor
  automountServiceAccountToken: true
  enableServiceLinks: false
  restartPolicy: Never
  activeDeadlineSeconds: 300
  securityContext:
    runAsNonRoot: true
    runAsUser: 65532
    runAsGroup: 65532
    seccompProfile:
      type: RuntimeDefault
  containers:
    - name: doctor
      image: dev.local/infinicache:0.6.0
      imagePullPolicy: IfNotPresent
      args: [doctor]
      env:
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
      resources:
        requests:
          cpu: 10m
          memory: 32Mi
        limits:
          memory: 128Mi
      securityContext:
        allowPrivilegeEscalation: false
        readOnlyRootFilesystem: true
        capabilities:
          drop: [ALL]
