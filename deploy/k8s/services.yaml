# The Service for clients. It routes only to ready proxies.
apiVersion: v1
kind: Service
metadata:
  name: infinicache
  namespace: infinicache
  labels:
    app.kubernetes.io/name: infinicache
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  type: ClusterIP
  selector:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
  ports:
    - name: redis
      port: 6379
      targetPort: redis
    - name: admin
      port: 6380
      targetPort: admin
---
# Nodes connect to this Service, and proxies discover each other through it. It must list unready
# pods: no proxy is ready until there is a leader, so restarting all proxies would deadlock.
apiVersion: v1
kind: Service
metadata:
  name: infinicache-nodes
  namespace: infinicache
  labels:
    app.kubernetes.io/name: infinicache
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
spec:
  type: ClusterIP
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/part-of: infinicache
    app.kubernetes.io/component: proxy
  ports:
    - name: nodes
      port: 6381
      targetPort: nodes
    - name: peers
      port: 6383
      targetPort: peers
