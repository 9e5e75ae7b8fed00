# The steps that install the operator, and take one Cache through its life.

# with_operator apply|delete ARGUMENTS...: applies or deletes the operator, with our images.
with_operator() {
    overlay=$(mktemp -d "$here/deploy/overlays/.run-XXXXXX")
    cat >"$overlay/kustomization.yaml" <<YAML
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources: [../../operator]
images:
  - $(renamed dev.local/infinicache-operator "$operator_image")
YAML
    kubectl "$1" -k "$overlay" "${@:2}"
    rm -r "$overlay"
    overlay=
}

operator() {
    with_operator apply --request-timeout=60s
    k -n "$system" set env deployment/infinicache-operator \
        "INFINICACHE_PROXY_IMAGE=$proxy_image" "INFINICACHE_NODE_IMAGE=$node_image"
    for program in operator doorman; do
        k -n "$system" rollout status "deployment/infinicache-$program" --timeout=180s --request-timeout=0
    done
    say "operator and doorman run"
}

cache() {
    start_client
    k apply -f - <<YAML
apiVersion: v1
kind: Namespace
metadata: {name: $organisation}
---
apiVersion: infinicache.io/v1alpha1
kind: Cache
metadata: {name: media, namespace: $organisation}
spec:
  nodes: {runtime: $runtime, max: 14, memory: 128Mi, cpu: 10m}
  proxies: {cpu: 100m, memory: 512Mi}
  access:
    clients: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: $clients}}}]
YAML
    until_true 600 "the cache serves" ready_reason_is Serving
    use_cache
    for size in "${sizes[@]}"; do store "value-$size" "$size"; done
    check_all
    k -n "$organisation" get caches -o wide
}
# Directs all later commands to the operator-managed cache.
use_cache() {
    server=media.$organisation.svc
    password=$(k -n "$organisation" get secret media -o jsonpath='{.data.password}' | base64 -d)
}

led() {
    local leader
    use_cache
    until_true 60 "two proxies are ready" status_is proxies.ready 2
    leader=$(cache_status proxies.leader)
    k -n "$organisation" delete pod "$leader" --wait=false --grace-period=0 --force
    check_all
    until_true 180 "two proxies are ready again" status_is proxies.ready 2
}

scaled() {
    use_cache
    k -n "$organisation" scale cache/media --replicas=16
    # Nodes are created on demand, and these few values need no more.
    k -n "$organisation" patch cache media --type merge -p '{"spec":{"nodes":{"min":16}}}'
    until_true 1200 "there are 16 nodes" status_is nodes.defined 16
    check_all
    k -n "$organisation" patch cache media --type merge -p '{"spec":{"nodes":{"min":0}}}'
    k -n "$organisation" scale cache/media --replicas=14
    until_true 1200 "there are 14 nodes" status_is nodes.defined 14
    until_true 1200 "no nodes are draining" status_is nodes.draining 0
    check_all
}

previous_key() { k -n "$organisation" get secret media-pool -o jsonpath='{.data.pool-secret-previous}'; }
has_one_key() { [ -z "$(previous_key)" ]; }
has_two_keys() { ! has_one_key; }

rotated() {
    use_cache
    k -n "$organisation" annotate cache media "infinicache.io/rotate=$(date +%s)" --overwrite
    until_true 60 "there is a new secret" has_two_keys
    check_all
    until_true 900 "the previous secret is removed" has_one_key
    check_all
    for size in "${sizes[@]}"; do store "value-$size" "$size"; done
    check_all
}

hibernated() {
    local begin
    use_cache
    k -n "$organisation" patch cache media --type merge -p '{"spec":{"idle":{"hibernateAfter":"1m"}}}'
    [ "$(redis FLUSHALL)" = OK ] || fail "FLUSHALL"
    until_true 1500 "the cache is hibernating" ready_reason_is Hibernated
    [ "$(redis PING)" = PONG ] || fail "no reply to PING"
    ready_reason_is Hibernated || fail "a probe has woken the cache"
    begin=$SECONDS
    [ -z "$(redis --raw GET nothing)" ] || fail "GET of a missing key returned a value"
    say "the first command was answered after $((SECONDS - begin)) s"
    for size in "${sizes[@]}"; do store "value-$size" "$size"; done
    check_all
    until_true 180 "the cache serves" ready_reason_is Serving
}

removed() {
    if use_cache 2>/dev/null; then redis FLUSHALL >/dev/null || true; fi
    k delete namespace "$clients" --ignore-not-found --timeout=120s --request-timeout=0
    k delete namespace "$organisation" --ignore-not-found --timeout=900s --request-timeout=0
    with_operator delete --ignore-not-found --timeout=300s
}
