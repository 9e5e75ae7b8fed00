# Written by a test: crates/kubernetes/operator/tests/install.rs says how.
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator
rules:
- apiGroups:
  - infinicache.io
  resources:
  - caches
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - infinicache.io
  resources:
  - caches/status
  verbs:
  - patch
- apiGroups:
  - serving.knative.dev
  resources:
  - services
  verbs:
  - list
  - watch
  - create
  - patch
  - delete
- apiGroups:
  - serving.knative.dev
  resources:
  - revisions
  verbs:
  - list
  - delete
- apiGroups:
  - apps
  resources:
  - deployments
  verbs:
  - list
  - watch
  - create
  - patch
- apiGroups:
  - apps
  resources:
  - deployments/scale
  verbs:
  - patch
- apiGroups:
  - ""
  resources:
  - services
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - serviceaccounts
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
  - watch
  - patch
  - delete
- apiGroups:
  - ""
  resources:
  - secrets
  verbs:
  - get
  - create
  - patch
- apiGroups:
  - rbac.authorization.k8s.io
  resources:
  - roles
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - rbac.authorization.k8s.io
  resources:
  - rolebindings
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - get
  - update
- apiGroups:
  - serving.knative.dev
  resources:
  - services
  verbs:
  - get
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - create
  - patch
  - delete
- apiGroups:
  - policy
  resources:
  - poddisruptionbudgets
  verbs:
  - list
  - create
  - patch
- apiGroups:
  - networking.k8s.io
  resources:
  - networkpolicies
  verbs:
  - list
  - create
  - patch
  - delete
- apiGroups:
  - events.k8s.io
  resources:
  - events
  verbs:
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: infinicache-operator
subjects:
- kind: ServiceAccount
  name: infinicache-operator
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator-leases
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - get
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator-leases
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: infinicache-operator-leases
subjects:
- kind: ServiceAccount
  name: infinicache-operator
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator
  namespace: "{{ .Release.Namespace }}"
spec:
  replicas: 2
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: infinicache-operator
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 1
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: operator
        app.kubernetes.io/name: infinicache-operator
        app.kubernetes.io/part-of: infinicache
    spec:
      affinity: {{ toJson .Values.affinity }}
      automountServiceAccountToken: true
      containers:
      - env:
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: INFINICACHE_PROXY_IMAGE
          value: "{{ .Values.proxyImage }}"
        - name: INFINICACHE_NODE_IMAGE
          value: "{{ .Values.nodeImage }}"
        - name: INFINICACHE_LOG
          value: info,kube_client=off
        - name: INFINICACHE_LOG_FORMAT
          value: json
        image: "{{ .Values.image }}"
        imagePullPolicy: IfNotPresent
        livenessProbe:
          httpGet:
            path: /healthz
            port: admin
        name: operator
        ports:
        - containerPort: 6380
          name: admin
        readinessProbe:
          httpGet:
            path: /healthz
            port: admin
        resources: {{ toJson .Values.resources }}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      securityContext:
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: infinicache-operator
      tolerations: {{ concat (default list .Values.tolerations) (fromJsonArray `[{"effect":"NoExecute","key":"node.kubernetes.io/not-ready","operator":"Exists","tolerationSeconds":10},{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","operator":"Exists","tolerationSeconds":10}]`) | toJson }}
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: infinicache-operator
        matchLabelKeys:
        - pod-template-hash
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-operator
  namespace: "{{ .Release.Namespace }}"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: infinicache-operator
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: infinicache-proxy
rules:
- apiGroups:
  - serving.knative.dev
  resources:
  - services
  verbs:
  - get
  - list
  - watch
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - get
  - list
  - watch
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
spec:
  failurePolicy: Fail
  matchConditions:
  - expression: >-
      request.userInfo.username.startsWith('system:serviceaccount:') &&
      request.userInfo.username.endsWith(':infinicache-doorman')
    name: doorman
  matchConstraints:
    resourceRules:
    - apiGroups:
      - discovery.k8s.io
      apiVersions:
      - v1
      operations:
      - UPDATE
      resources:
      - endpointslices
  validations:
  - expression: >-
      has(oldObject.metadata.labels) && 'infinicache.io/door' in
      oldObject.metadata.labels
    message: a doorman may change only the endpoints of its own EndpointSlices
  - expression: object.metadata.labels == oldObject.metadata.labels
    message: a doorman may change only the endpoints of its own EndpointSlices
  - expression: object.metadata.annotations == oldObject.metadata.annotations
    message: a doorman may change only the endpoints of its own EndpointSlices
  - expression: object.ports == oldObject.ports
    message: a doorman may change only the endpoints of its own EndpointSlices
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
spec:
  policyName: infinicache-doorman
  validationActions:
  - Deny
