# The steps for content that comes from a hub or a registry.

# The most that an upstream may send for cached content, in listings and revalidations.
metadata_bytes=100000

preloaded() {
    local size=$((4 * mib)) before after pods
    new_namespace preloaded
    start_upstream "$size"
    create_cache "mirrors: [$hub_mirror, $registry_mirror], buckets: [$hub_bucket],
        preload: [{source: weights/shards/}, {source: 'hf://acme/model@main', pin: true},
                  {source: 'oci://registry.test/acme/image:latest'}]"
    in_namespace wait cache/media --for=condition=Preloaded --timeout=300s --request-timeout=0
    expect "sources with a size in the status" "$(cache_status 'preload[*].size' | wc -w)" -eq 3
    expect "loaded" "$(cache_status 'preload[*].loaded')" = "$(cache_status 'preload[*].size')"
    expect "pinned bytes, in models" $(($(leader_metric pinned_bytes) / size)) -eq 1

    start_app app
    before=$(upstream_bytes)
    expect "bytes from the upstreams before the first read" "$before" -ge $((3 * size))
    client app model_from_bucket "$size"
    client app model_from_mirror "$size"
    client app layer_from_mirror "$size"
    after=$(upstream_bytes)
    expect "bytes from the upstreams for reading it all" $((after - before)) -lt "$metadata_bytes"

    pods=$(processes_of node,proxy | xargs)
    change_cache "preload: [{source: 'hf://acme/weights@main/*0.safetensors', pin: true}]"
    until_true 300 "only the matching file is loaded" status_is 'preload[*].loaded' 2Mi
    expect "pods and restarts" "$(processes_of node,proxy | xargs)" = "$pods"

    change_cache "preload: [{source: 'hf://acme/absent@main'}]"
    until_true 300 "the status has the new source" status_is 'preload[*].source' hf://acme/absent@main
    expect "Preloaded, for a model that does not exist" "$(condition Preloaded status)" != True
}

# Reads the bucket, and succeeds if the hub sent no weights for that.
bucket_is_cached() {
    local before after
    before=$(upstream_bytes) || return
    client app model_from_bucket "$1" || fail "cannot read the model"
    after=$(upstream_bytes) && [ $((after - before)) -lt "$metadata_bytes" ]
}

hub() {
    local size=$((8 * mib))
    new_namespace hub
    start_upstream "$size"
    create_cache "buckets: [$hub_bucket]"
    await_cache
    start_app app
    expect "the top level of the bucket" "$(client app top_level weights)" = "README.md config.json shards/"
    expect "bytes from the hub for a listing" "$(upstream_bytes)" -lt "$metadata_bytes"
    until_true 120 "the model is read from the cache" bucket_is_cached "$size"
}

sized() {
    local size=$((2048 * mib))
    new_namespace sized
    start_upstream "$mib" "$size"
    create_cache "capacity: 2Gi, nodes: {memory: null, cpu: null}, proxies: null, mirrors: [$hub_mirror],
        preload: [{source: 'hf://acme/large@main', pin: true}]"
    until_true 900 "the model is preloaded" condition_is Preloaded status True
    say "the sizes are $(cache_status sizes), and $(cache_status pinnable) can be pinned"
    expect "pinned bytes" "$(leader_metric pinned_bytes)" -ge "$size"
    start_app app
    target "bytes from the hub" "$(awk "BEGIN {print $(upstream_bytes) / $size}")" 1.05 "times the model"
    expect "PreloadFailed events" "$(in_namespace get events --field-selector reason=PreloadFailed -o name)" = ''
}
