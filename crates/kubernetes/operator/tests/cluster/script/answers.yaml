# Written by a test: crates/kubernetes/operator/tests/cluster/truth.rs says how.
- what: an object is made, and gets what its maker has left out
  status: 201
  tells:
    /metadata/generation: 1
    /metadata/managedFields/0/manager: ours
    /metadata/managedFields/0/operation: Update
    /spec/progressDeadlineSeconds: 600
    /spec/replicas: 1
    /spec/template/spec/containers/0/ports/0/protocol: TCP
    /spec/template/spec/containers/0/terminationMessagePath: /dev/termination-log
- what: there is one object of a name
  status: 409
  tells:
    /message: deployments.apps "proxy" already exists
    /reason: AlreadyExists
- what: a dry run makes nothing
  status: 201
  tells:
    /data:
      a: "1"
- what: nor is it there then
  status: 404
  tells:
    /message: configmaps "dry" not found
    /reason: NotFound
- what: a custom object that is not there
  status: 404
  tells:
    /message: caches.infinicache.io "nothing" not found
    /reason: NotFound
- what: a group that is not there
  status: 404
  tells: {}
- what: a map is made
  status: 201
  tells:
    /data:
      a: "1"
      b: "1"
    /metadata/resourceVersion: "{made.version}"
- what: a patch changes what it names, and null removes
  status: 200
  tells:
    /data:
      a: "2"
    /metadata/resourceVersion: "{patched.version}"
    /metadata/uid: "{made.uid}"
- what: a patch that changes nothing makes no new version
  status: 200
  tells:
    /metadata/resourceVersion: "{patched.version}"
- what: a patch of an older version
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on configmaps \"map\": the object has been modified; please apply your changes to the latest version and try again"
    /reason: Conflict
- what: a patch of an object that had the name before
  status: 422
  tells:
    /details/causes/0/field: metadata.uid
    /message: "ConfigMap \"map\" is invalid: metadata.uid: Invalid value: \"11111111-1111-1111-1111-111111111111\": field is immutable"
    /reason: Invalid
- what: a patch of an older version of an object that had the name before
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on configmaps \"map\": the object has been modified; please apply your changes to the latest version and try again"
    /reason: Conflict
- what: a patch of what was seen
  status: 200
  tells:
    /data:
      a: "3"
- what: a patch of nothing
  status: 404
  tells:
    /message: configmaps "nothing" not found
    /reason: NotFound
- what: to apply what is not there makes it
  status: 201
  tells:
    /data:
      a: "1"
      b: "1"
    /metadata/managedFields/0/manager: ours
    /metadata/managedFields/0/operation: Apply
- what: to apply something again makes no new version
  status: 200
  tells:
    /metadata/resourceVersion: "{applied.version}"
- what: a field that another has applied
  status: 409
  tells:
    /message: "Apply failed with 1 conflict: conflict with \"ours\": .data.a"
    /reason: Conflict
- what: the same by force
  status: 200
  tells:
    /data:
      a: "2"
      b: "1"
- what: a field goes when who has it does not say it any more
  status: 200
  tells:
    /data:
      a: "2"
      c: "1"
- what: a field stays that its maker has, though the same one applies without it
  status: 200
  tells:
    /data:
      a: "3"
      c: "1"
- what: to apply something to an object that had the name before
  status: 422
  tells:
    /details/causes/0/field: metadata.uid
    /message: "ConfigMap \"applied\" is invalid: metadata.uid: Invalid value: \"11111111-1111-1111-1111-111111111111\": field is immutable"
    /reason: Invalid
- what: to apply something to an object that is gone
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on configmaps \"gone\": uid mismatch: the provided object specified uid 11111111-1111-1111-1111-111111111111, and no existing object was found"
    /reason: Conflict
- what: a cache without a word more
  status: 201
  tells:
    /metadata/generation: 1
    /spec:
      access:
        authentication: Password
      code:
        data: 10
        parity: 2
      idle: {}
      images: {}
      network:
        policies: Managed
      nodes:
        cpu: 100m
        max: 14
        memory: 1Gi
        min: 0
        surviveOutage: 10m
      proxies:
        cpu: 200m
        memory: 1Gi
        replicas: 2
      service:
        type: ClusterIP