---
apiVersion: v1
automountServiceAccountToken: false
kind: ServiceAccount
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
rules:
- apiGroups:
  - discovery.k8s.io
  resources:
  - endpointslices
  verbs:
  - list
  - patch
- apiGroups:
  - apps
  resources:
  - deployments/scale
  verbs:
  - get
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: infinicache-doorman
subjects:
- kind: ServiceAccount
  name: infinicache-doorman
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman-leases
  namespace: "{{ .Release.Namespace }}"
rules:
- apiGroups:
  - ""
  resources:
  - pods
  verbs:
  - list
- apiGroups:
  - coordination.k8s.io
  resources:
  - leases
  verbs:
  - list
  - create
  - patch
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman-leases
  namespace: "{{ .Release.Namespace }}"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: infinicache-doorman-leases
subjects:
- kind: ServiceAccount
  name: infinicache-doorman
  namespace: "{{ .Release.Namespace }}"
---
apiVersion: apps/v1
kind: Deployment
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
  namespace: "{{ .Release.Namespace }}"
spec:
  replicas: 2
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/name: infinicache-doorman
  strategy:
    rollingUpdate:
      maxSurge: 1
      maxUnavailable: 0
    type: RollingUpdate
  template:
    metadata:
      labels:
        app.kubernetes.io/component: doorman
        app.kubernetes.io/name: infinicache-doorman
        app.kubernetes.io/part-of: infinicache
    spec:
      affinity: {{ toJson .Values.affinity }}
      automountServiceAccountToken: true
      containers:
      - args:
        - doorman
        env:
        - name: POD_NAMESPACE
          valueFrom:
            fieldRef:
              fieldPath: metadata.namespace
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        - name: INFINICACHE_PROXY_IMAGE
          value: "{{ .Values.proxyImage }}"
        - name: INFINICACHE_NODE_IMAGE
          value: "{{ .Values.nodeImage }}"
        - name: INFINICACHE_LOG
          value: info,kube_client=off
        - name: INFINICACHE_LOG_FORMAT
          value: json
        image: "{{ .Values.image }}"
        imagePullPolicy: IfNotPresent
        livenessProbe:
          httpGet:
            path: /healthz
            port: admin
        name: doorman
        ports:
        - containerPort: 6380
          name: admin
        readinessProbe:
          httpGet:
            path: /readyz
            port: admin
        resources: {{ toJson .Values.resources }}
        securityContext:
          allowPrivilegeEscalation: false
          capabilities:
            drop:
            - ALL
          readOnlyRootFilesystem: true
      enableServiceLinks: false
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ toJson .Values.nodeSelector }}
      securityContext:
        runAsGroup: 65532
        runAsNonRoot: true
        runAsUser: 65532
        seccompProfile:
          type: RuntimeDefault
      serviceAccountName: infinicache-doorman
      terminationGracePeriodSeconds: 60
      tolerations: {{ concat (default list .Values.tolerations) (fromJsonArray `[{"effect":"NoExecute","key":"node.kubernetes.io/not-ready","operator":"Exists","tolerationSeconds":10},{"effect":"NoExecute","key":"node.kubernetes.io/unreachable","operator":"Exists","tolerationSeconds":10}]`) | toJson }}
      topologySpreadConstraints:
      - labelSelector:
          matchLabels:
            app.kubernetes.io/name: infinicache-doorman
        matchLabelKeys:
        - pod-template-hash
        maxSkew: 1
        topologyKey: kubernetes.io/hostname
        whenUnsatisfiable: ScheduleAnyway
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  annotations:
    helm.sh/resource-policy: keep
  labels:
    app.kubernetes.io/component: doorman
    app.kubernetes.io/name: infinicache-doorman
    app.kubernetes.io/part-of: infinicache
  name: infinicache-doorman
  namespace: "{{ .Release.Namespace }}"
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: infinicache-doorman
