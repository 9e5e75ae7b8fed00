# The steps for the CSI plug-in. Their times compare the clocks of two hosts.

mounted() {
    local size=$((1024 * mib)) all host
    mapfile -t all < <(hosts)
    install_plugin volumes.sizeLimit=1100Mi
    new_namespace mounted
    k label namespace "$organisation" pod-security.kubernetes.io/enforce=restricted >/dev/null
    start_models "$size"
    create_cache "capacity: 2Gi, nodes: {memory: null, surviveOutage: 0s}, mirrors: [$hub_mirror]"
    await_cache
    if [ -n "$cli" ]; then
        expect "the doctor" "$("$cli" doctor | grep -c '^good .*volume plug-in: is ready')" -eq 1
    fi

    hosts_fetch_once "$size" "${all[@]}"
    pods_outlast_the_plugin "${all[0]}"
    delete_readers
    failures_become_events "${all[0]}"
    claims_are_mounted "${all[0]}"
    long_fills_are_mounted_at_once "${all[0]}"
    delete_readers
    mount_wakes_the_cache "${all[0]}"
    example_is_mounted

    delete_readers
    for host in "${all[@]}"; do until_true 60 "no file is in use on $host" plugin_is_idle "$host"; done
    install_plugin volumes.sizeLimit=0
    expect "bytes that remain with a limit of 0" "$(plugin_metric "${all[0]}" unused_bytes)" -eq 0
    remove_plugin
}

crowded() {
    local host
    host=$(hosts | sed -n 1p)
    install_plugin volumes.sizeLimit=1100Mi
    new_namespace crowded
    start_models 0
    create_cache "nodes: {min: 6}, mirrors: [$hub_mirror], buckets: [{name: data}, {name: many}]"
    await_cache
    start_app app

    small_volumes_pass_slow_fills "$host"
    many_files_are_mounted_again "$host"

    delete_readers
    install_plugin volumes.sizeLimit=0
    remove_plugin
}

# time_mount WHAT NAME HOST SOURCE: starts a reader, and reports how long its volume took.
time_mount() {
    local begin=$EPOCHREALTIME elapsed
    start_reader "$2" "$3" "$(inline "$4")"
    elapsed=$(seconds_since "$begin")
    target "the mount of $1" "$(mount_of "$3" "$2" seconds)" 3 s
    # The plug-in times only the call that succeeded.
    target "from creating that pod until it is ready" "$elapsed" 15 s
}

small_volumes_pass_slow_fills() {
    local name
    client app put data 1 5000
    hub_control add/tiny/5000 >/dev/null
    for name in first second; do hub_control "add/$name/$((96 * mib))" >/dev/null; done
    # 1 MiB/s.
    hub_control pace/8 >/dev/null
    for name in first second; do create_reader "slow-$name" "$1" "$(inline "hf://acme/$name")"; done
    for name in first second; do until_true 60 "the $name fill runs" has_event "slow-$name" '^fetching'; done

    time_mount "5 kB from a bucket, beside two slow fills" from-bucket "$1" s3://data
    time_mount "5 kB from the same slow hub" from-hub "$1" hf://acme/tiny
    expect "the slow pods" "$(in_namespace get pods slow-first slow-second -o jsonpath='{.items[*].status.phase}')" = 'Pending Pending'
    expect "the small volume's files" "$(digest_in from-hub)" = "$(hub_control digest/tiny)"

    in_namespace delete pod slow-second --timeout=60s --request-timeout=0 >/dev/null
    hub_control pace/0 >/dev/null
    await_readers slow-first
    expect "the slow volume's files" "$(digest_in slow-first)" = "$(hub_control digest/first)"
    delete_readers
}

many_files_are_mounted_again() {
    local count=20000 begin first
    # Each command of the client has a time limit.
    for ((first = 0; first < count; first += 5000)); do client app put many $((first + 5000)) 1000 "$first"; done
    begin=$SECONDS
    start_reader cold "$1" "$(inline s3://many)"
    say "FIGURE: the first pod with $count files: $((SECONDS - begin)) s"
    time_mount "$count files that the host has" warm "$1" s3://many
    expect "files" "$(in_python warm -c 'import os; print(len(os.listdir("/model")))')" -eq "$count"
    expect "the second pod's files" "$(digest_in warm)" = "$(digest_in cold)"
}

