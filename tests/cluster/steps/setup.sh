# The steps of a first installation.

# Whether the current step installs the chart for itself.
has_own_chart=false

require_no_operator() {
    if k get crd caches.infinicache.io >/dev/null 2>&1; then
        fail "the operator is already installed: run $step before the step operator, or after removed"
    fi
    has_own_chart=true
}
install_chart() {
    helm upgrade --install infinicache "$here/deploy/chart" --namespace "$system" --create-namespace \
        --set "image=$operator_image,proxyImage=$proxy_image,nodeImage=$node_image" "$@"
}
uninstall_chart() {
    remove_namespaces
    helm uninstall infinicache --namespace "$system"
    # The chart keeps the CRD and the doormen.
    with_operator delete --ignore-not-found --timeout=300s
}

quickstart() {
    local begin
    require_no_operator
    new_namespace quickstart

    begin=$SECONDS
    install_chart
    in_namespace apply -f - <<YAML
apiVersion: infinicache.io/v1alpha1
kind: Cache
metadata: {name: media}
spec: {nodes: {runtime: $runtime}, buckets: [{name: data}]}
YAML
    in_namespace wait cache/media --for=condition=Ready --timeout=300s --request-timeout=0

    start_app app
    client app put data 1 "$mib"
    target "from helm install to the first PUT, with 3 commands and a client pod" $((SECONDS - begin)) 60 s
    expect "missing objects" "$(client app missing data 1 "$mib")" -eq 0
    uninstall_chart
}

is_not_stalled() { ! condition_is Stalled status True; }

knativeless() {
    local message
    if has_knative; then skip "requires a cluster without Knative" && return; fi
    new_namespace knativeless
    create_cache 'nodes: {runtime: null}'
    until_true 120 "the cache reports KnativeMissing" condition_is Stalled reason KnativeMissing
    message=$(condition Stalled message)
    [[ $message == *nodes.runtime*Pods* ]] || fail "the message does not advise nodes.runtime: Pods: $message"
    change_cache 'nodes: {runtime: Pods}'
    await_cache
    until_true 60 "the cache is no longer stalled" is_not_stalled
    start_app app
    round_trip app data
}

# Creates a namespace and a cache with the command line, and diagnoses them.
diagnosed() {
    if [ -z "$cli" ]; then skip "requires CLI" && return; fi
    use_namespace diagnosed
    "$cli" cache create "$organisation/media" --runtime "${runtime,,}" --survive host --nodes 9
    namespaces+=("$organisation")
    await_cache
    in_namespace run without-requests --image="$redis_image" --dry-run=server \
        --overrides="{\"spec\": {\"containers\": [{\"name\": \"redis\", \"image\": \"$redis_image\", \"securityContext\": $context}]}}"
    "$cli" doctor || fail "the doctor condemns a healthy cluster"
    expect "warnings" "$(in_namespace get events --field-selector involvedObject.kind=Cache,type=Warning -o jsonpath='{.items[*].reason}')" = ''
}

# reaches POD ADDRESS PORT
reaches() { [ "$(client "$1" connects "$2" "$3")" = True ]; }

# Checks what the network policies let a job on the host's network do.
admitted() {
    local node address job
    if [ "$enforces_policies" != true ] || [ "$(hosts | wc -l)" -lt 2 ]; then skip "requires ENFORCES_POLICIES and two hosts" && return; fi
    new_namespace admitted
    # On a few networks, the default selector would match the job.
    create_cache 'nodes: {min: 3}, access: {clients: [{podSelector: {matchLabels: {app: other}}}]}'
    await_cache
    read -r node address < <(pods_of node '{.spec.nodeName} {.status.podIP}' --field-selector status.phase=Running)
    # A pod's own host is always admitted.
    on_host_network=true start_app job "$(hosts | grep -Fxv "$node" | sed -n 1p)"
    job=$(in_namespace get pod job -o jsonpath='{.status.podIP}')
    expect "the job reaches a node by default" "$(client job connects "$address" 6382)" = False
    change_cache "access: {nodeClients: [{ipBlock: {cidr: '$job/32'}}]}"
    until_true 120 "the job reaches the direct port" reaches job "$address" 6382
    expect "the job reaches the port for wakes" "$(client job connects "$address" 8080)" = False
}

tutorial() {
    if [ -z "$tutorial_mirror" ]; then skip "requires TUTORIAL_MIRROR" && return; fi
    require_no_operator
    python3 "$here/tests/python/tutorial.py" "$scratch" "$tutorial_mirror"
    uninstall_chart
}

piloted() {
    if [ -z "$cli" ]; then skip "requires CLI" && return; fi
    local count command
    count=$(hosts | wc -l)
    new_namespace piloted
    start_upstream "$mib" $((512 * mib))
    create_cache "capacity: 1Gi, nodes: {memory: null}, mirrors: [$hub_mirror]"
    await_cache
    k label namespace "$organisation" pod-security.kubernetes.io/enforce=restricted >/dev/null
    local pilot=("$cli" doctor --namespace "$organisation" --hosts)

    "${pilot[@]}" "$count" hf://acme/large --archive "$scratch/archive.tar.gz" | tee "$scratch/pilot"
    expect "comparisons of both times" "$(grep -c '^good .*from the cache: .* times as fast' "$scratch/pilot")" -eq 1
    expect "limits" "$(grep -c ' limit on ' "$scratch/pilot")" -eq 1
    until_true 30 "the pods are gone" has_no_pilot
    expect "reports and metrics of proxies in the archive" \
        "$(tar -tf "$scratch/archive.tar.gz" | grep -cE "$organisation/.*/(report.json|metrics.txt)$")" -eq 4

    expect "warnings that the model was cached" "$("${pilot[@]}" 1 hf://acme/large | grep -c '^doubtful .*first load')" -eq 1
    ! "${pilot[@]}" 1 hf://acme/absent || fail "the doctor has loaded a model that does not exist"
    until_true 30 "the pods are gone after an error" has_no_pilot

    "${pilot[@]}" $((count + 1)) hf://acme/large 2>"$scratch/pilot" &
    command=$!
    until_true 60 "the doctor says why a pod is pending" grep -q 'anti-affinity' "$scratch/pilot"
    kill "$command"
    until_true 30 "the pods are gone after a signal" has_no_pilot

    "${pilot[@]}" "$count" hf://acme/large 2>"$scratch/killed" &
    command=$!
    until_true 60 "the pods load" grep -q ': loading ' "$scratch/killed"
    kill -KILL "$command"
    until_true 120 "the pods are gone after a kill" has_no_pilot
}
has_no_pilot() { [ -z "$(in_namespace get jobs,pods -l infinicache.io/doctor -o name)" ]; }
