# The step in which content moves to disk nodes, and stays there while they are replaced.

# disk_pods JSONPATH: prints a line for each disk node's pod.
disk_pods() { pods_of node "{.metadata.name} $1" | sed -n 's/^media-node-disk-[^ ]* //p'; }
has_no_memory_pods() {
    local names
    names=$(pods_of node) && ! grep -q '^media-node-[0-9]' <<<"$names"
}

# Prints the name and the bytes of each disk node that has chunks.
disk_usage() {
    metrics_of "$organisation" "pod/$(cache_status proxies.leader)" |
        awk '/^infinicache_node_placed_bytes.*class="disk"/ && $2 > 0 {split($1, labels, "\""); print labels[2], $2}'
}
disks_hold() { disk_usage | awk -v least="$1" '{sum += $2} END {exit sum < least}'; }
# occupied_disk_pods [ARGUMENTS...]: prints the pods of the disk nodes that have chunks.
occupied_disk_pods() { pods_of node '' "$@" | grep -Ff <(disk_usage | awk '{print $1 "-"}'); }

# Records each change of a node's pod, because polling would miss those that last less than a second.
node_watch=
watch_nodes() {
    : >"$scratch/nodes"
    # The proxies' lines show that the watch has started, even if no node runs.
    kubectl -n "$organisation" get pods -l 'app.kubernetes.io/component in (node,proxy)' --watch --output-watch-events \
        -o jsonpath='{.type} {.object.metadata.name} {.object.status.phase} {.object.metadata.deletionTimestamp}{"\n"}' \
        >"$scratch/nodes" &
    node_watch=$!
    until_true 60 "the nodes are watched" test -s "$scratch/nodes"
}
# Fails if the watch has ended early.
end_node_watch() {
    local watch=$node_watch
    node_watch=
    [ -z "$watch" ] || kill "$watch"
}

# Prints the bytes that the leader has moved or rebuilt.
moved_bytes() {
    metrics_of "$organisation" "pod/$(cache_status proxies.leader)" |
        awk '$1 ~ /^infinicache_proxy_(evacuated|rebalanced|repaired)_bytes_total$/ {sum += $2} END {printf "%.0f\n", sum}'
}

# Evicts one disk node, whose successor must get its chunks.
evict_disk_node() {
    local name bytes before
    read -r name bytes < <(disk_usage | sed -n 1p)
    mapfile -t old < <(pods_of node | grep "^$name-")
    before=$(moved_bytes)
    until_true 180 "$name is evicted" evict "${old[0]}"
    await_replacement "${old[@]}"
    # Give a late rebalancing the time to start.
    sleep 30
    target "bytes moved for an evicted disk node, against its content" \
        "$(awk "BEGIN {printf \"%.2f\", ($(moved_bytes) - $before) / $bytes}")" 1.2 times
}

# await_replacement PODS...: waits until others have taken over from these disk nodes, which have chunks.
# A replacement that gets no chunks stops again, at any time, so fewer nodes may run afterwards.
await_replacement() {
    until_true 1200 "$# disk nodes are replaced" are_gone "$@"
    until_true 300 "the cache is reconciled" is_reconciled
    until_true 300 "no disk node is draining" status_is 'classes[0].nodes.draining' 0
    until_true 300 "no objects are degraded" is_repaired
    expect "lost objects" "$(leader_metric objects_lost_total)" -eq 0
    say "FIGURE: disk nodes with chunks afterwards: $(disk_usage | wc -l) of $(cache_status 'classes[0].nodes.defined')"
}
# A lost page would be fetched again, and is larger than all listings and revalidations together.
expect_no_lost_content() {
    read_models
    expect "bytes from the hub since the move to disk" $(($(upstream_bytes) - sent)) -lt "$mib"
    expect "lost objects without an origin" "$(client app missing data "$count" "$size")" -eq 0
    expect "pinned bytes" "$(leader_metric pinned_bytes)" -ge "$model_bytes"
}

