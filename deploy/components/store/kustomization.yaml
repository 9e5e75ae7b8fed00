# Lets proxies reach a store or an origin over plain HTTP, or MinIO. Port 443 is open without it.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
