apiVersion: apps/v1
kind: Deployment
metadata:
  name: infinicache
  namespace: infinicache
  labels:
    app.kubernetes.io/name: infinicache
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  # One replica is the leader. The others also serve clients, and take over if it fails.
  replicas: 2
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  revisionHistoryLimit: 3
  selector:
    matchLabels:
      app.kubernetes.io/part-of: infinicache
      app.kubernetes.io/component: proxy
  template:
    metadata:
      labels:
        app.kubernetes.io/name: infinicache
        app.kubernetes.io/part-of: infinicache
        app.kubernetes.io/component: proxy
      annotations:
        prometheus.io/scrape: "true"
        prometheus.io/port: "6380"
        prometheus.io/path: /metrics
    spec:
      serviceAccountName: infinicache-proxy
      automountServiceAccountToken: true
      # Otherwise the Service named infinicache would set INFINICACHE_PORT and similar variables.
      enableServiceLinks: false
      # Spread the replicas so that one survives the loss of a host.
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/part-of: infinicache
              app.kubernetes.io/component: proxy
          # Counting the old pods of a rolling update could put all new ones on one host.
          matchLabelKeys: [pod-template-hash]
      # Evict from a dead host after 10 s. The default is 300 s.
      tolerations:
        - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
        - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
      # After the preStop delay, in-flight replies get 20 s to finish.
      terminationGracePeriodSeconds: 50
      securityContext:
        runAsNonRoot: true
        runAsUser: 65532
        runAsGroup: 65532
        fsGroup: 65532
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: proxy
          image: dev.local/infinicache-proxy:0.6.0
          imagePullPolicy: IfNotPresent
          args:
            - --discover=kubernetes
            - --namespace=$(POD_NAMESPACE)
            - --selector=infinicache.io/pool=default
            # This pod's address, then a DNS name as a fallback: a replacement pod has another address.
            # No brackets: they are invalid around IPv4, and optional around IPv6.
            - --advertise=$(POD_IP):6381,infinicache-nodes.$(POD_NAMESPACE).svc:6381
            # Resolves to all proxies, including this one.
            - --peers=infinicache-nodes.$(POD_NAMESPACE).svc:6383
            # A Lease decides the leader while no node is awake.
            - --witness=kubernetes:infinicache
          env:
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            - name: POD_IP
              valueFrom:
                fieldRef:
                  fieldPath: status.podIP
          envFrom:
            - configMapRef:
                name: infinicache
          ports:
            - name: redis
              containerPort: 6379
            - name: admin
              containerPort: 6380
            - name: nodes
              containerPort: 6381
            - name: peers
              containerPort: 6383
          # Connections keep arriving until every host has removed the pod from the Service.
          lifecycle:
            preStop:
              sleep:
                seconds: 5
          startupProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 1
            failureThreshold: 60
          # Readiness is for clients only. Nodes connect earlier, because recovery needs them.
          readinessProbe:
            httpGet:
              path: /readyz
              port: admin
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 2
          livenessProbe:
            httpGet:
              path: /healthz
              port: admin
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            limits:
              memory: 1Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: secret
              mountPath: /etc/infinicache/secret
              readOnly: true
      volumes:
        # Keys: pool-secret, and optionally pool-secret-previous and password.
        - name: secret
          secret:
            secretName: infinicache
            # 0440, in decimal: YAML 1.1 and 1.2 read octals differently.
            defaultMode: 288
