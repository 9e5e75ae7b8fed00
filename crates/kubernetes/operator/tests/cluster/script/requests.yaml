# Requests to an API server. answers.yaml has the recorded response of a real one to each.
#
# ask:    the verb, the path (group, version, collection, name, subresource) and the query
# body:   the request body
# fields: the response fields to compare; for an error, the default is its reason and message
# known:  a name for the response, so that later steps can use {NAME.uid} and {NAME.version}
# until:  repeat the request until it returns this status
# events: the number of watch events to read

# --- Create
- what: create fills in defaults
  ask: create apps/v1/deployments?fieldManager=ours
  body: &proxy
    apiVersion: apps/v1
    kind: Deployment
    metadata: {name: proxy}
    spec:
      selector: {matchLabels: {app: proxy}}
      template:
        metadata: {labels: {app: proxy}}
        spec: {containers: [{name: proxy, image: "proxy:1", ports: [{containerPort: 1}]}]}
  fields:
    - /metadata/generation
    - /metadata/managedFields/0/manager
    - /metadata/managedFields/0/operation
    - /spec/replicas
    - /spec/progressDeadlineSeconds
    - /spec/template/spec/containers/0/terminationMessagePath
    - /spec/template/spec/containers/0/ports/0/protocol
- what: create with a duplicate name
  ask: create apps/v1/deployments
  body: *proxy
- what: create as a dry run
  ask: create v1/configmaps?dryRun=All
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: dry}, data: {a: "1"}}
  fields: [/data]
- what: get after a dry run
  ask: get v1/configmaps/dry
- what: get a missing custom object
  ask: get infinicache.io/v1alpha1/caches/nothing
- what: get from an unknown API group
  ask: list nothing.io/v1/things
  fields: []

# --- Patches and their preconditions
- what: create a ConfigMap
  ask: create v1/configmaps?fieldManager=ours
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: map, labels: {app: a, tier: b}}
    data: {a: "1", b: "1"}
  known: made
  fields: [/data, /metadata/resourceVersion]
- what: patch changes the given fields and null removes a field
  ask: merge v1/configmaps/map?fieldManager=theirs
  body: {data: {a: "2", b: null}}
  known: patched
  fields: [/data, /metadata/uid, /metadata/resourceVersion]
- what: no-op patch keeps the resource version
  ask: merge v1/configmaps/map?fieldManager=theirs
  body: {data: {a: "2"}}
  fields: [/metadata/resourceVersion]
- what: patch with a stale resource version
  ask: merge v1/configmaps/map
  body: {metadata: {resourceVersion: "{made.version}"}, data: {a: "3"}}
- what: patch with a stale UID
  ask: merge v1/configmaps/map
  body: {metadata: {uid: 11111111-1111-1111-1111-111111111111}, data: {a: "3"}}
  fields: [/reason, /message, /details/causes/0/field]
- what: patch with a stale UID and resource version
  ask: merge v1/configmaps/map
  body:
    metadata: {uid: 11111111-1111-1111-1111-111111111111, resourceVersion: "{made.version}"}
    data: {a: "3"}
- what: patch with matching preconditions
  ask: merge v1/configmaps/map
  body: {metadata: {uid: "{made.uid}", resourceVersion: "{patched.version}"}, data: {a: "3"}}
  fields: [/data]
- what: patch a missing object
  ask: merge v1/configmaps/nothing
  body: {data: {a: "3"}}

# --- Server-side apply
- what: apply creates a missing object
  ask: apply v1/configmaps/applied?fieldManager=ours
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "1", b: "1"}}
  known: applied
  fields: [/data, /metadata/managedFields/0/manager, /metadata/managedFields/0/operation]
- what: repeated apply keeps the resource version
  ask: apply v1/configmaps/applied?fieldManager=ours
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "1", b: "1"}}
  fields: [/metadata/resourceVersion]
- what: apply conflicts with another field manager
  ask: apply v1/configmaps/applied?fieldManager=theirs
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "2"}}
- what: forced apply overrides the conflict
  ask: apply v1/configmaps/applied?fieldManager=theirs&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "2"}}
  fields: [/data]
- what: apply removes a field that its manager omits
  ask: apply v1/configmaps/applied?fieldManager=ours&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {c: "1"}}
  fields: [/data]
- what: apply keeps a field that the same manager set by create
  ask: apply v1/configmaps/map?fieldManager=ours&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: map}, data: {c: "1"}}
  fields: [/data]
- what: apply with a stale UID
  ask: apply v1/configmaps/applied?fieldManager=ours&force=true
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: applied, uid: 11111111-1111-1111-1111-111111111111}
    data: {c: "2"}
  fields: [/reason, /message, /details/causes/0/field]
