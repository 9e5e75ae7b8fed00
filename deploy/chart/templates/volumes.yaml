{{- /* The CSI plug-in. `helm upgrade --reuse-values` lacks the values that an older release did not have. */}}
{{- $volumes := .Values.volumes | default dict }}
{{- if $volumes.enabled }}
{{- $kubelet := $volumes.kubeletDir | default "/var/lib/kubelet" | clean }}
{{- $store := $volumes.storeDir | default (printf "%s/plugins/infinicache.io" $kubelet) | clean }}
{{- $medium := $volumes.medium | default "Disk" | lower }}
{{- $limit := dig "sizeLimit" "" $volumes }}
{{- /* A number from a values file is a float, which would be printed with an exponent. */}}
{{- $limit = ternary (int64 $limit) $limit (kindIs "float64" $limit) | toString }}
{{- if not (has $medium (list "disk" "memory")) }}
{{- fail (printf "volumes.medium %q: expected Disk or Memory" $volumes.medium) }}
{{- end }}
{{- if not (regexMatch "^([0-9]+([KMGTP]i)?)?$" $limit) }}
{{- fail (printf "volumes.sizeLimit %q: expected a size such as 200Gi" $limit) }}
{{- end }}
{{- if and (eq $medium "memory") (not $limit) }}
{{- fail "volumes.medium Memory requires volumes.sizeLimit, which each host's plug-in then requests" }}
{{- end }}
{{- $running := lookup "apps/v1" "DaemonSet" .Release.Namespace "infinicache-csi" }}
{{- $hasMemory := contains (printf `"--medium=memory","--size-limit=%s"` $limit) (toJson (dig "spec" dict $running)) }}
{{- if and (eq $medium "memory") (not (or $volumes.nodeSelector $volumes.affinity $hasMemory)) }}
{{- fail (printf "volumes.medium Memory takes %s on each host, and preempts pods to get it: choose the hosts with volumes.nodeSelector or volumes.affinity" $limit) }}
{{- end }}
{{- $keepFree := dig "keepFreePercent" "" $volumes | toString }}
{{- if not (regexMatch "^([1-9][0-9]?)?$" $keepFree) }}
{{- fail (printf "volumes.keepFreePercent %q: expected a number from 1 to 99" $keepFree) }}
{{- end }}
{{- if regexMatch "[=: ]" ($volumes.startupTaint | default "") }}
{{- fail (printf "volumes.startupTaint %q: expected only the taint's key" $volumes.startupTaint) }}
{{- end }}
{{- $selector := dict "app.kubernetes.io/name" "infinicache-csi" }}
{{- $labels := merge (dict "app.kubernetes.io/part-of" "infinicache" "app.kubernetes.io/component" "csi") $selector }}
{{- $global := dict "name" "infinicache-csi" "labels" $labels }}
{{- $metadata := merge (dict "namespace" .Release.Namespace) $global }}
---
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: infinicache.io
  # Without this label, OpenShift allows inline volumes only in privileged namespaces.
  labels: {{ merge (dict "security.openshift.io/csi-ephemeral-volume-profile" "restricted") $labels | toJson }}
spec:
  attachRequired: false
  # The plug-in decides by the pod's namespace and labels whether it may use a cache.
  podInfoOnMount: true
  # The files are shared, and readable by everyone.
  fsGroupPolicy: None
  volumeLifecycleModes: [Ephemeral, Persistent]
