apiVersion: v2
name: infinicache
description: Kubernetes operator for infinicache, an in-memory cache for large objects
type: application
version: 0.6.0
appVersion: 0.6.0
kubeVersion: ">=1.32.0-0"
