# Written by a test: crates/kubernetes/operator/tests/install.rs says how.
---
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  labels:
    app.kubernetes.io/component: operator
    app.kubernetes.io/name: infinicache-operator
    app.kubernetes.io/part-of: infinicache
  name: caches.infinicache.io
spec:
  group: infinicache.io
  names:
    categories:
    - infinicache
    kind: Cache
    plural: caches
    shortNames:
    - ic
    singular: cache
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Status
      type: string
    - jsonPath: .status.nodes.awake
      name: Awake
      type: integer
    - jsonPath: .spec.nodes.max
      name: Max
      type: integer
    - jsonPath: .status.used
      name: Used
      type: string
    - jsonPath: .status.objects
      name: Objects
      type: integer
    - jsonPath: .status.lossesSurvivable
      name: Survives
      type: integer
    - jsonPath: .status.conditions[?(@.type=="DataLost")].reason
      name: Lost
      type: string
    - jsonPath: .status.observedAt
      name: Observed
      type: date
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    - jsonPath: .status.nodes.defined
      name: Defined
      priority: 1
      type: integer
    - jsonPath: .status.classes[?(@.name=="disk")].used
      name: Disk
      priority: 1
      type: string
    - jsonPath: .status.parked
      name: Parked
      priority: 1
      type: string
    - jsonPath: .status.version
      name: Version
      priority: 1
      type: string
    - jsonPath: .status.endpoint
      name: Endpoint
      priority: 1
      type: string
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: >-
          A cache for large objects, held in the memory of nodes that exist while they
          hold something.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: >-
              A cache for large objects, held in the memory of nodes that exist while they
              hold something.
            properties:
              access:
                default:
                  authentication: Password
                description: Which clients may connect, and how they prove who they are
                properties:
                  authentication:
                    default: Password
                    description: What clients have to give
                    enum:
                    - Password
                    - None
                    type: string
                  clients:
                    description: >-
                      Pods and address ranges that may connect; pods of the cache's own namespace, if
                      not given
                    items:
                      description: Pods or addresses that may connect, as a NetworkPolicy names them.
                      properties:
                        ipBlock:
                          description: Addresses outside the cluster, such as the clients of a LoadBalancer
                          properties:
                            cidr:
                              description: The range, such as 192.0.2.0/24 or 2001:db8::/32
                              maxLength: 49
                              type: string
                            except:
                              description: Ranges within it that may not connect
                              items:
                                maxLength: 49
                                type: string
                              maxItems: 16
                              type: array
                          required:
                          - cidr
                          type: object
                          x-kubernetes-validations:
                          - message: "access.clients: ipBlock.cidr must be a range such as 192.0.2.0/24 or 2001:db8::/32"
                            rule: isCIDR(self.cidr) && cidr(self.cidr) == cidr(self.cidr).masked()
                          - message: "access.clients: each of ipBlock.except must be a smaller range within ipBlock.cidr"
                            rule: "!has(self.except) || !isCIDR(self.cidr) || self.except.all(it, isCIDR(it) && cidr(it) == cidr(it).masked() && cidr(self.cidr).containsCIDR(it) && cidr(it).prefixLength() > cidr(self.cidr).prefixLength())"
                        namespaceSelector:
                          description: Their namespaces; the cache's own, if not given
                          properties:
                            matchExpressions:
                              description: By these expressions
                              items:
                                description: What has to hold of one label.
                                properties:
                                  key:
                                    description: The label
                                    maxLength: 316
                                    type: string
                                  operator:
                                    description: How it is to be held against the values
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: The values
                                    items:
                                      type: string
                                    maxItems: 64
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              maxItems: 32
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: With these values
                              maxProperties: 32
                              type: object
                          type: object
                        podSelector:
                          description: The pods; all of these namespaces, if not given
                          properties:
                            matchExpressions:
                              description: By these expressions
                              items:
                                description: What has to hold of one label.
                                properties:
                                  key:
                                    description: The label
                                    maxLength: 316
                                    type: string
                                  operator:
                                    description: How it is to be held against the values
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: The values
                                    items:
                                      type: string
                                    maxItems: 64
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              maxItems: 32
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: With these values
                              maxProperties: 32
                              type: object
                          type: object
                      type: object
                      x-kubernetes-validations:
                      - message: "access.clients: each names pods, namespaces or both"
                        rule: has(self.namespaceSelector) || has(self.podSelector) || has(self.ipBlock)
                      - message: "access.clients: an ipBlock must be an entry of its own, without selectors"
                        rule: "!has(self.ipBlock) || !(has(self.namespaceSelector) || has(self.podSelector))"
                    maxItems: 32
                    minItems: 1
                    type: array
                    x-kubernetes-list-type: atomic
                  passwordSecretRef:
                    description: A password of yours; one is generated, if not given
                    properties:
                      key:
                        default: password
                        description: The key in it
                        maxLength: 253
                        type: string
                      name:
                        description: The name of the Secret
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  tls:
                    description: TLS for clients
                    properties:
                      clientCASecretRef:
                        description: >-
                          Who signs the certificates that clients have to show; none is asked for, if not
                          given
                        properties:
                          key:
                            default: ca.crt
                            description: The key in it
                            maxLength: 253
                            type: string
                          name:
                            description: The name of the Secret
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                      secretRef:
                        description: A Secret of type kubernetes.io/tls
                        properties:
                          name:
                            description: The name of the Secret
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - name
                        type: object
                    required:
                    - secretRef
                    type: object
                  usersSecretRef:
                    description: Users with rules of their own, as of Redis's aclfile
                    properties:
                      key:
                        default: users.acl
                        description: The key in it
                        maxLength: 253
                        type: string
                      name:
                        description: The name of the Secret
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                type: object
                x-kubernetes-validations:
                - message: "access: a password cannot be both given and not asked for"
                  rule: self.authentication != 'None' || !has(self.passwordSecretRef)
                - message: "access: the users have passwords of their own, so none can be given beside them"
                  rule: "!has(self.usersSecretRef) || !has(self.passwordSecretRef)"
              classes:
                description: More nodes, to which cold values move
                items:
                  description: More nodes, to which cold values move.
                  properties:
                    disk:
                      description: What a node holds on its host's disk instead of in memory, such as 100Gi
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "disk: a size such as 512MiB, 1.5Gi or 1G"
                        rule: >-
                          self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                          *([kmgtp]i?b?|e[+]?[0-9]+))$')
                    max:
                      description: Most nodes of the class
                      format: int32
                      maximum: 500.0
                      minimum: 1.0
                      type: integer
                    memory:
                      description: In the place of nodes.memory; 1Gi is enough for a disk of 200Gi
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "memory: a size such as 512MiB, 1.5Gi or 1G"
                        rule: >-
                          self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                          *([kmgtp]i?b?|e[+]?[0-9]+))$')
                    name:
                      description: "Their class: disk comes after memory, then the others in the order of their names"
                      maxLength: 10
                      pattern: ^[a-z0-9]+$
                      type: string
                    podTemplate:
                      description: Merged into the template after nodes.podTemplate
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                  required:
                  - max
                  - name
                  type: object
                  x-kubernetes-validations:
                  - message: "classes: spec.nodes is about the class memory"
                    rule: self.name != 'memory'
                  - message: "classes: the class disk needs the size of its disks"
                    rule: self.name != 'disk' || has(self.disk)
                maxItems: 8
                type: array
                x-kubernetes-list-map-keys:
                - name
                x-kubernetes-list-type: map
              code:
                default:
                  data: 10
                  parity: 2
                description: Into how many chunks a large value is cut
                properties:
                  data:
                    default: 10
                    description: Chunks that it takes to read a value
                    format: int32
                    maximum: 255.0
                    minimum: 1.0
                    type: integer
                  parity:
                    default: 2
                    description: "Chunks beside them: how many nodes may be lost at once"
                    format: int32
                    maximum: 255.0
                    minimum: 0.0
                    type: integer
                type: object
                x-kubernetes-validations:
                - message: "code: at most 255 chunks"
                  rule: self.data + self.parity <= 255
              idle:
                default: {}
                description: What becomes of it while it is idle
                properties:
                  hibernateAfter:
                    description: |-
                      Ends the proxies of a cache that has nothing on nodes and got no command for so long: the first
                      command starts them again. Never, if not given
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: "idle.hibernateAfter: a duration such as 90s, 1h30m or 7d, at least 1m"
                      rule: "self.matches('^([0-9]+(ms|s|m|h))+$') ? duration(self) >= duration('1m') : self.matches('(?i)^([0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+ *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')"
                type: object
              images:
                default: {}
                description: Images; those of the version, if not given
                properties:
                  node:
                    description: The nodes'
                    maxLength: 512
                    type: string
                  proxy:
                    description: The proxy's
                    maxLength: 512
                    type: string
                  pullSecrets:
                    description: Secrets that it takes to pull them
                    items:
                      description: A Secret.
                      properties:
                        name:
                          description: The name of the Secret
                          maxLength: 253
                          minLength: 1
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
              network:
                default:
                  policies: Managed
                description: Which pods may talk to each other
                properties:
                  policies:
                    default: Managed
                    description: Whether the operator makes network policies
                    enum:
                    - Managed
                    - None
                    type: string
                type: object
              nodes:
                default:
                  cpu: 100m
                  max: 14
                  memory: 1Gi
                  min: 0
                  surviveOutage: 10m
                description: The nodes, which hold the values
                properties:
                  cpu:
                    default: 100m
                    description: CPU that is requested for a node
                    maxLength: 20
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "nodes.cpu: a quantity of at least 1m"
                      rule: >-
                        isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('1m')) >=
                        0
                  max:
                    default: 14
                    description: Most nodes that the cache may grow to; `kubectl scale` sets this
                    format: int32
                    maximum: 500.0
                    minimum: 1.0
                    type: integer
                  memory:
                    default: 1Gi
                    description: Memory of a node, of which about 85 % holds values
                    maxLength: 20
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "nodes.memory: a size such as 512MiB, 1.5Gi or 1G, at least 64Mi"
                      rule: "isQuantity(string(self)) && !string(self).endsWith('m') ? quantity(string(self)).compareTo(quantity('64Mi')) >= 0 : string(self).matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+) *([kmgtp]i?b?|e[+]?[0-9]+))$')"
                  min:
                    default: 0
                    description: >-
                      Nodes that always have a pod; values are spread over at least so many, up to
                      the full code
                    format: int32
                    maximum: 500.0
                    minimum: 0.0
                    type: integer
                  podTemplate:
                    description: "Merged into the template of the nodes' Knative Services (RFC 7386): null removes a field"
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  surviveOutage:
                    default: 10m
                    description: >-
                      How long nodes that hold something outlive their proxy; empty ones cost a pod
                      for as long
                    maxLength: 20
                    type: string
                    x-kubernetes-validations:
                    - message: "nodes.surviveOutage: a duration such as 90s, 1h30m or 7d, at most 1h"
                      rule: "self.matches('^([0-9]+(ms|s|m|h))+$') ? duration(self) <= duration('1h') : self.matches('(?i)^([0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+ *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')"
                type: object
                x-kubernetes-validations:
                - message: "nodes.min: at most nodes.max"
                  rule: self.min <= self.max
              policies:
                description: Settings by key prefix
                items:
                  description: What becomes of the values of some keys.
                  properties:
                    backupAfter:
                      description: In the place of store.backupAfter
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "backupAfter: a duration such as 90s, 1h30m or 7d, or never"
                        rule: >-
                          self.matches('(?i)^(never|[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+
                          *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')
                    class:
                      description: The class of nodes that values go to first
                      pattern: ^[a-z0-9]{1,10}$
                      type: string
                    code:
                      description: "Their code, such as 4+2, or copies: no less parity and no more chunks than spec.code"
                      pattern: ^(copies|[1-9][0-9]{0,2}\+[0-9]{1,3})$
                      type: string
                    origin:
                      description: "Where a key that misses is fetched, such as s3://BUCKET/{key}: {key} is what follows the prefix"
                      maxLength: 1024
                      pattern: ^(s3|gs|az|https?)://[^\s/@{]+/[^\s?#]*\{key\}[^\s?#]*$
                      type: string
                    parkAfter:
                      description: In the place of store.parkAfter
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "parkAfter: a duration such as 90s, 1h30m or 7d, or never"
                        rule: >-
                          self.matches('(?i)^(never|[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+
                          *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')
                    prefix:
                      description: What the keys begin with; the longest prefix counts
                      maxLength: 256
                      pattern: ^([!$-~][!-~]*)?$
                      type: string
                    quota:
                      description: Bytes of values that all keys with the prefix may have on nodes, such as 10Gi
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "quota: a size such as 512MiB, 1.5Gi or 1G"
                        rule: >-
                          self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                          *([kmgtp]i?b?|e[+]?[0-9]+))$')
                    ttl:
                      description: The time to live of a value that is stored without one
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "ttl: a duration such as 90s, 1h30m or 7d, greater than 0"
                        rule: >-
                          self.matches('(?i)^([0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+
                          *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$') && self.matches('[1-9]')
                    unitMin:
                      description: "A value gets a data chunk for each so many bytes, from 16Ki to 256Ki: more takes less CPU and more memory"
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "unitMin: a size such as 512MiB, 1.5Gi or 1G"
                        rule: >-
                          self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                          *([kmgtp]i?b?|e[+]?[0-9]+))$')
                    until:
                      description: When all values with the prefix are dropped, such as 2027-01-31T12:00:00Z
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "until: a date such as 2027-01-31T12:00:00Z or 2027-01-31T14:00:00+02:00"
                        rule: >-
                          self.matches('(?i)^[0-9]{4}(-[0-9]{2}){2}[t
                          ][0-9]{2}:[0-9]{2}(:[0-9]{2}([.][0-9]+)?)? *(z|utc|[+-][0-9]{2}(:?[0-9]{2})?)$')
                    warm:
                      description: For so many bytes of values nodes are woken ahead, once
                      maxLength: 40
                      type: string
                      x-kubernetes-validations:
                      - message: "warm: a size such as 512MiB, 1.5Gi or 1G"
                        rule: >-
                          self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                          *([kmgtp]i?b?|e[+]?[0-9]+))$')
                  required:
                  - prefix
                  type: object
                maxItems: 64
                type: array
                x-kubernetes-list-map-keys:
                - prefix
                x-kubernetes-list-type: map
              proxies:
                default:
                  cpu: 200m
                  memory: 1Gi
                  replicas: 2
                description: The proxies, which clients connect to
                properties:
                  cpu:
                    default: 200m
                    description: CPU that is requested for a proxy
                    maxLength: 20
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "proxies.cpu: a quantity of at least 1m"
                      rule: >-
                        isQuantity(string(self)) && quantity(string(self)).compareTo(quantity('1m')) >=
                        0
                  memory:
                    default: 1Gi
                    description: Memory of a proxy, of which half is for values that pass through it
                    maxLength: 20
                    x-kubernetes-int-or-string: true
                    x-kubernetes-validations:
                    - message: "proxies.memory: a size such as 512MiB, 1.5Gi or 1G, at least 128Mi"
                      rule: "isQuantity(string(self)) && !string(self).endsWith('m') ? quantity(string(self)).compareTo(quantity('128Mi')) >= 0 : string(self).matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+) *([kmgtp]i?b?|e[+]?[0-9]+))$')"
                  otlpEndpoint:
                    description: |-
                      A collector of OpenTelemetry that takes traces by OTLP over plain HTTP, as a URL. None are sent
                      if it is not given.
                    maxLength: 2048
                    pattern: ^http://[^ ]+$
                    type: string
                  podTemplate:
                    description: "Merged into the pod template of the proxy's Deployment (RFC 7386): null removes a field"
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  replicas:
                    default: 2
                    description: How many there are
                    format: int32
                    maximum: 16.0
                    minimum: 1.0
                    type: integer
                type: object
              service:
                default:
                  type: ClusterIP
                description: The Service that clients connect to
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: What the cluster's load balancers go by
                    maxProperties: 32
                    type: object
                  ipFamilyPolicy:
                    description: >-
                      Whether it has addresses of both families on a dual-stack cluster; SingleStack,
                      if not given
                    enum:
                    - SingleStack
                    - PreferDualStack
                    - RequireDualStack
                    type: string
                  type:
                    default: ClusterIP
                    description: Whether it is for the cluster alone
                    enum:
                    - ClusterIP
                    - LoadBalancer
                    type: string
                type: object
              store:
                description: Where values outlive the nodes
                properties:
                  backupAfter:
                    description: A value of this age is copied to the store; 60s, if not given
                    maxLength: 40
                    type: string
                    x-kubernetes-validations:
                    - message: "store.backupAfter: a duration such as 90s, 1h30m or 7d, or never"
                      rule: >-
                        self.matches('(?i)^(never|[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+
                        *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')
                  capacity:
                    description: Most bytes of values in the store, such as 500Gi; 1Ti, if not given
                    maxLength: 40
                    type: string
                    x-kubernetes-validations:
                    - message: "store.capacity: a size such as 512MiB, 1.5Gi or 1G"
                      rule: >-
                        self.matches('(?i)^([0-9]+ *(b|bytes?)?|([0-9]+[.]?|[0-9]*[.][0-9]+)
                        *([kmgtp]i?b?|e[+]?[0-9]+))$')
                  parkAfter:
                    description: A value that was not read for so long leaves the nodes; never, if not given
                    maxLength: 40
                    type: string
                    x-kubernetes-validations:
                    - message: "store.parkAfter: a duration such as 90s, 1h30m or 7d, or never"
                      rule: >-
                        self.matches('(?i)^(never|[0-9]*[.]?[0-9]+|([0-9]*[.]?[0-9]+
                        *(ms|s|secs?|seconds?|m|mins?|minutes?|h|hrs?|hours?|d|days?|w|weeks?) *)+)$')
                  secretRef:
                    description: A Secret whose keys become variables of the proxies, such as AWS_ACCESS_KEY_ID
                    properties:
                      name:
                        description: The name of the Secret
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - name
                    type: object
                  url:
                    description: "A folder that no other cache uses: s3://BUCKET/FOLDER, gs:// or az://"
                    maxLength: 1024
                    pattern: ^(s3|gs|az)://[^\s@]+$
                    type: string
                required:
                - url
                type: object
              version:
                description: >-
                  Which version of infinicache runs; that of the operator at the cache's
                  creation, if not given
                maxLength: 64
                pattern: ^[0-9A-Za-z._-]+$
                type: string
            type: object
            x-kubernetes-validations:
            - message: "nodes.max: at least code.data + code.parity, for each chunk of a value is on a node of its own"
              rule: self.nodes.max >= self.code.data + self.code.parity
            - message: "idle.hibernateAfter: requires access.authentication Password, because all pods of the cluster can connect to the doorman"
              rule: "!has(self.idle.hibernateAfter) || self.access.authentication == 'Password'"
            - message: "policies: backupAfter and parkAfter take a store"
              rule: >-
                has(self.store) || !has(self.policies) || self.policies.all(it,
                !has(it.backupAfter) && !has(it.parkAfter))
            - message: "classes: max is more than code.parity"
              rule: "!has(self.classes) || self.classes.all(it, it.max > self.code.parity)"
          status:
            description: How a cache is.
            properties:
              binding:
                description: >-
                  The Secret that tells applications how to connect, as of the Service Binding
                  specification
                properties:
                  name:
                    description: The name of the Secret
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              capacity:
                description: What the nodes that are awake can hold
                type: string
              classes:
                description: The nodes of other classes than memory, and what they hold
                items:
                  description: The nodes of a class other than memory.
                  properties:
                    capacity:
                      description: What those that are awake can hold
                      type: string
                    name:
                      default: ""
                      description: The name of the class
                      type: string
                    nodes:
                      default:
                        awake: 0
                        defined: 0
                        draining: 0
                        pending: 0
                      description: Its nodes
                      properties:
                        awake:
                          default: 0
                          description: Nodes that have a ready pod
                          format: int32
                          type: integer
                        defined:
                          default: 0
                          description: Nodes that can be woken
                          format: int32
                          type: integer
                        draining:
                          default: 0
                          description: Nodes that are being emptied, to be deleted
                          format: int32
                          type: integer
                        pending:
                          default: 0
                          description: Nodes that have a pod which is not ready
                          format: int32
                          type: integer
                      type: object
                    used:
                      description: What values and their parity take of that
                      type: string
                  type: object
                type: array
              conditions:
                description: "Ready, and what else there is to say: Reconciling, Stalled, Degraded, DataLost, Full, UpdateAvailable"
                items:
                  properties:
                    lastTransitionTime:
                      format: date-time
                      type: string
                    message:
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      format: int64
                      minimum: 0.0
                      type: integer
                    reason:
                      maxLength: 1024
                      minLength: 1
                      type: string
                    status:
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      maxLength: 316
                      type: string
                  required:
                  - lastTransitionTime
                  - message
                  - reason
                  - status
                  - type
                  type: object
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              degradedObjects:
                description: Values that lack chunks
                format: int64
                type: integer
              endpoint:
                description: Where clients connect
                type: string
              figuresAt:
                description: When the proxy told all this
                format: date-time
                type: string
              hitRatio:
                description: Of reads, how many found a value
                type: string
              losses:
                description: The values that the cache has lost since its creation
                properties:
                  acknowledged:
                    description: The last value of the annotation infinicache.io/losses-seen
                    type: string
                  emptyRestarts:
                    default: 0
                    description: How often a leader could not recover the content, and started empty
                    format: int64
                    type: integer
                  lastEmptyRestartAt:
                    description: When the cache last restarted empty, unless that was acknowledged
                    format: date-time
                    type: string
                  lastLossAt:
                    description: When a value was last lost, unless that was acknowledged
                    format: date-time
                    type: string
                  objects:
                    default: 0
                    description: Values that lost more chunks than their parity
                    format: int64
                    type: integer
                  term:
                    description: What the totals already include of the current leader
                    properties:
                      leader:
                        default: ""
                        description: Its pod and its epoch
                        type: string
                      objects:
                        default: 0
                        description: Lost values
                        format: int64
                        type: integer
                      restartedEmpty:
                        default: false
                        description: Whether it started empty
                        type: boolean
                    type: object
                type: object
              lossesSurvivable:
                description: How many nodes may be lost at once without any value being lost
                format: int32
                type: integer
              nodes:
                description: The nodes of the class memory
                properties:
                  awake:
                    default: 0
                    description: Nodes that have a ready pod
                    format: int32
                    type: integer
                  defined:
                    default: 0
                    description: Nodes that can be woken
                    format: int32
                    type: integer
                  draining:
                    default: 0
                    description: Nodes that are being emptied, to be deleted
                    format: int32
                    type: integer
                  pending:
                    default: 0
                    description: Nodes that have a pod which is not ready
                    format: int32
                    type: integer
                type: object
              objects:
                description: How many values there are
                format: int64
                type: integer
              observedAt:
                description: >-
                  When the operator last confirmed this status; it is stale if that is more than
                  90 s ago
                format: date-time
                type: string
              observedGeneration:
                description: Which generation of the spec this is about
                format: int64
                type: integer
              parked:
                description: The size of those
                type: string
              parkedObjects:
                description: How many of them are only in the backing store
                format: int64
                type: integer
              proxies:
                description: The proxies
                properties:
                  leader:
                    description: The pod of the one that leads
                    type: string
                  ready:
                    default: 0
                    description: Proxies that serve clients
                    format: int32
                    type: integer
                  replicas:
                    default: 0
                    description: Proxies that there are to be
                    format: int32
                    type: integer
                type: object
              used:
                description: What values and their parity take of that
                type: string
              version:
                description: Which version of infinicache runs
                type: string
            type: object
        required:
        - spec
        title: Cache
        type: object
        x-kubernetes-validations:
        - message: "metadata.name: a letter, then a-z, 0-9 and dashes, at most 40, for Services bear it"
          rule: >-
            self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$') &&
            self.metadata.name.size() <= 40
        - message: "metadata.name: must not end as the names of a cache's parts do (-node-N, -peers, -proxy, -pool)"
          rule: "!self.metadata.name.matches('-(node-[0-9]+|peers|proxy|pool)$')"
    served: true
    storage: true
    subresources:
      scale:
        specReplicasPath: .spec.nodes.max
        statusReplicasPath: .status.nodes.awake
      status: {}
