# Admits clients from outside the cluster. Put their addresses into service.yaml and network.yaml.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - service.yaml
  - network.yaml
