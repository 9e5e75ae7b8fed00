# Serves S3 on port 9000 of the Service `infinicache`. Add the key `s3-keys` to the Secret first.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - network.yaml
patches:
  - path: configuration.yaml
  - path: ports.yaml