share_of() { awk "BEGIN {printf \"%.4f\", $1 / $2}"; }

# hosts_fetch_once BYTES HOSTS...
hosts_fetch_once() {
    local size=$1 host number expected before
    local -A traffic_before
    shift
    for host; do
        organisation=$system add_counters "$(plugin_on "$host")"
        traffic_before[$host]=$(plugin_traffic "$host")
    done
    for number in 1 2 3 4; do
        for host; do create_reader "$host-$number" "$host" "$(inline hf://acme/large)"; done
    done
    await_readers -l "$test_label=reader"
    target "bytes from the hub" "$(share_of "$(hub_control sent)" "$size")" 1.05 "times the model"
    expected=$(hub_control digest/large)
    for host; do
        target "bytes into $host, for 4 pods" \
            "$(share_of $(($(plugin_traffic "$host") - ${traffic_before[$host]})) "$size")" 1.05 "times the model"
        has_event "$host-1" '^"hf://acme/large": .* waited mostly for' || fail "no event describes the load"
        expect "fills through a proxy" "$(plugin_metric "$host" indirect_fills_total)" -eq 0
        expect "the files on $host" "$(digest_in "$host-4")" = "$expected"
    done

    before=$(plugin_metric "$1" fetched_bytes_total)
    start_reader second "$1" "$(inline hf://acme/large)"
    target "the mount of a further pod" "$(mount_of "$1" second seconds)" 1 s
    delete_readers
    start_reader restarted "$1" "$(inline hf://acme/large)"
    target "the mount of a restarted pod" "$(mount_of "$1" restarted seconds)" 1 s
    expect "bytes fetched for both" $(($(plugin_metric "$1" fetched_bytes_total) - before)) -eq 0
    expect "the volume is read-only" "$(is_read_only restarted)" -eq 1
}

pods_outlast_the_plugin() {
    local expected
    start_reader old "$1" "$(inline hf://acme/small)"
    expected=$(hub_control digest/small)
    k -n "$system" delete pod "$(plugin_on "$1")" --timeout=60s --request-timeout=0 >/dev/null
    expect "the files after the plug-in's end" "$(digest_in old)" = "$expected"

    hub_control commit/small >/dev/null
    install_plugin volumes.sizeLimit=1050Mi
    start_reader new "$1" "$(inline hf://acme/small)"
    expect "a new pod's version" "$(digest_in new)" = "$(hub_control digest/small)"
    expect "a running pod's version" "$(digest_in old)" = "$expected"
    expect "bytes that the new plug-in has fetched, in MiB" $(($(plugin_metric "$1" fetched_bytes_total) / mib)) -eq 8

    hub_control commit/small >/dev/null
    start_reader newer "$1" "$(inline hf://acme/small)"
    hub_control commit/small >/dev/null
    create_reader too-many "$1" "$(inline hf://acme/small)"
    until_true 120 "an event says that there is no room" has_event too-many 'no room on this host.*volumes.sizeLimit'
    in_namespace delete pod old >/dev/null
    await_readers too-many
}

failures_become_events() {
    local mirror=http://media.$organisation.svc:9001
    in_namespace create secret generic token "--from-literal=INFINICACHE_MIRROR_URL=$mirror" \
        "--from-literal=HF_TOKEN=$(hub_control token)" >/dev/null
    in_namespace create secret generic no-cache "--from-literal=INFINICACHE_MIRROR_URL=$hub_url" >/dev/null
    start_reader with-token "$1" "$(inline hf://acme/gated token)"
    create_reader without-token "$1" "$(inline hf://acme/gated)"
    create_reader absent "$1" "$(inline hf://acme/small@absent)"
    create_reader no-cache "$1" "$(inline hf://acme/small no-cache)"
    until_true 120 "a copy of a gated model needs a token" has_event without-token 'PermissionDenied.*HF_TOKEN'
    until_true 120 "an event names the missing revision" has_event absent 'NotFound.*small@absent'
    until_true 120 "another server is refused" has_event no-cache 'not that of a cache'

    # A mirror has no password, so only the plug-in keeps other namespaces out.
    new_namespace intruder
    in_namespace create secret generic media-library-env "--from-literal=INFINICACHE_MIRROR_URL=$mirror" >/dev/null
    create_reader stranger "$1" "$(inline hf://acme/small)"
    until_true 120 "a pod of another namespace is refused" has_event stranger 'access.clients does not select this pod'
    use_namespace mounted
    change_cache "access: {clients: [{podSelector: {}}, {namespaceSelector: {}, podSelector: {matchLabels: {$test_label: reader}}}]}"
    use_namespace intruder
    await_readers stranger
    delete_readers
    use_namespace mounted
}

