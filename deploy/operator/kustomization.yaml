# The operator and its CRD. Run `kubectl apply -k deploy/operator`, then create a Cache
# (docs/guide/operator.md). A test in crates/kubernetes/operator generates crd.yaml and operator.yaml.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - namespace.yaml
  - crd.yaml
  - operator.yaml
