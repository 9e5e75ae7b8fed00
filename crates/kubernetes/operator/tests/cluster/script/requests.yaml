# Requests to an API server. answers.yaml has the recorded response of a real one to each.
#
# ask:    the verb, the path (group, version, collection, name, subresource) and the query
# body:   the request body
# tells:  the response fields to compare; for an error, the default is its reason and message
# known:  a name for the response, so that later steps can use {NAME.uid} and {NAME.version}
# until:  repeat the request until it returns this status
# events: the number of watch events to read

# --- Create
- what: an object is made, and gets what its maker has left out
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
  tells:
    - /metadata/generation
    - /metadata/managedFields/0/manager
    - /metadata/managedFields/0/operation
    - /spec/replicas
    - /spec/progressDeadlineSeconds
    - /spec/template/spec/containers/0/terminationMessagePath
    - /spec/template/spec/containers/0/ports/0/protocol
- what: there is one object of a name
  ask: create apps/v1/deployments
  body: *proxy
- what: a dry run makes nothing
  ask: create v1/configmaps?dryRun=All
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: dry}, data: {a: "1"}}
  tells: [/data]
- what: nor is it there then
  ask: get v1/configmaps/dry
- what: a custom object that is not there
  ask: get infinicache.io/v1alpha1/caches/nothing
- what: a group that is not there
  ask: list nothing.io/v1/things
  tells: []

# --- Patches and their preconditions
- what: a map is made
  ask: create v1/configmaps?fieldManager=ours
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: map, labels: {app: a, tier: b}}
    data: {a: "1", b: "1"}
  known: made
  tells: [/data, /metadata/resourceVersion]
- what: a patch changes what it names, and null removes
  ask: merge v1/configmaps/map?fieldManager=theirs
  body: {data: {a: "2", b: null}}
  known: patched
  tells: [/data, /metadata/uid, /metadata/resourceVersion]
- what: a patch that changes nothing makes no new version
  ask: merge v1/configmaps/map?fieldManager=theirs
  body: {data: {a: "2"}}
  tells: [/metadata/resourceVersion]
- what: a patch of an older version
  ask: merge v1/configmaps/map
  body: {metadata: {resourceVersion: "{made.version}"}, data: {a: "3"}}
- what: a patch of an object that had the name before
  ask: merge v1/configmaps/map
  body: {metadata: {uid: 11111111-1111-1111-1111-111111111111}, data: {a: "3"}}
  tells: [/reason, /message, /details/causes/0/field]
- what: a patch of an older version of an object that had the name before
  ask: merge v1/configmaps/map
  body:
    metadata: {uid: 11111111-1111-1111-1111-111111111111, resourceVersion: "{made.version}"}
    data: {a: "3"}
- what: a patch of what was seen
  ask: merge v1/configmaps/map
  body: {metadata: {uid: "{made.uid}", resourceVersion: "{patched.version}"}, data: {a: "3"}}
  tells: [/data]
- what: a patch of nothing
  ask: merge v1/configmaps/nothing
  body: {data: {a: "3"}}

# --- Server-side apply
- what: to apply what is not there makes it
  ask: apply v1/configmaps/applied?fieldManager=ours
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "1", b: "1"}}
  known: applied
  tells: [/data, /metadata/managedFields/0/manager, /metadata/managedFields/0/operation]
- what: to apply something again makes no new version
  ask: apply v1/configmaps/applied?fieldManager=ours
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "1", b: "1"}}
  tells: [/metadata/resourceVersion]
- what: a field that another has applied
  ask: apply v1/configmaps/applied?fieldManager=theirs
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "2"}}
- what: the same by force
  ask: apply v1/configmaps/applied?fieldManager=theirs&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {a: "2"}}
  tells: [/data]
- what: a field goes when who has it does not say it any more
  ask: apply v1/configmaps/applied?fieldManager=ours&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: applied}, data: {c: "1"}}
  tells: [/data]
- what: a field stays that its maker has, though the same one applies without it
  ask: apply v1/configmaps/map?fieldManager=ours&force=true
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: map}, data: {c: "1"}}
  tells: [/data]
