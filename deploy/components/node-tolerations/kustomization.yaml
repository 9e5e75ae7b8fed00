# Evicts node pods from a dead host after 10 s instead of 300 s. Knative rejects this unless
# `kubernetes.podspec-tolerations` is `enabled` in its ConfigMap config-features.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
patches:
  - target:
      group: serving.knative.dev
      version: v1
      kind: Service
    patch: |-
      - op: add
        path: /spec/template/spec/tolerations
        value:
          - {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
          - {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 10}
