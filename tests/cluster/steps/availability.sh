# The steps that take pods and hosts away from a cache under load.

# Evicts the pod $1 as `kubectl drain` does. Fails while its disruption budget forbids that.
evict() {
    k create --raw "/api/v1/namespaces/$organisation/pods/$1/eviction" -f - >/dev/null \
        <<<"{\"apiVersion\": \"policy/v1\", \"kind\": \"Eviction\", \"metadata\": {\"name\": \"$1\"}}"
}
is_reconciled() { ! condition_is Reconciling status True; }

replace_all_pods() {
    local old
    mapfile -t old < <(pods_of node,proxy)
    change_cache 'nodes: {memory: 144Mi}, proxies: {memory: 544Mi}'
    until_true 1200 "all ${#old[@]} pods are replaced" are_gone "${old[@]}"
    until_true 300 "the update is complete" is_reconciled
    until_true 300 "no objects are degraded" is_repaired
}

updated() {
    local old
    new_namespace updated
    create_cache
    await_cache
    start_app app
    client app put data 8 "$mib"
    start_load

    replace_all_pods

    mapfile -t old < <(pods_of node)
    until_true 120 "${old[0]} is evicted" evict "${old[0]}"
    until_true 300 "its pod is gone" are_gone "${old[0]}"
    until_true 300 "no objects are degraded" is_repaired

    stop_load
    expect "lost objects" "$(client app missing data 8 "$mib")" -eq 0
    expect "failed requests" "${load[failed]}" -eq 0
    expect "connection errors, including those that boto3 retried" "${load[connection_errors]}" -eq 0
}

switched() {
    local nodes
    new_namespace switched
    start_with_fronts
    start_app app
    client app put data 8 "$mib"
    start_load
    nodes=$(processes_of node)
    change_cache 'access: {encryptLinks: true}'
    until_true 900 "the links are encrypted" condition_is LinksEncrypted status True
    stop_load
    expect "replaced nodes" "$(comm -23 <(echo "$nodes") <(processes_of node))" = ''
    expect "lost objects" "$(client app missing data 8 "$mib")" -eq 0
    expect "failed requests" "${load[failed]}" -eq 0
}

# Deletes leaders until one runs on the host $1.
move_leader() {
    local leader
    for _ in {1..8}; do
        in_namespace rollout status deployment/media-proxy --timeout=180s --request-timeout=0 >/dev/null
        until_true 180 "a proxy leads" has_leader
        if is_led_from "$1"; then return; fi
        leader=$(cache_status proxies.leader)
        in_namespace delete pod "$leader" --timeout=180s --request-timeout=0
    done
    fail "no proxy on $1 became the leader"
}
is_led_from() { [ "$(in_namespace get pod "$(cache_status proxies.leader)" -o jsonpath='{.spec.nodeName}')" = "$1" ]; }
has_failed_over() { ! is_led_from "$dead_host" && ready_reason_is Serving && has_leader; }

# Kills one host under four caches. Two are asked to survive it, and are under load. The other two
# have the default code, at its first step and at one that is too wide for three hosts.
host() {
    local victim safe proxies name lost count=10 size=$((2 * mib))
    local protected=(host-proxies host-fronts) caches=(host-proxies host-fronts host-small host-wide)
    local -A survivable
    choose_victim || return 0

    # Two proxies that are spread over two hosts have one on the victim.
    proxies="proxies: {podTemplate: {spec: {affinity: {nodeAffinity: {requiredDuringSchedulingIgnoredDuringExecution: {
        nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: In,
            values: ['$(hostname_of "$victim")', '$(hostname_of "$safe")']}]}]}}}}}}"
    local -A specs=(
        [host-proxies]="$proxies, nodes: {min: 6}, code: {survive: Host}"
        [host-fronts]="$proxies, nodes: {min: 6}, code: {survive: Host}, $small_fronts"
        [host-small]="$proxies"
        [host-wide]="$proxies, nodes: {min: 9}"
    )
    for name in "${caches[@]}"; do
        new_namespace "$name"
        create_cache "${specs[$name]}"
    done
    for name in "${caches[@]}"; do
        use_namespace "$name"
        await_cache
        start_app app "$safe"
        move_leader "$victim"
        client app put data "$count" "$size"
    done
    use_namespace host-fronts
    await_fronts "$(hosts | wc -l)"
    for name in "${protected[@]}"; do
        use_namespace "$name"
        until_true 300 "$name survives a host" condition_is SurvivesHostFailure status True
        start_load --probe
    done
    for name in "${caches[@]}"; do
        use_namespace "$name"
        until_true 120 "the status of $name includes the objects" status_at_least objects "$count"
        is_led_from "$victim" || fail "the leader has left $victim"
        survivable[$name]=$(cache_status hostLossesSurvivable)
        expect "hostLossesSurvivable" "${survivable[$name]}" -ge 0
        expect "SurvivesHostFailure" "$(condition SurvivesHostFailure status)" = \
            "$([ "${survivable[$name]}" -gt 0 ] && echo True || echo False)"
        say "the code is $(cache_status code), with these nodes per host: $(hosts_of node | uniq -c | xargs)"
    done

    kill_the_host "$victim"
    until_true 300 "Kubernetes reports the dead host" lacks_host "$victim"
    for name in "${caches[@]}"; do
        use_namespace "$name"
        until_true 300 "$name has a new leader" has_failed_over
        lost=$(client app missing data "$count" "$size")
        say "FIGURE: $name lost $lost of $count objects; hostLossesSurvivable had been ${survivable[$name]}"
        if is_among "$name" "${protected[@]}" || [ "${survivable[$name]}" -gt 0 ]; then
            expect "lost objects" "$lost" -eq 0
        fi
        until_true 120 "$name accepts writes" client app put data 3 "$size"
    done

    use_namespace host-fronts
    stop_load
    target "longest request with fronts, while the cache was unavailable for ${load[unavailable_ms]} ms" \
        "${load[longest_ms]}" $((load[unavailable_ms] + 10000)) ms
    use_namespace host-proxies
    stop_load
    target "time for which new connections failed without fronts" "${load[disrupted_ms]}" 30000 ms
    # Nothing can reset a connection that was open to the dead host, so one attempt may last until
    # boto3's read timeout of 60 s. Apart from that, a request gets 10 s more than the outage.
    target "longest request without fronts" "${load[longest_ms]}" 70000 ms
    target "longest request without fronts that had no timeout, while new connections failed for ${load[disrupted_ms]} ms" \
        "${load[longest_without_timeout_ms]}" $((load[disrupted_ms] + 10000)) ms
    target "longest time from a request's first timeout to its end" "${load[longest_after_timeout_ms]}" 10000 ms
    target "longest request without fronts of a client with the timeouts that the guide advises" \
        "${load[longest_advised_ms]}" 40000 ms

    revive
    until_true 300 "$victim is back" has_host "$victim"
    for name in "${protected[@]}"; do
        use_namespace "$name"
        expect "objects that $name has lost after the host's return" "$(client app missing data "$count" "$size")" -eq 0
    done
}