- what: to apply something to an object that had the name before
  ask: apply v1/configmaps/applied?fieldManager=ours&force=true
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: applied, uid: 11111111-1111-1111-1111-111111111111}
    data: {c: "2"}
  tells: [/reason, /message, /details/causes/0/field]
- what: to apply something to an object that is gone
  ask: apply v1/configmaps/gone?fieldManager=ours&force=true
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata: {name: gone, uid: 11111111-1111-1111-1111-111111111111}
    data: {c: "2"}

# --- Defaulting and validation of caches
- what: a cache without a word more
  ask: create infinicache.io/v1alpha1/caches
  body: {apiVersion: infinicache.io/v1alpha1, kind: Cache, metadata: {name: media}, spec: {}}
  known: cache
  tells: [/spec, /metadata/generation]
- what: a quantity without quotes
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec: {nodes: {cpu: 1}}
  tells: [/spec/nodes/cpu]
- what: a field that there is not is left out
  ask: create infinicache.io/v1alpha1/caches?dryRun=All
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: dry}
    spec: {nodes: {most: 20}}
  tells: [/spec/nodes]
- what: too few nodes for a value
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {max: 3}}
- what: more nodes at least than at most
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {min: 20}}
- what: more nodes than there may be
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {max: 501}}
- what: nodes that are too small
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {memory: 1Mi}}
- what: a memory that is none
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {memory: much}}
- what: a duration that is too long
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {nodes: {surviveOutage: 2h}}
- what: a duration that is none
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: soon}}
- what: a duration that is too short
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: 1s}}
- what: sizes, durations and dates in other spellings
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
  tells: [/spec/nodes/memory, /spec/policies]
- what: a quota with an unknown unit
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
- what: a password that nobody asks for
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {authentication: None, passwordSecretRef: {name: a}}}
- what: a password beside those of users
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {usersSecretRef: {name: a}, passwordSecretRef: {name: a}}}
- what: clients that are nobody
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {access: {clients: [{}]}}
- what: a hibernating cache without a password
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media2}
    spec: {idle: {hibernateAfter: 1h}, access: {authentication: None}}
- what: a name that begins with a digit
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: 9lives}
    spec: {}
- what: a name with a dot
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: a.dot}
    spec: {}
- what: a name that is too long
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn}
    spec: {}
- what: the name of a node
  ask: create infinicache.io/v1alpha1/caches
  body:
    apiVersion: infinicache.io/v1alpha1
    kind: Cache
    metadata: {name: media-node-3}
    spec: {}

# --- Subresources
- what: a spec that changes is a new generation
  ask: merge infinicache.io/v1alpha1/caches/media
  body: {spec: {nodes: {max: 20}}, status: {version: "1"}}
  tells: [/metadata/generation, /spec/nodes/max, /status]
- what: a status that changes is none
  ask: merge infinicache.io/v1alpha1/caches/media/status
  body: {spec: {nodes: {max: 40}}, status: {version: "1", nodes: {awake: 3}}}
  tells: [/metadata/generation, /spec/nodes/max, /status]
- what: a label that changes is none
  ask: merge infinicache.io/v1alpha1/caches/media
  body: {metadata: {labels: {a: b}}}
  tells: [/metadata/generation, /status]
- what: how many nodes there may be, and how many are awake
  ask: get infinicache.io/v1alpha1/caches/media/scale
  tells: [/kind, /spec, /status]
- what: a cache is scaled
  ask: merge infinicache.io/v1alpha1/caches/media/scale
  body: {spec: {replicas: 30}}
  tells: [/kind, /spec, /status]
- what: that is in its spec
  ask: get infinicache.io/v1alpha1/caches/media
  tells: [/metadata/generation, /spec/nodes/max]
- what: a cache is scaled to too few nodes
  ask: merge infinicache.io/v1alpha1/caches/media/scale
  body: {spec: {replicas: 3}}
- what: a Deployment is scaled
  ask: merge apps/v1/deployments/proxy/scale
  body: {spec: {replicas: 0}}
  tells: [/kind, /spec]
