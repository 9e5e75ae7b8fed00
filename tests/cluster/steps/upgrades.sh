# The steps that upgrade the cluster and the operator.

# Prints the difference between the most and the fewest nodes on a host.
skew() { { hosts && hosts_of node; } | sort | uniq -c | sort -n | awk 'NR == 1 {fewest = $1} END {print $1 - fewest}'; }
is_spread() { [ "$(skew)" -le 1 ] && status_is nodes.awake "$(pods_of node | wc -l)" && is_repaired; }

# Drains each host in turn, under a cache whose writes stay in its backlog.
drained() {
    local round name count=8
    if [ ${#killable_hosts[@]} -lt 3 ]; then skip "requires three KILLABLE_HOSTS" && return; fi
    new_namespace drained
    start_origin
    create_cache "nodes: {min: 6, memory: null, cpu: null}, proxies: null, $write_back"
    await_cache
    start_app app
    client app put data "$count" $((4 * mib))
    start_load
    for round in 1 2 3; do
        for name in "${killable_hosts[@]}"; do
            drain "$name"
            say "round $round: drained $name; nodes per host: $(hosts_of node | uniq -c | xargs)"
        done
    done
    until_true 600 "the hosts differ by at most one node" is_spread
    say "FIGURE: nodes per host: $(hosts_of node | uniq -c | xargs)"
    stop_load
    target "longest request in three rolling drains" "${load[longest_ms]}" 5000 ms
    expect "failed requests" "${load[failed]}" -eq 0
    open_origin
    flush --timeout 5m
    expect "objects that the origin lacks" "$(origin_lacks "$count" $((4 * mib)))" -eq 0
}

# Upgrades the operator of the last release, and then a cache that it has made.
inherited() {
    local before old
    if [ -z "$previous_chart" ]; then skip "requires PREVIOUS_CHART" && return; fi
    require_no_operator
    helm install infinicache "$previous_chart" --namespace "$system" --create-namespace --wait
    new_namespace inherited
    create_cache
    await_cache
    start_app app
    client app put data 8 "$mib"
    before=$(processes_of node,proxy | xargs)

    install_chart --wait
    until_true 180 "the new operator offers an update" condition_is UpdateAvailable status True
    sleep 30
    expect "pods and restarts" "$(processes_of node,proxy | xargs)" = "$before"

    mapfile -t old < <(pods_of node,proxy)
    change_cache "version: '$version'"
    until_true 1200 "all ${#old[@]} pods are replaced" are_gone "${old[@]}"
    until_true 300 "the update is complete" is_reconciled
    expect "lost objects" "$(client app missing data 8 "$mib")" -eq 0
    uninstall_chart
}
