# Exposes the cache to clients outside the cluster. Set their CIDRs in service.yaml and network.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service.yaml
  - network.yaml