- what: a Deployment is scaled that has changed
  ask: merge apps/v1/deployments/proxy/scale
  body: {metadata: {resourceVersion: "1"}, spec: {replicas: 2}}

# --- Lists and watches
- what: a list
  ask: list v1/configmaps?labelSelector=app=a
  tells: [/items/0/metadata/name, /items/1]
- what: a list by several labels, one of any value
  ask: list v1/configmaps?labelSelector=app,tier=b
  tells: [/items/0/metadata/name, /items/1]
- what: a list by name
  ask: list v1/configmaps?fieldSelector=metadata.name=map
  tells: [/items/0/metadata/name, /items/1]
- what: a list without a match
  ask: list v1/configmaps?labelSelector=app=c
  tells: [/items]
- what: an object is made to be watched
  ask: create v1/secrets
  body: {apiVersion: v1, kind: Secret, metadata: {name: seen, labels: {app: seen}}}
  known: seen
  tells: []
- what: it changes
  ask: merge v1/secrets/seen
  body: {metadata: {annotations: {a: b}}}
  tells: []
- what: it loses its label
  ask: merge v1/secrets/seen
  body: {metadata: {labels: {app: null}}}
  tells: []
- what: it gets its label back
  ask: merge v1/secrets/seen
  body: {metadata: {labels: {app: seen}}}
  tells: []
- what: it goes
  ask: delete v1/secrets/seen
  tells: [/kind, /status, /details/name, /details/kind]
- what: those who watch a label hear of what leaves it
  ask: watch v1/secrets?labelSelector=app=seen&resourceVersion={seen.version}
  events: 4
  tells: [/type, /object/metadata/name, /object/metadata/labels/app]
- what: those who watch all hear of everything
  ask: watch v1/secrets?resourceVersion={seen.version}
  events: 4
  tells: [/type, /object/metadata/name, /object/metadata/labels/app]
- what: a watch from before what is remembered
  ask: watch infinicache.io/v1alpha1/caches?resourceVersion=1
  events: 1
  tells: [/type, /object/code, /object/reason]

# --- Deletion
- what: the deletion of an object that had the name before
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: 11111111-1111-1111-1111-111111111111}}
- what: the deletion of an older version
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: "{made.uid}", resourceVersion: "{made.version}"}}
- what: the deletion of what was seen
  ask: delete v1/configmaps/map
  body: {preconditions: {uid: "{made.uid}"}}
  tells: [/kind, /status]
- what: the deletion of nothing
  ask: delete v1/configmaps/map
- what: something belongs to a cache
  ask: create v1/configmaps
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: part
      ownerReferences: [{apiVersion: infinicache.io/v1alpha1, kind: Cache, name: media, uid: "{cache.uid}"}]
  tells: []
- what: something belongs to it and to a map
  ask: create v1/configmaps
  body:
    apiVersion: v1
    kind: ConfigMap
    metadata:
      name: shared
      ownerReferences:
        - {apiVersion: infinicache.io/v1alpha1, kind: Cache, name: media, uid: "{cache.uid}"}
        - {apiVersion: v1, kind: ConfigMap, name: applied, uid: "{applied.uid}"}
  tells: []
- what: the cache goes
  ask: delete infinicache.io/v1alpha1/caches/media
  tells: [/kind, /status]
- what: its part goes after it
  ask: get v1/configmaps/part
  until: 404
- what: what has another owner stays
  ask: get v1/configmaps/shared
  tells: [/metadata/name]
- what: an object that somebody has to finish is marked only
  ask: create v1/configmaps
  body: {apiVersion: v1, kind: ConfigMap, metadata: {name: kept, finalizers: [example.com/a]}}
  tells: []
- what: it is deleted
  ask: delete v1/configmaps/kept
  tells: [/kind, /metadata/finalizers]
- what: it is still there
  ask: get v1/configmaps/kept
  tells: [/metadata/finalizers]
- what: it is finished
  ask: merge v1/configmaps/kept
  body: {metadata: {finalizers: null}}
  tells: [/metadata/name]
- what: it is gone
  ask: get v1/configmaps/kept
