# 14 nodes, each of which holds up to 868MiB. Written by `infinicache manifests`.
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-0
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-1
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-2
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-3
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-4
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-5
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-6
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-7
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-8
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-9
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-10
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-11
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-12
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
---
apiVersion: serving.knative.dev/v1
kind: Service
metadata:
  name: infinicache-node-13
  namespace: infinicache
  labels:
    app.kubernetes.io/component: node
    app.kubernetes.io/name: infinicache-node
    app.kubernetes.io/part-of: infinicache
    infinicache.io/pool: default
    networking.knative.dev/visibility: cluster-local
spec:
  template:
    metadata:
      labels:
        app.kubernetes.io/component: node
        app.kubernetes.io/name: infinicache-node
        app.kubernetes.io/part-of: infinicache
        infinicache.io/pool: default
      annotations:
        autoscaling.knative.dev/max-scale: "1"
        autoscaling.knative.dev/min-scale: "0"
        autoscaling.knative.dev/scale-to-zero-pod-retention-period: 600s
        autoscaling.knative.dev/target-burst-capacity: "200"
        autoscaling.knative.dev/window: 60s
        queue.sidecar.serving.knative.dev/cpu-resource-request: 25m
        queue.sidecar.serving.knative.dev/memory-resource-request: 32Mi
    spec:
      containerConcurrency: 0
      timeoutSeconds: 600
      enableServiceLinks: false
      automountServiceAccountToken: false
      containers:
      - image: dev.local/infinicache-node:0.2.0
        imagePullPolicy: IfNotPresent
        ports:
        - containerPort: 8080
        env:
        - name: INFINICACHE_LISTEN_ADDRESS
          value: "::"
        - name: INFINICACHE_DIRECT_PORT
          value: "6382"
        - name: INFINICACHE_DRAIN
          value: 560s
        - name: INFINICACHE_SECRET_FILE
          value: /etc/infinicache/secret/pool-secret
        - name: INFINICACHE_LOG
          value: info
        - name: INFINICACHE_LOG_FORMAT
          value: json
        readinessProbe:
          httpGet:
            path: /readyz
        resources:
          requests:
            cpu: 100m
            memory: 1Gi
          limits:
            memory: 1Gi
        securityContext:
          runAsNonRoot: true
          runAsUser: 65532
          runAsGroup: 65532
          allowPrivilegeEscalation: false
          readOnlyRootFilesystem: true
          capabilities:
            drop:
            - ALL
          seccompProfile:
            type: RuntimeDefault
        volumeMounts:
        - name: secret
          mountPath: /etc/infinicache/secret
          readOnly: true
      volumes:
      - name: secret
        projected:
          sources:
          - secret:
              name: infinicache
              items:
              - key: pool-secret
                path: pool-secret
              optional: false
          - secret:
              name: infinicache
              items:
              - key: pool-secret-previous
                path: pool-secret-previous
              optional: true
