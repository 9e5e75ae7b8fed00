# The steps that check where pods run.

expect_even_spread() {
    local placed count available
    placed=$(hosts_of node)
    count=$(wc -l <<<"$placed")
    available=$(hosts | wc -l)
    expect "most nodes on one host, with $count nodes and $available hosts" \
        "$(uniq -c <<<"$placed" | sort -n | awk 'END {print $1}')" -le $(((count + available - 1) / available))
}
status_counts_hosts() { status_is hosts "$(hosts_of node | uniq | wc -l)"; }

spread() {
    if [ "$(hosts | wc -l)" -lt 2 ]; then skip "requires two hosts" && return; fi
    new_namespace spread
    create_cache
    await_cache
    start_app app
    round_trip app data
    expect_even_spread
    until_true 120 "the status counts the hosts" status_counts_hosts
    until_true 120 "the cache survives a host" condition_is SurvivesHostFailure status True

    # This is more than the first three nodes hold.
    client app put data 36 $((4 * mib))
    until_true 120 "the cache has grown" status_at_least nodes.awake 4
    until_true 300 "no objects are degraded" is_repaired
    expect "objects evicted during growth" "$(client app missing data 36 $((4 * mib)))" -eq 0
    expect_even_spread
    say "the code is $(cache_status code), and survives $(cache_status hostLossesSurvivable) hosts"
}

# nodes_have JSONPATH VALUE: succeeds if there are node pods, and all have that value.
nodes_have() { [ "$(pods_of node "$1" | uniq)" = "$2" ]; }

placed() {
    local chosen
    chosen=$(hosts | tail -n 1)
    new_namespace placed
    create_cache "proxies: {serviceAccountAnnotations: {example.com/role: reader}},
        nodes: {nodeSelector: {kubernetes.io/hostname: '$(hostname_of "$chosen")'},
                tolerations: [{key: example.com/gpu, operator: Exists, effect: NoSchedule}]}"
    await_cache
    start_app app
    round_trip app data
    expect "the nodes' hosts" "$(hosts_of node | uniq)" = "$chosen"
    # Tainting a host would disturb the rest of the cluster, so only the pods are inspected.
    nodes_have '{.spec.tolerations[?(@.key=="example.com/gpu")].effect}' NoSchedule || fail "a node lacks the toleration"
    until_true 60 "the nodes still leave a dead host quickly" \
        nodes_have '{.spec.tolerations[?(@.key=="node.kubernetes.io/unreachable")].tolerationSeconds}' 10
    until_true 120 "the cache warns of its single host" condition_is SurvivesHostFailure status False
    until_true 120 "the status says that no host may fail" status_is hostLossesSurvivable 0

    expect "the proxies' ServiceAccount" "$(pods_of proxy '{.spec.serviceAccountName}' | uniq)" = media-proxy
    expect "its annotation" \
        "$(in_namespace get serviceaccount media-proxy -o jsonpath='{.metadata.annotations.example\.com/role}')" = reader
}

zoned() {
    local zone name inside=() outside=
    zone=$(zone_of "$(hosts | tail -n 1)")
    for name in $(hosts); do
        if [ "$(zone_of "$name")" = "$zone" ]; then inside+=("$name"); else outside=$name; fi
    done
    if [ -z "$zone" ] || [ -z "$outside" ]; then skip "requires hosts in two zones" && return; fi
    new_namespace zoned
    create_cache "zone: '$zone', $small_fronts"
    await_cache
    await_fronts ${#inside[@]}
    start_app app "$outside"
    round_trip app data
    for name in $(hosts_of node,proxy,front | uniq); do
        expect "the zone of $name, which runs pods of the cache" "$(zone_of "$name")" = "$zone"
    done
    until_true 60 "the nodes have their zone as a label" nodes_have '{.metadata.labels.topology\.kubernetes\.io/zone}' "$zone"
}

has_pending_nodes() { [ "$(pods_of node '{.status.conditions[?(@.type=="PodScheduled")].reason}' | grep -c Unschedulable)" -eq "$1" ]; }

# Offers only one host to a cache that must survive one, as an autoscaler does when it plans to consolidate.
packed() {
    local running
    new_namespace packed
    create_cache "code: {survive: Host},
        nodes: {min: 6, max: 6, nodeSelector: {kubernetes.io/hostname: '$(hostname_of "$(hosts | tail -n 1)")'}}"
    until_true 300 "the scheduler refuses one node of each three" has_pending_nodes 2
    await_cache
    start_app app
    round_trip app data
    mapfile -t running < <(pods_of node '' --field-selector status.phase=Running)
    until_true 180 "the pending pods allow an eviction" evict "${running[0]}"
    until_true 300 "its pod is gone" are_gone "${running[0]}"
    expect "lost objects" "$(client app missing data 3 "$mib")" -eq 0
}
