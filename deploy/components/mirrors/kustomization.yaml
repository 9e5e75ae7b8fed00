# Serves mirrors on port 9001 of the Service `infinicache`. That port has no password.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
patches:
  - path: configuration.yaml
  - path: ports.yaml
