# The operator, and the definition of what it looks after: `kubectl apply -k deploy/operator`, then a
# Cache (docs/operator.md). crd.yaml and operator.yaml are written by a test of crates/kubernetes/operator.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespace.yaml
  - crd.yaml
  - operator.yaml