---
apiVersion: v1
kind: ServiceAccount
metadata: {{ toJson $metadata }}
automountServiceAccountToken: false
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{ toJson $global }}
rules:
  # To check that a Secret names a cache, and that a pod is among its clients and still exists. The kubelet supplies
  # the Secret.
  - apiGroups: [infinicache.io]
    resources: [caches]
    verbs: [get]
  - apiGroups: [""]
    resources: [pods, namespaces]
    verbs: [get]
  # To report the progress of a fill.
  - apiGroups: [""]
    resources: [events]
    verbs: [create, patch]
  {{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  - apiGroups: [security.openshift.io]
    resources: [securitycontextconstraints]
    resourceNames: [privileged]
    verbs: [use]
  {{- end }}
  {{- with $volumes.startupTaint }}
  # To remove the startup taint.
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, patch]
---
# RBAC would let the plug-in of one host change any host, and so attract or evict every pod.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata: {{ toJson $global }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], operations: [UPDATE], resources: [nodes]}
  matchConditions:
    - name: plug-in
      expression: request.userInfo.username == 'system:serviceaccount:{{ $.Release.Namespace }}:infinicache-csi'
  validations:
    - message: the plug-in may change only its own host
      expression: request.userInfo.extra['authentication.kubernetes.io/node-name'] == [object.metadata.name]
    - message: the plug-in may only remove its startup taint
      expression: >-
        object.spec.?taints.orValue([]) == oldObject.spec.?taints.orValue([]).filter(taint, taint.key != {{ quote . }})
        {{- range list "labels" "annotations" "ownerReferences" "finalizers" }}
        && object.metadata.?{{ . }} == oldObject.metadata.?{{ . }}
        {{- end }}
        {{- range list "unschedulable" "podCIDRs" "providerID" }}
        && object.spec.?{{ . }} == oldObject.spec.?{{ . }}
        {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata: {{ toJson $global }}
spec:
  policyName: infinicache-csi
  validationActions: [Deny]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{ toJson $global }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: infinicache-csi
subjects:
  - kind: ServiceAccount
    name: infinicache-csi
    namespace: {{ .Release.Namespace }}
---
# Some clusters admit the priority class only in a namespace that has a quota for it.
apiVersion: v1
kind: ResourceQuota
metadata: {{ toJson $metadata }}
spec:
  hard: {pods: "10000"}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical]}
