# Creates and inspects Caches. Each is named media, and the functions act on the one in the
# namespace $organisation.

# cache_status PATH: prints a field of the Cache's status.
cache_status() { k -n "$organisation" get cache media -o jsonpath="{.status.$1}"; }
status_is() { [ "$(cache_status "$1")" = "$2" ]; }
ready_reason() { cache_status 'conditions[?(@.type=="Ready")].reason'; }
ready_reason_is() { [ "$(ready_reason)" = "$1" ]; }
status_at_least() {
    local value
    value=$(cache_status "$1") && [ "${value:--1}" -ge "$2" ]
}
# condition TYPE FIELD: prints a field of a condition.
condition() { cache_status "conditions[?(@.type==\"$1\")].$2"; }
condition_is() { [ "$(condition "$1" "$2")" = "$3" ]; }

in_namespace() { k -n "$organisation" "$@"; }

# The namespaces that the current step has created.
namespaces=()

use_namespace() { organisation=$ns-$1; }
new_namespace() {
    use_namespace "$1"
    k create namespace "$organisation"
    namespaces+=("$organisation")
    upload_programs
}
remove_namespaces() {
    for organisation in "${namespaces[@]}"; do
        # The Cache goes first, or its nodes wait for minutes to hand over their chunks.
        in_namespace delete cache media --ignore-not-found --timeout=300s --request-timeout=0
        k delete namespace "$organisation" --wait=false
    done
    namespaces=()
}

# create_cache [SPEC]: creates a small Cache with the bucket `data`. SPEC is YAML that is merged
# into its spec.
create_cache() {
    k patch --local -f - --type merge -p "spec: {${1:-}}" -o yaml <<YAML | in_namespace create -f -
apiVersion: infinicache.io/v1alpha1
kind: Cache
metadata: {name: media}
spec:
  nodes: {runtime: $runtime, memory: 128Mi, cpu: 10m}
  proxies: {cpu: 10m, memory: 512Mi}
  buckets: [{name: data}]
YAML
}
small_fronts='fronts: {cpu: 10m, memory: 512Mi}'
change_cache() { in_namespace patch cache media --type merge -p "spec: {$1}"; }

await_cache() {
    until_true 300 "$organisation serves" ready_reason_is Serving
    until_true 180 "two proxies are ready" status_is proxies.ready 2
}
# await_fronts COUNT: waits until the Service leads to that many fronts.
await_fronts() { until_true 300 "the Service leads to $1 fronts" fronts_serve "$1"; }
fronts_serve() {
    status_is fronts.desired "$1" && status_is fronts.ready "$1" && [ "$(endpoints)" = "$(pods_of front)" ]
}
endpoints() {
    in_namespace get endpointslices -l kubernetes.io/service-name=media \
        -o go-template='{{range .items}}{{range .endpoints}}{{if .conditions.ready}}{{.targetRef.name}}{{"\n"}}{{end}}{{end}}{{end}}' |
        sort -u
}

# pods_of COMPONENTS [JSONPATH [ARGUMENTS...]]: prints a sorted line for each pod, by default its
# name. Terminating pods are included.
pods_of() {
    local line=${2:-'{.metadata.name}'}
    in_namespace get pods -l "infinicache.io/cache=media,app.kubernetes.io/component in ($1)" "${@:3}" \
        -o jsonpath="{range .items[*]}$line{'\n'}{end}" | sort
}
hosts_of() { pods_of "$1" '{.spec.nodeName}'; }
front_on() { pods_of front '' --field-selector "spec.nodeName=$1"; }
has_no_pods() {
    local names
    names=$(pods_of "$1") && [ -z "$names" ]
}
# are_gone PODS...
are_gone() {
    local names
    names=$(in_namespace get pods "$@" --ignore-not-found -o name) && [ -z "$names" ]
}

# metric POD SERIES: prints the value of infinicache_SERIES, or fails if there is none.
metric() {
    metrics_of "$organisation" "pod/$1" |
        awk -v series="infinicache_$2" '$1 == series {print $2; found = 1} END {exit !found}'
}
leader_metric() { metric "$(cache_status proxies.leader)" "proxy_$1"; }
# The status can lag, so the pod that it names must agree.
has_leader() { [ "$(leader_metric leader 2>/dev/null)" = 1 ]; }
is_repaired() { [ "$(leader_metric objects_degraded)" = 0 ]; }

describe_cache() {
    in_namespace describe caches || true
    in_namespace get pods -o wide || true
    in_namespace logs -l 'app.kubernetes.io/component in (proxy,front)' --prefix --tail=30 || true
}