- what: apply with the UID of a deleted object
  ask: apply v1/configmaps/gone?fieldManager=ours&force=true
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: gone, uid: 11111111-1111-1111-1111-111111111111}
    data: {c: "2"}

# --- Defaulting and validation of caches
- what: cache with an empty spec
  ask: create infinicache.io/v1alpha1/caches
  body: {apiVersion: infinicache.io/v1alpha1, kind: Cache, metadata: {name: media}, spec: {}}
  known: cache
  fields: [/spec, /metadata/generation]
- what: unquoted quantity
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec: {nodes: {cpu: 1}}
  fields: [/spec/nodes/cpu]
- what: unknown field is pruned
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec: {nodes: {most: 20}}
  fields: [/spec/nodes]
- what: too few nodes for the code
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {max: 3}}
- what: min nodes above max nodes
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {min: 20}}
- what: write-back on spare memory
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {preemptible: true}, buckets: [{name: ckpt, origin: "s3://ckpt", writeBack: {}}]}
- what: a bucket that never evicts on spare memory
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {preemptible: true}, buckets: [{name: jobs, quota: 1Gi, evict: never}]}
- what: a policy that never evicts on spare memory
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {preemptible: true}, policies: [{prefix: jobs/, quota: 1Gi, evict: never}]}
- what: a bucket that evicts on spare memory
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {preemptible: true}, buckets: [{name: jobs, evict: auto}]}
  fields: [/spec/nodes/preemptible]
- what: max nodes above the limit
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {max: 501}}
- what: node memory too small
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {memory: 1Mi}}
- what: invalid memory size
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {memory: much}}
- what: duration too long
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {surviveOutage: 2h}}
- what: invalid duration
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: soon}}
- what: duration too short
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: 1s}}
- what: alternative formats of sizes, durations and dates
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec:
      nodes: {memory: 300 mib, surviveOutage: 0.5h}
      proxies: {memory: 1000000000}
      idle: {hibernateAfter: 1d}
      classes: [{name: disk, max: 3, disk: 1.5Gi, memory: 1G}]
      store: {url: "s3://b", backupAfter: 1h30m, parkAfter: Never, capacity: "1e12"}
      policies: [{prefix: a/, ttl: 7 days, quota: 1gb, until: "2027-01-31T14:00:00+02:00"}]
  fields: [/spec/nodes/memory, /spec/policies]
- what: origins with a query and with settings
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec:
      policies:
        - prefix: a/
          origin: "https://hub.example/{key}?v=1"
          originTokenSecretRef: {name: hub, key: .token}
          originRedirectHosts: ["*.cdn.example", "[::1]:8"]
          originProxy: "http://proxy:3128"
          originTimeout: 30s
        - {prefix: b/, origin: "http://hub.example?name={key}", staleIfError: 1d}
        - {prefix: c/, origin: "s3://b/{key}", originEndpoint: "http://minio:9000", originAnonymous: true}
  fields: [/spec/policies]
- what: quota with an unknown unit
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {policies: [{prefix: a/, quota: 1 gig}]}
- what: too many chunks
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {code: {data: 200, parity: 100}, nodes: {max: 300}}
- what: password with authentication disabled
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {authentication: None, passwordSecretRef: {name: a}}}
- what: password together with users
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {usersSecretRef: {name: a}, passwordSecretRef: {name: a}}}
- what: empty client selector
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {clients: [{}]}}
- what: hibernating cache without a password
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: 1h}, access: {authentication: None}}
- what: name starts with a digit
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: 9lives}
    spec: {}
- what: name contains a dot
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: a.dot}
    spec: {}
- what: name too long
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn}
    spec: {}
- what: name collides with a node name
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media-node-3}
    spec: {}

# --- Subresources
- what: spec change increments the generation
  ask: merge infinicache.io/v1alpha1/caches/media
  body: {spec: {nodes: {max: 20}}, status: {version: "1"}}
  fields: [/metadata/generation, /spec/nodes/max, /status]
- what: status change keeps the generation
  ask: merge infinicache.io/v1alpha1/caches/media/status
  body: {spec: {nodes: {max: 40}}, status: {version: "1", nodes: {awake: 3}}}
  fields: [/metadata/generation, /spec/nodes/max, /status]
- what: label change keeps the generation
  ask: merge infinicache.io/v1alpha1/caches/media
  body: {metadata: {labels: {a: b}}}
  fields: [/metadata/generation, /status]
- what: get the scale of a cache
  ask: get infinicache.io/v1alpha1/caches/media/scale
  fields: [/kind, /spec, /status]
