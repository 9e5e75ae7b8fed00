# The steps in which a cache gives up its pods.

# Prints each proxy with its restarts and its number of candidacies.
elections() {
    local proxy count
    for proxy in $(processes_of proxy); do
        count=$(metric "${proxy%/*}" replica_elections_total) || return
        printf '%s:%s ' "$proxy" "$count"
    done
}
processes_of() { pods_of "$1" '{.metadata.name}/{.status.containerStatuses[0].restartCount}'; }

# nodes_have_stopped PROCESSES: succeeds if no node runs. Ends the run if there are other nodes than these.
nodes_have_stopped() {
    local running new
    running=$(processes_of node) || return
    new=$(comm -13 <(echo "$1") <(echo "$running"))
    [ -z "$new" ] || fail "nodes were started while the cache scaled to zero: $new"
    [ -z "$running" ]
}

cycles() {
    local cycle before='' nodes
    new_namespace cycles
    create_cache 'nodes: {surviveOutage: 0s}'
    await_cache
    start_app app
    for ((cycle = 1; cycle <= cycle_count; cycle++)); do
        round_trip app data
        [ -n "$before" ] || before=$(elections)
        nodes=$(processes_of node)
        [ -n "$nodes" ] || fail "objects are stored, but no node runs"
        client app delete data 3
        until_true 600 "cycle $cycle: no node runs" nodes_have_stopped "$nodes"
        # Give a late election the time to wake nodes.
        sleep 5
        nodes_have_stopped ''
        expect "proxies, restarts and elections" "$(elections)" = "$before"
    done
    say "FIGURE: $cycle_count cycles of scaling to zero: no election, no node restarted"
}

woken() {
    local count
    count=$(hosts | wc -l)
    new_namespace woken
    start_upstream $((2 * mib))
    create_cache "nodes: {surviveOutage: 0s}, $small_fronts,
        buckets: [{name: data}, {name: files, origin: '$hub_url/acme/model/raw/main'}]"
    await_cache
    await_fronts "$count"
    start_app app
    say "a read from the origin takes $(client app timed_read files $((2 * mib))) s while the cache is awake"
    change_cache 'idle: {hibernateAfter: 1m}'
    until_true 900 "the cache is hibernating" ready_reason_is Hibernated
    until_true 300 "no node, proxy or front is left" has_no_pods node,proxy,front
    target "first read from hibernation, of 1 MiB with an origin" "$(client app timed_read files $((2 * mib)))" 5 s
    round_trip app data
    await_fronts "$count"
    expect "objects that the fronts do not find" "$(client app missing data 3 "$mib")" -eq 0
}