- what: a quantity without quotes
  status: 201
  tells:
    /spec/nodes/cpu: 1
- what: a field that there is not is left out
  status: 201
  tells:
    /spec/nodes:
      cpu: 100m
      max: 14
      memory: 1Gi
      min: 0
      surviveOutage: 10m
- what: too few nodes for a value
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec: Invalid value: \"object\": nodes.max: at least code.data + code.parity, for each chunk of a value is on a node of its own"
    /reason: Invalid
- what: more nodes at least than at most
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.nodes: Invalid value: \"object\": nodes.min: at most nodes.max"
    /reason: Invalid
- what: more nodes than there may be
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.nodes.max: Invalid value: 501: spec.nodes.max in body should be less than or equal to 500"
    /reason: Invalid
- what: nodes that are too small
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.nodes.memory: Invalid value: \"\": nodes.memory: a size such as 512MiB, 1.5Gi or 1G, at least 64Mi"
    /reason: Invalid
- what: a memory that is none
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.nodes.memory: Invalid value: \"\": nodes.memory: a size such as 512MiB, 1.5Gi or 1G, at least 64Mi"
    /reason: Invalid
- what: a duration that is too long
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.nodes.surviveOutage: Invalid value: \"string\": nodes.surviveOutage: a duration such as 90s, 1h30m or 7d, at most 1h"
    /reason: Invalid
- what: a duration that is none
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.idle.hibernateAfter: Invalid value: \"string\": idle.hibernateAfter: a duration such as 90s, 1h30m or 7d, at least 1m"
    /reason: Invalid
- what: a duration that is too short
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.idle.hibernateAfter: Invalid value: \"string\": idle.hibernateAfter: a duration such as 90s, 1h30m or 7d, at least 1m"
    /reason: Invalid
- what: sizes, durations and dates in other spellings
  status: 201
  tells:
    /spec/nodes/memory: 300 mib
    /spec/policies:
    - prefix: a/
      quota: 1gb
      ttl: 7 days
      until: "2027-01-31T14:00:00+02:00"
- what: a quota with an unknown unit
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.policies[0].quota: Invalid value: \"string\": quota: a size such as 512MiB, 1.5Gi or 1G"
    /reason: Invalid
- what: too many chunks
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.code: Invalid value: \"object\": code: at most 255 chunks"
    /reason: Invalid
- what: a password that nobody asks for
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.access: Invalid value: \"object\": access: a password cannot be both given and not asked for"
    /reason: Invalid
- what: a password beside those of users
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.access: Invalid value: \"object\": access: the users have passwords of their own, so none can be given beside them"
    /reason: Invalid
- what: clients that are nobody
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec.access.clients[0]: Invalid value: \"object\": access.clients: each names pods, namespaces or both"
    /reason: Invalid
- what: a hibernating cache without a password
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media2\" is invalid: spec: Invalid value: \"object\": idle.hibernateAfter: requires access.authentication Password, because all pods of the cluster can connect to the doorman"
    /reason: Invalid
- what: a name that begins with a digit
  status: 422
  tells:
    /message: "Cache.infinicache.io \"9lives\" is invalid: <nil>: Invalid value: \"object\": metadata.name: a letter, then a-z, 0-9 and dashes, at most 40, for Services bear it"
    /reason: Invalid
- what: a name with a dot
  status: 422
  tells:
    /message: "Cache.infinicache.io \"a.dot\" is invalid: <nil>: Invalid value: \"object\": metadata.name: a letter, then a-z, 0-9 and dashes, at most 40, for Services bear it"
    /reason: Invalid
- what: a name that is too long
  status: 422
  tells:
    /message: "Cache.infinicache.io \"nnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnnn\" is invalid: <nil>: Invalid value: \"object\": metadata.name: a letter, then a-z, 0-9 and dashes, at most 40, for Services bear it"
    /reason: Invalid
- what: the name of a node
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media-node-3\" is invalid: <nil>: Invalid value: \"object\": metadata.name: must not end as the names of a cache's parts do (-node-N, -peers, -proxy, -pool)"
    /reason: Invalid
- what: a spec that changes is a new generation
  status: 200
  tells:
    /metadata/generation: 2
    /spec/nodes/max: 20
    /status: null