- what: scale a cache
  ask: merge infinicache.io/v1alpha1/caches/media/scale
  body: {spec: {replicas: 30}}
  fields: [/kind, /spec, /status]
- what: scaling updates the spec
  ask: get infinicache.io/v1alpha1/caches/media
  fields: [/metadata/generation, /spec/nodes/max]
- what: scale a cache to too few nodes
  ask: merge infinicache.io/v1alpha1/caches/media/scale
  body: {spec: {replicas: 3}}
- what: scale a Deployment
  ask: merge apps/v1/deployments/proxy/scale
  body: {spec: {replicas: 0}}
  fields: [/kind, /spec]
- what: scale a Deployment with a stale resource version
  ask: merge apps/v1/deployments/proxy/scale
  body: {metadata: {resourceVersion: "1"}, spec: {replicas: 2}}

# --- Lists and watches
- what: list
  ask: list v1/configmaps?labelSelector=app=a
  fields: [/items/0/metadata/name, /items/1]
- what: list with several label selectors, one for existence
  ask: list v1/configmaps?labelSelector=app,tier=b
  fields: [/items/0/metadata/name, /items/1]
- what: list by name
  ask: list v1/configmaps?fieldSelector=metadata.name=map
  fields: [/items/0/metadata/name, /items/1]
- what: list without a match
  ask: list v1/configmaps?labelSelector=app=c
  fields: [/items]
- what: create an object to watch
  ask: create v1/secrets
  body: {apiVersion: v1, kind: Secret, metadata: {name: seen, labels: {app: seen}}}
  known: seen
  fields: []
- what: modify the watched object
  ask: merge v1/secrets/seen
  body: {metadata: {annotations: {a: b}}}
  fields: []
- what: remove its label
  ask: merge v1/secrets/seen
  body: {metadata: {labels: {app: null}}}
  fields: []
- what: restore its label
  ask: merge v1/secrets/seen
  body: {metadata: {labels: {app: seen}}}
  fields: []
- what: delete the watched object
  ask: delete v1/secrets/seen
  fields: [/kind, /status, /details/name, /details/kind]
- what: watch by label reports objects that stop matching
  ask: watch v1/secrets?labelSelector=app=seen&resourceVersion={seen.version}
  events: 4
  fields: [/type, /object/metadata/name, /object/metadata/labels/app]
- what: watch without a selector reports every change
  ask: watch v1/secrets?resourceVersion={seen.version}
  events: 4
  fields: [/type, /object/metadata/name, /object/metadata/labels/app]
- what: watch from an expired resource version
  ask: watch infinicache.io/v1alpha1/caches?resourceVersion=1
  events: 1
  fields: [/type, /object/code, /object/reason]

# --- Deletion
- what: delete with a stale UID
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: 11111111-1111-1111-1111-111111111111}}
- what: delete with a stale resource version
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: "{made.uid}", resourceVersion: "{made.version}"}}
- what: delete with matching preconditions
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: "{made.uid}"}}
  fields: [/kind, /status]
- what: delete a missing object
  ask: delete v1/configmaps/map
- what: create an object owned by a cache
  ask: create v1/configmaps
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: part
      ownerReferences: [{apiVersion: infinicache.io/v1alpha1, kind: Cache, name: media, uid: "{cache.uid}"}]
  fields: []
- what: create an object owned by the cache and a ConfigMap
  ask: create v1/configmaps
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: shared
      ownerReferences:
        - {apiVersion: infinicache.io/v1alpha1, kind: Cache, name: media, uid: "{cache.uid}"}
        - {apiVersion: v1, kind: ConfigMap, name: applied, uid: "{applied.uid}"}
  fields: []
- what: delete the cache
  ask: delete infinicache.io/v1alpha1/caches/media
  fields: [/kind, /status]
- what: its dependent is garbage collected
  ask: get v1/configmaps/part
  until: 404
- what: dependent with another owner remains
  ask: get v1/configmaps/shared
  fields: [/metadata/name]
- what: create an object with a finalizer
  ask: create v1/configmaps
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: kept, finalizers: [example.com/a]}}
  fields: []
- what: delete an object with a finalizer
  ask: delete v1/configmaps/kept
  fields: [/kind, /metadata/finalizers]
- what: object remains until it is finalized
  ask: get v1/configmaps/kept
  fields: [/metadata/finalizers]
- what: remove the finalizer
  ask: merge v1/configmaps/kept
  body: {metadata: {finalizers: null}}
  fields: [/metadata/name]
- what: object is deleted after finalization
  ask: get v1/configmaps/kept
