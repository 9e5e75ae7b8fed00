# PodMonitors and alerts for the Prometheus Operator, and dashboards for Grafana. Install with:
# kubectl apply -k deploy/monitoring
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: monitoring
# kube-prometheus-stack selects only monitors and rules that have the name of its Helm release in this
# label. Change it if yours has another name: see docs/guide/alerts.md.
labels:
  - pairs: {release: kube-prometheus-stack}
resources:
  - scrape.yaml
  - alerts.yaml
configMapGenerator:
  # Grafana's sidecar loads dashboards from ConfigMaps with this label.
  - name: infinicache-dashboards
    files: [dashboards/cache.json, dashboards/nodes.json]
    options:
      labels: {grafana_dashboard: "1"}
generatorOptions:
  disableNameSuffixHash: true