disks() {
    local model_bytes=$((192 * mib)) count=16 size=$((4 * mib)) victim=${killable_hosts[0]:-} begin sent old
    if [ "$(hosts | wc -l)" -lt 3 ] || [ -z "$victim" ]; then skip "requires three hosts and KILLABLE_HOSTS" && return; fi
    new_namespace disks
    start_upstream "$model_bytes"
    # The hosts of a test cluster often share one disk, which can be fuller than the default margin allows.
    create_cache "code: {data: 4, parity: 2}, nodes: {memory: 256Mi, surviveOutage: 10s},
        disks: {capacity: 2Gi, demoteAfter: 20s, keepFreePercent: 2, ${disk_path:+hostPath: \"$disk_path\",}
                ${disk_class:+storageClassName: \"$disk_class\"}},
        mirrors: [$hub_mirror], buckets: [{name: data}, $hub_bucket], preload: [{source: 'hf://acme/model@main', pin: true}]"
    await_cache
    start_app app
    expect "classes in the status" "$(cache_status 'classes[*].name')" = disk
    until_true 300 "eight disk nodes are defined" status_is 'classes[0].nodes.defined' 8
    until_true 300 "the model is pinned" pin_is_complete
    client app model_from_bucket "$model_bytes"
    client app put data "$count" "$size"
    begin=$EPOCHREALTIME
    sent=$(upstream_bytes)
    if has_no_memory_pods; then fail "new content is not in memory"; fi

    # Parity adds half.
    until_true 300 "all content is on disk" disks_hold $(((2 * model_bytes + count * size) * 3 / 2))
    say "FIGURE: from the last write until all content is on disk, with demoteAfter 20s: $(seconds_since "$begin") s"
    until_true 600 "no memory node runs" has_no_memory_pods
    say "FIGURE: from the last write until no memory node runs: $(seconds_since "$begin") s"
    expect "the disk nodes' hostPath" "$(disk_pods '{.spec.volumes[*].hostPath.path}' | uniq)" = "$disk_path"
    expect "their storage class" \
        "$(disk_pods '{.spec.volumes[*].ephemeral.volumeClaimTemplate.spec.storageClassName}' | uniq)" = "$disk_class"
    until_true 120 "the status counts the disk nodes" status_is totalAwake 8
    until_true 120 "it has their code" status_is code 4+2
    say "the disks have $(cache_status 'classes[0].used') of $(cache_status 'classes[0].capacity')"

    watch_nodes
    begin=$EPOCHREALTIME
    expect_no_lost_content
    say "FIGURE: reading and checking $(((2 * model_bytes + count * size) / mib)) MiB from disk: $(seconds_since "$begin") s"
    expect "bytes from the hub for that load" $(($(upstream_bytes) - sent)) -lt "$metadata_bytes"
    # Give a late promotion the time to wake nodes.
    sleep 10
    end_node_watch
    expect "memory nodes that the load has started" "$(awk '$2 ~ /-node-[0-9]/ {print $2}' "$scratch/nodes" | sort -u)" = ''

    # Repeated reads return the bucket's model to memory. This keeps the other on the nodes that are drained.
    mapfile -t old < <(pods_of proxy)
    change_cache "mirrors: [${hub_mirror%\}}, class: disk}]"
    until_true 300 "the proxies are replaced" are_gone "${old[@]}"
    until_true 180 "a proxy leads" has_leader
    await_cache
    start_load --models "$model_bytes" --read-only
    expect "disk nodes with chunks" "$(disk_usage | wc -l)" -eq 8
    evict_disk_node
    # While the leader changes, the mirror reads from the hub, which would look like lost content.
    if is_led_from "$victim"; then victim=${killable_hosts[1]:-$victim}; fi
    mapfile -t old < <(occupied_disk_pods --field-selector "spec.nodeName=$victim")
    expect "disk nodes on $victim" "${#old[@]}" -ge 2
    begin=$EPOCHREALTIME
    drain "$victim"
    target "the drain of a host with ${#old[@]} disk nodes" "$(seconds_since "$begin")" 600 s
    await_replacement "${old[@]}"
    stop_load
    expect "reads of the models" "${load[model_reads]}" -ge 8
    expect "failed reads in the drain" "${load[failed]}" -eq 0
    say "FIGURE: the longest read of a shard in the drain: ${load[longest_model_read_ms]} ms"
    expect_no_lost_content

    mapfile -t old < <(occupied_disk_pods)
    begin=$EPOCHREALTIME
    change_cache 'nodes: {cpu: 11m}'
    await_replacement "${old[@]}"
    say "FIGURE: the rolling update of ${#old[@]} disk nodes: $(seconds_since "$begin") s"
    expect_no_lost_content
}
