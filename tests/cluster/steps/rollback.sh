# The step that upgrades the last release and rolls it back, while everything is in use.

reverted() {
    local model_bytes=$((8 * mib)) object_bytes=$((2 * mib)) objects=0 previous all host pins sent downloads users
    if [ -z "$previous_chart" ]; then skip "requires PREVIOUS_CHART" && return; fi
    mapfile -t all < <(hosts)
    if [ ${#all[@]} -lt 3 ]; then skip "requires three hosts" && return; fi
    require_no_operator
    previous=$(helm show chart "$previous_chart" | sed -n 's/^appVersion: //p' | tr -d '"')
    expect "the last release" "$previous" != "$version"

    k create namespace "$system" --dry-run=client -o yaml | k apply -f - >/dev/null
    allow_plugin
    helm install infinicache "$previous_chart" --namespace "$system" --wait \
        --set "$(plugin_values "${kubelet_dirs[0]}"),volumes.sizeLimit=1Gi"
    apply_other_plugins "$previous_chart" volumes.sizeLimit=1Gi
    new_namespace reverted
    start_origin
    start_upstream "$model_bytes"
    create_cache "nodes: {min: 6}, mirrors: [$hub_mirror], ${write_back%]}, $hub_bucket],
        preload: [{source: 'hf://acme/model@main', pin: true}]"
    await_cache
    start_app app
    until_true 300 "the model is preloaded" condition_is Preloaded status True
    # The spec would restore its pin. This one exists only in the cache.
    run_cli warm --pin --quiet weights/shards/
    client app model_from_bucket "$model_bytes"
    pins=$(run_cli pin ls)
    expect "cached pins" "$(grep -cw cached <<<"$pins")" -eq 2
    add_to_backlog
    until_true 120 "the failing flush is reported" condition_is WriteBack reason FlushFails
    start_watchers before hf://acme/model
    start_watchers brief hf://acme/model
    sent=$(upstream_bytes)
    downloads=$(pinned_downloads)
    expect "downloads for the pinned prefix" "$downloads" -gt 0
    users=$(users_processes)
    start_load --light --models "$model_bytes"

    change_release "$here/deploy/chart" "volumes.image=$csi_image" \
        install_chart --reset-then-reuse-values --set "volumes.image=$csi_image" --wait
    # The new plug-in with the old cache.
    start_watchers between s3://weights
    change_version "$version" "$proxy_image"
    expect_nothing_lost
    # The new plug-in unmounts what the old one has mounted.
    in_namespace delete pods "${all[@]/#/brief-}" --timeout=60s --request-timeout=0 >/dev/null
    start_watchers upgraded hf://acme/model
    users=$({ grep -v '^brief-' <<<"$users" && users_processes | grep -E '^(between|upgraded)-'; } | sort)
    add_to_backlog

    change_release "$previous_chart" '' helm rollback infinicache 1 --namespace "$system" --wait
    change_version "$previous" "$(helm show values "$previous_chart" | sed -n 's/^proxyImage: //p')"
    expect_nothing_lost
    add_to_backlog
    start_watchers reverted s3://weights

    stop_load
    target "failed requests in the upgrade and the rollback" "${load[failed]}" 0 requests
    say "FIGURE: longest request: ${load[longest_ms]} ms; connection errors that boto3 retried: ${load[connection_errors]}"
    expect "restarts of the users' pods" "$(users_processes | grep -vc '/0$')" -eq 0
    open_origin
    flush --timeout 5m
    expect "objects that the origin lacks" "$(origin_lacks "$objects" "$object_bytes")" -eq 0
    expect "objects of the load that differ in the origin" "$(client app unlike_origin data http://origin:9000)" -eq 0

    delete_readers
    for host in "${all[@]}"; do until_true 60 "no file is in use on $host" plugin_is_idle "$host"; done
    helm upgrade infinicache "$previous_chart" --namespace "$system" --reuse-values --set volumes.sizeLimit=0 --wait
    apply_other_plugins "$previous_chart" volumes.sizeLimit=0
    for host in "${all[@]}"; do expect "bytes that remain on $host" "$(plugin_metric "$host" unused_bytes)" -eq 0; done
    k -n "$system" delete daemonsets -l app.kubernetes.io/component=csi --timeout=120s --request-timeout=0
    uninstall_chart
}

# The functions below use the variables of `reverted`.

# apply_other_plugins CHART VALUES: a release has one DaemonSet, so this applies those for the other
# entries of KUBELET_DIRS.
apply_other_plugins() {
    local entry
    for entry in "${kubelet_dirs[@]:1}"; do
        plugin_manifests "$entry" "$2" "$1" | sed -n '/^kind: DaemonSet/,/^---/p' | sed '1i apiVersion: apps/v1' |
            k apply -f - >/dev/null
    done
    await_plugin
}

# Writes objects that nothing overwrites, so that each release must take over some of the other's.
add_to_backlog() {
    client app put data $((objects + 4)) "$object_bytes" "$objects"
    objects=$((objects + 4))
}

# start_watchers NAME SOURCE: starts a pod on each host that restarts if its volume has wrong bytes.
start_watchers() {
    local host
    for host in "${all[@]}"; do
        create_reader "$1-$host" "$host" "$(inline "$2")" "[python3, models.py, watch, acme/${2##*/}, '$model_bytes']"
    done
    await_readers "${all[@]/#/$1-}"
}

users_processes() {
    in_namespace get pods -l "$test_label" \
        -o jsonpath='{range .items[*]}{.metadata.name}/{.metadata.uid}/{.status.containerStatuses[0].restartCount}{"\n"}{end}' | sort
}
plugin_images() { k -n "$system" get pods -l app.kubernetes.io/component=csi -o jsonpath='{range .items[*]}{.spec.containers[0].image}{"\n"}{end}' | sort -u; }
bytes_in_use() {
    local host
    for host in "${all[@]}"; do plugin_metric "$host" in_use_bytes || exit; done | xargs
}

# change_release CHART VALUES COMMAND...: replaces the operator and the plug-in by that command of
# helm, which must not disturb the cache or the volumes.
change_release() {
    local processes image in_use
    processes=$(processes_of node,proxy | xargs)
    image=$(plugin_images)
    in_use=$(bytes_in_use)
    "${@:3}"
    apply_other_plugins "$1" "volumes.sizeLimit=1Gi${2:+,$2}"
    expect "plug-ins that still run $image" "$(plugin_images | grep -cFx "$image")" -eq 0
    expect "bytes in use on each host" "$(bytes_in_use)" = "$in_use"
    until_true 180 "the operator offers its own version" condition_is UpdateAvailable status True
    sleep 30
    expect "the cache's pods and restarts" "$(processes_of node,proxy | xargs)" = "$processes"
}

# change_version VERSION PROXY_IMAGE
change_version() {
    local old begin=$SECONDS
    mapfile -t old < <(pods_of node,proxy)
    change_cache "version: '$1'"
    until_true 900 "all ${#old[@]} pods are replaced" are_gone "${old[@]}"
    until_true 300 "the update is complete" is_reconciled
    say "FIGURE: the cache's change to $1: $((SECONDS - begin)) s"
    expect "the proxies' image" "$(pods_of proxy '{.spec.containers[0].image}' | uniq)" = "$2"
    until_true 300 "no objects are degraded" is_repaired
}

pinned_downloads() { client app text "$hub_url/downloads/weights"; }
has_pins() { [ "$(run_cli pin ls)" = "$pins" ]; }
expect_nothing_lost() {
    expect "lost objects of the backlog" "$(client app missing data "$objects" "$object_bytes")" -eq 0
    until_true 60 "the pins are as before" has_pins
    expect "downloads for the pinned prefix" "$(pinned_downloads)" -eq "$downloads"
    # A mirror streams from the hub while the leader changes, so its downloads do not show a loss.
    say "FIGURE: bytes from the hub since the start: $(($(upstream_bytes) - sent))"
    expect "users' pods that were replaced or restarted" "$(comm -23 <(echo "$users") <(users_processes))" = ''
}
