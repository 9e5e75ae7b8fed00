# Lets proxies reach MinIO, or a store or origin over plain HTTP. Port 443 is open by default.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
