# The steps of a first installation.

quickstart() {
    local begin
    if k get crd caches.infinicache.io >/dev/null 2>&1; then
        fail "the operator is already installed: run quickstart before the step operator, or after removed"
    fi
    new_namespace quickstart

    begin=$SECONDS
    helm install infinicache "$here/deploy/chart" --namespace "$system" --create-namespace \
        --set "image=$operator_image,proxyImage=$proxy_image,nodeImage=$node_image"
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

    remove_namespaces
    helm uninstall infinicache --namespace "$system"
    # The chart keeps the CRD and the doormen.
    with_operator delete --ignore-not-found --timeout=300s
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
