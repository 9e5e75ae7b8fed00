# Runs the programs of pods/ in the namespace $organisation: clients, loads and upstreams.

mib=$((1 << 20))
# The first process of a container ignores SIGTERM unless it has a handler.
idle_program='import signal, sys; signal.signal(signal.SIGTERM, lambda *_: sys.exit()); signal.pause()'

upload_programs() {
    in_namespace create configmap programs --from-file="$directory/pods" >/dev/null
    in_namespace create configmap mirrors --from-file="$here/tests/clients/mirrors/"{hub,server,system}.py >/dev/null
}

# start_python NAME HOST FIELDS: starts a pod whose container has these fields. HOST may be empty.
start_python() {
    in_namespace create -f - <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {$test_label: ""}}
spec:
  nodeName: "$2"
  hostNetwork: ${on_host_network:-false}
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  containers:
    - {name: python, image: "$python_image", imagePullPolicy: IfNotPresent, securityContext: $context, $3,
       resources: {requests: {cpu: 10m}},
       workingDir: /tests/programs,
       env: [
         {name: PYTHONPATH, value: /tests/clients},
         {name: AWS_EC2_METADATA_DISABLED, value: "true"},
         {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}],
       volumeMounts: [
         {name: programs, mountPath: /tests/programs},
         {name: mirrors, mountPath: /tests/clients/mirrors},
         {name: tls, mountPath: /tls},
         {name: files, mountPath: /files}]}
  volumes:
    - {name: programs, configMap: {name: programs}}
    - {name: mirrors, configMap: {name: mirrors}}
    - {name: tls, secret: {secretName: tls, optional: true, items: [{key: tls.crt, path: ca.crt}]}}
    - {name: files, emptyDir: {}}
YAML
    in_namespace wait "pod/$1" --for=condition=Ready --timeout=180s --request-timeout=0 >/dev/null
}
in_python() { kubectl -n "$organisation" exec "$1" -- python3 "${@:2}"; }

# start_app NAME [HOST]: starts a pod that knows only the cache's Secrets.
start_app() {
    start_python "$1" "${2:-}" "command: [python3, -c, '$idle_program'],
       envFrom: [{secretRef: {name: media-client-env}}, {prefix: REDIS_, secretRef: {name: media}}]"
}
# client POD COMMAND ARGUMENTS...: runs a command of pods/client.py.
client() { in_python "$1" client.py "${@:2}"; }

# round_trip POD BUCKET: writes a few objects, and reads them.
round_trip() { client "$1" put "$2" 3 "$mib" && [ "$(client "$1" missing "$2" 3 "$mib")" = 0 ]; }

# start_upstream BYTES [BYTES]: starts a hub and a registry, whose models and image have the first
# size. The model acme/large has the second. Sets the variables below, for use in a spec.
start_upstream() {
    local address
    start_python upstream '' "command: [python3, upstream.py, '$1', '${2:-0}'], readinessProbe: {tcpSocket: {port: 8003}, periodSeconds: 1}"
    address=$(in_namespace get pod upstream -o jsonpath='{.status.podIP}')
    hub_url=http://$address:8000
    hub_mirror="{type: HuggingFace, url: '$hub_url', originRedirectHosts: ['$address:8001']}"
    hub_bucket="{name: weights, origin: 'hf://acme/weights@main', originEndpoint: '$hub_url', originRedirectHosts: ['$address:8001']}"
    registry_mirror="{type: OCI, url: 'http://$address:8003', registry: registry.test}"
}
upstream_bytes() { client app text "$hub_url/sent"; }

# The process of each running load, by namespace, and the results of the last one that was stopped.
declare -A loads=() load=()

# start_load [OPTIONS...]: starts pods/load.py in the pod `app`.
start_load() {
    in_python app load.py "$@" >"$scratch/load-$organisation" &
    loads[$organisation]=$!
    until_true 180 "the load runs" load_has_started
}
load_has_started() {
    kill -0 "${loads[$organisation]}" 2>/dev/null || fail "the load could not start"
    grep -qs '^started' "$scratch/load-$organisation"
}
signal_load() { in_python app -c 'open("/files/stop", "w")'; }
# Stops the load, and fails if it has lost a write or read wrong bytes.
stop_load() {
    local name value
    signal_load
    wait "${loads[$organisation]}" || fail "the load did not finish"
    unset "loads[$organisation]"
    load=()
    while read -r name value; do load[$name]=$value; done <"$scratch/load-$organisation"
    say "load on $organisation: $(sed 1d "$scratch/load-$organisation" | xargs)"
    expect "reads that missed an acknowledged write" "${load[missing]}" -eq 0
    expect "reads of wrong or stale bytes" "${load[wrong]}" -eq 0
}
abandon_loads() {
    local organisation
    for organisation in "${!loads[@]}"; do signal_load || true; done
}

# add_counters PODS...: adds a container that can read the pod's network counters, because our images
# have no shell.
add_counters() {
    local pod
    echo "{\"securityContext\": $context}" >"$scratch/debug.json"
    for pod in "$@"; do
        in_namespace debug "$pod" --quiet --container=counters --image="$python_image" --image-pull-policy=IfNotPresent \
            --profile=restricted --custom="$scratch/debug.json" -- python3 -c "$idle_program"
    done
    in_namespace wait pods "$@" --for=jsonpath='{.status.ephemeralContainerStatuses[0].state.running.startedAt}' \
        --timeout=180s --request-timeout=0 >/dev/null
}
# traffic PODS...: prints the sum of the bytes that the pods have received and sent.
traffic() {
    local pod
    for pod in "$@"; do
        in_namespace exec "$pod" -c counters -- python3 -c 'print(open("/proc/net/dev").read())' || exit
    done | awk '$1 ~ /:$/ && $1 != "lo:" {sum += $2 + $10} END {printf "%.0f\n", sum}'
}