# Neither the pod nor its claim asks for a read-only mount.
claims_are_mounted() {
    in_namespace create -f - >/dev/null <<YAML
apiVersion: v1
kind: PersistentVolume
metadata: {name: $organisation}
spec:
  capacity: {storage: 1Gi}
  accessModes: [ReadOnlyMany]
  csi:
    driver: infinicache.io
    volumeHandle: $organisation
    volumeAttributes: {source: hf://acme/small}
    nodePublishSecretRef: {name: media-library-env, namespace: $organisation}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata: {name: model}
spec: {accessModes: [ReadOnlyMany], storageClassName: "", volumeName: $organisation, resources: {requests: {storage: 1Gi}}}
YAML
    start_reader claimant "$1" 'persistentVolumeClaim: {claimName: model}'
    expect "the files of a claim" "$(digest_in claimant)" = "$(hub_control digest/small)"
    expect "a claim is read-only" "$(is_read_only claimant)" -eq 1
    delete_readers
    k delete persistentvolume "$organisation" --wait=false >/dev/null
}

long_fills_are_mounted_at_once() {
    local seconds mounted_at
    for seconds in 20 180; do
        hub_control commit/small >/dev/null
        hub_control "pace/$seconds" >/dev/null
        start_reader "slow-$seconds" "$1" "$(inline hf://acme/small)"
        mounted_at=$(date -d "$(mount_of "$1" "slow-$seconds" timestamp)" +%s.%N)
        target "from the hub's last byte of a fill of $seconds s to the mount" \
            "$(awk "BEGIN {printf \"%.2f\", $mounted_at - $(hub_control sent_at)}")" 2 s
        has_event "slow-$seconds" '^fetching "hf://acme/small": .* of 8' || fail "no event shows the progress"
    done
    hub_control pace/0 >/dev/null
}

mount_wakes_the_cache() {
    change_cache 'idle: {hibernateAfter: 1m}'
    until_true 900 "the cache is hibernating" ready_reason_is Hibernated
    until_true 300 "no node or proxy is left" has_no_pods node,proxy
    hub_control commit/small >/dev/null
    start_reader waker "$1" "$(inline hf://acme/small)"
    expect "the files from a cache that was hibernating" "$(digest_in waker)" = "$(hub_control digest/small)"
}

# Applies examples/volume.yaml with the test's hub and image, and with smaller requests.
example_is_mounted() {
    local files
    sed -e "s|{type: HuggingFace}|$hub_mirror|" -e 's|hf://timm/resnet18.a1_in1k|hf://acme/small|' \
        -e "s|busybox:.*|$python_image\n          imagePullPolicy: IfNotPresent|" \
        -e "s|\[sleep, infinity\]|[python3, -c, '$idle_program']|" \
        -e 's|{runtime: Pods}|{runtime: Pods, cpu: 10m}\n  proxies: {cpu: 10m, memory: 512Mi}|' \
        "$here/examples/volume.yaml" >"$scratch/volume.yaml"
    in_namespace apply -f "$scratch/volume.yaml" >/dev/null
    in_namespace rollout status deployment/reader --timeout=600s --request-timeout=0 >/dev/null
    files=$(in_python deployment/reader -c 'import os; print(*sorted(os.listdir("/model")))')
    expect "the files of the example" "$files" = "config.json shards"
    in_namespace delete -f "$scratch/volume.yaml" --cascade=foreground --timeout=300s --request-timeout=0 >/dev/null
}