- what: a status that changes is none
  status: 200
  tells:
    /metadata/generation: 2
    /spec/nodes/max: 20
    /status:
      nodes:
        awake: 3
        defined: 0
        draining: 0
        pending: 0
      version: "1"
- what: a label that changes is none
  status: 200
  tells:
    /metadata/generation: 2
    /status:
      nodes:
        awake: 3
        defined: 0
        draining: 0
        pending: 0
      version: "1"
- what: how many nodes there may be, and how many are awake
  status: 200
  tells:
    /kind: Scale
    /spec:
      replicas: 20
    /status:
      replicas: 3
- what: a cache is scaled
  status: 200
  tells:
    /kind: Scale
    /spec:
      replicas: 30
    /status:
      replicas: 3
- what: that is in its spec
  status: 200
  tells:
    /metadata/generation: 3
    /spec/nodes/max: 30
- what: a cache is scaled to too few nodes
  status: 422
  tells:
    /message: "Cache.infinicache.io \"media\" is invalid: spec: Invalid value: \"object\": nodes.max: at least code.data + code.parity, for each chunk of a value is on a node of its own"
    /reason: Invalid
- what: a Deployment is scaled
  status: 200
  tells:
    /kind: Scale
    /spec: {}
- what: a Deployment is scaled that has changed
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on deployments.apps \"proxy\": the object has been modified; please apply your changes to the latest version and try again"
    /reason: Conflict
- what: a list
  status: 200
  tells:
    /items/0/metadata/name: map
    /items/1: null
- what: a list by several labels, one of any value
  status: 200
  tells:
    /items/0/metadata/name: map
    /items/1: null
- what: a list by name
  status: 200
  tells:
    /items/0/metadata/name: map
    /items/1: null
- what: a list without a match
  status: 200
  tells:
    /items: []
- what: an object is made to be watched
  status: 201
  tells: {}
- what: it changes
  status: 200
  tells: {}
- what: it loses its label
  status: 200
  tells: {}
- what: it gets its label back
  status: 200
  tells: {}
- what: it goes
  status: 200
  tells:
    /details/kind: secrets
    /details/name: seen
    /kind: Status
    /status: Success
- what: those who watch a label hear of what leaves it
  status: 200
  tells:
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: MODIFIED
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: DELETED
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: ADDED
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: DELETED
- what: those who watch all hear of everything
  status: 200
  tells:
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: MODIFIED
  - /object/metadata/labels/app: null
    /object/metadata/name: seen
    /type: MODIFIED
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: MODIFIED
  - /object/metadata/labels/app: seen
    /object/metadata/name: seen
    /type: DELETED
- what: a watch from before what is remembered
  status: 200
  tells:
  - /object/code: 410
    /object/reason: Expired
    /type: ERROR
- what: the deletion of an object that had the name before
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on ConfigMap \"map\": the UID in the precondition ({another}) does not match the UID in record ({made.uid}). The object might have been deleted and then recreated"
    /reason: Conflict
- what: the deletion of an older version
  status: 409
  tells:
    /message: "Operation cannot be fulfilled on ConfigMap \"map\": the ResourceVersion in the precondition ({made.version}) does not match the ResourceVersion in record ({another}). The object might have been modified"
    /reason: Conflict
- what: the deletion of what was seen
  status: 200
  tells:
    /kind: Status
    /status: Success
- what: the deletion of nothing
  status: 404
  tells:
    /message: configmaps "map" not found
    /reason: NotFound
- what: something belongs to a cache
  status: 201
  tells: {}
- what: something belongs to it and to a map
  status: 201
  tells: {}
- what: the cache goes
  status: 200
  tells:
    /kind: Status
    /status: Success
- what: its part goes after it
  status: 404
  tells:
    /message: configmaps "part" not found
    /reason: NotFound
- what: what has another owner stays
  status: 200
  tells:
    /metadata/name: shared
- what: an object that somebody has to finish is marked only
  status: 201
  tells: {}
- what: it is deleted
  status: 200
  tells:
    /kind: ConfigMap
    /metadata/finalizers:
    - example.com/a
- what: it is still there
  status: 200
  tells:
    /metadata/finalizers:
    - example.com/a
- what: it is finished
  status: 200
  tells:
    /metadata/name: kept
- what: it is gone
  status: 404
  tells:
    /message: configmaps "kept" not found
    /reason: NotFound