---
# Whoever controls a cache's Service or pods can direct the plug-in to any address. This limits where that leads.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata: {{ toJson $metadata }}
spec:
  podSelector:
    matchLabels: {{ toJson $selector }}
  policyTypes: [Ingress, Egress]
  ingress:
    - ports: [{protocol: TCP, port: 6380}]
  egress:
    {{- range $component, $ports := dict "proxy" (list 9000 9001) "front" (list 9000 9001) "node" (list 6382) }}
    - to:
        - namespaceSelector: {}
          podSelector:
            matchLabels: {app.kubernetes.io/part-of: infinicache, app.kubernetes.io/component: {{ $component }}}
      ports:
        {{- range $ports }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
    {{- end }}
    # A hibernating cache has ports of its own on the doormen, whose policies open only those for S3 and mirrors.
    - to:
        - podSelector:
            matchLabels: {app.kubernetes.io/part-of: infinicache, app.kubernetes.io/component: doorman}
    # DNS, which may run on the host or in any namespace.
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
        - {protocol: UDP, port: 5353}
        - {protocol: TCP, port: 5353}
    # The Kubernetes API. The chart cannot look up its addresses, because managed control planes change them.
    - ports:
        - {protocol: TCP, port: 443}
        - {protocol: TCP, port: 6443}
        - {protocol: TCP, port: 8443}
        - {protocol: TCP, port: 16443}
      {{- with $volumes.apiServerRanges }}
      to:
        {{- range . }}
        - ipBlock: {cidr: {{ quote . }}}
        {{- end }}
      {{- end }}
---
apiVersion: apps/v1
kind: DaemonSet
metadata: {{ toJson $metadata }}
spec:
  selector:
    matchLabels: {{ toJson $selector }}
  # Running pods do not need the plug-in, so many hosts can be updated at once. Two must never share a store.
  updateStrategy:
    rollingUpdate: {maxUnavailable: 25%, maxSurge: 0}
  template:
    metadata:
      labels: {{ toJson $labels }}
    spec:
      serviceAccountName: infinicache-csi
      automountServiceAccountToken: true
      enableServiceLinks: false
      # No pod with a volume can start or be deleted on a host that has evicted the plug-in.
      priorityClassName: system-node-critical
      imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
      nodeSelector: {{ merge (dict "kubernetes.io/os" "linux") ($volumes.nodeSelector | default dict) | toJson }}
      {{- with $volumes.affinity }}
      affinity: {{ toJson . }}
      {{- else }}
      # Virtual hosts run no privileged pods, and `helm --wait` would wait for them.
      affinity:
        nodeAffinity:
          requiredDuringSchedulingIgnoredDuringExecution:
            nodeSelectorTerms:
              - matchExpressions:
                  - {key: eks.amazonaws.com/compute-type, operator: NotIn, values: [fargate]}
                  - {key: type, operator: NotIn, values: [virtual-kubelet]}
      {{- end }}
      # Hosts with GPUs are usually tainted.
      tolerations: [{operator: Exists}]
      containers:
        - name: csi
          image: {{ $volumes.image | default (replace "infinicache-operator" "infinicache-csi" .Values.image) | quote }}
          imagePullPolicy: IfNotPresent
          args:
            - {{ print "--kubelet-dir=" $kubelet | quote }}
            - {{ print "--store-dir=" $store | quote }}
            - --medium={{ $medium }}
            {{- if $limit }}
            - --size-limit={{ $limit }}
            {{- end }}
            {{- if $keepFree }}
            - --keep-free-percent={{ $keepFree }}
            {{- end }}
            {{- with $volumes.startupTaint }}
            - {{ print "--startup-taint=" . | quote }}
            {{- end }}
            {{- range $volumes.allowedCaches }}
            - {{ print "--allow-cache=" . | quote }}
            {{- end }}
            - "--admin-listen=[::]:6380"
          env:
            - name: NODE_NAME
              valueFrom: {fieldRef: {fieldPath: spec.nodeName}}
            - {name: INFINICACHE_LOG, value: "info,kube_client=off"}
            - {name: INFINICACHE_LOG_FORMAT, value: json}
          ports: [{name: admin, containerPort: 6380}]
          readinessProbe:
            httpGet: {path: /readyz, port: admin}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: admin}
            # At its start, it may have to delete terabytes.
            failureThreshold: 60
          # The copies count as this container's memory, also the page cache of those on a disk. With a limit,
          # the kernel would drop them before the pods have read them.
          resources:
            requests:
              cpu: 50m
              memory: {{ ternary $limit "128Mi" (eq $medium "memory") | quote }}
          securityContext:
            # Only a privileged container's mounts reach the host.
            privileged: true
            runAsUser: 0
            runAsGroup: 0
            readOnlyRootFilesystem: true
          volumeMounts:
            - {name: pods, mountPath: {{ print $kubelet "/pods" | quote }}, mountPropagation: Bidirectional}
            - {name: registry, mountPath: {{ print $kubelet "/plugins_registry" | quote }}}
            - {name: store, mountPath: {{ quote $store }}, mountPropagation: Bidirectional}
      volumes:
        - name: pods
          hostPath: {path: {{ print $kubelet "/pods" | quote }}, type: Directory}
        - name: registry
          hostPath: {path: {{ print $kubelet "/plugins_registry" | quote }}, type: Directory}
        - name: store
          hostPath: {path: {{ quote $store }}, type: DirectoryOrCreate}
{{- else if lookup "apps/v1" "DaemonSet" .Release.Namespace "infinicache-csi" }}
{{- /* An upgrade that omits the value would remove the plug-in, without which these pods cannot be deleted. */}}
{{- $claims := list }}
{{- range (lookup "v1" "PersistentVolume" "" "").items }}
{{- if and .spec.claimRef (eq (dig "spec" "csi" "driver" "" .) "infinicache.io") }}
{{- $claims = append $claims (print .spec.claimRef.namespace "/" .spec.claimRef.name) }}
{{- end }}
{{- end }}
{{- range $pod := (lookup "v1" "Pod" "" "").items }}
{{- range $pod.spec.volumes }}
{{- $claim := print $pod.metadata.namespace "/" (dig "persistentVolumeClaim" "claimName" "" .) }}
{{- if or (eq (dig "csi" "driver" "" .) "infinicache.io") (has $claim $claims) }}
{{- fail (printf "the pod %s/%s has a volume of the CSI plug-in: keep volumes.enabled=true, as --reuse-values does, or delete the pod first" $pod.metadata.namespace $pod.metadata.name) }}
{{- end }}
{{- end }}
{{- end }}
{{- end }}
