# A cache that mirrors Hugging Face, and two pods that get a model from it as a read-only directory.
apiVersion: infinicache.io/v1alpha1
kind: Cache
metadata:
  name: models
spec:
  capacity: 2Gi
  # Plain pods work on any cluster. The default runtime requires Knative.
  nodes: {runtime: Pods}
  mirrors: [{type: HuggingFace}]
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: reader
spec:
  replicas: 2
  selector:
    matchLabels: {app: reader}
  template:
    metadata:
      labels: {app: reader}
    spec:
      containers:
        # Put your own image here. It needs nothing from infinicache.
        - name: reader
          image: busybox:1.37
          command: [sleep, infinity]
          volumeMounts: [{name: model, mountPath: /model}]
          # The volume needs no privileges, and any user can read it.
          securityContext:
            runAsNonRoot: true
            runAsUser: 65532
            allowPrivilegeEscalation: false
            capabilities: {drop: [ALL]}
            seccompProfile: {type: RuntimeDefault}
      # `sleep` ignores SIGTERM as a container's first process.
      terminationGracePeriodSeconds: 1
      volumes:
        - name: model
          csi:
            driver: infinicache.io
            readOnly: true
            volumeAttributes:
              source: hf://timm/resnet18.a1_in1k
              # The repository has its weights in two formats, and one is enough.
              include: "*.json,*.safetensors"
            # The operator creates this Secret, with the address of the Cache `models`.
            nodePublishSecretRef: {name: models-library-env}
