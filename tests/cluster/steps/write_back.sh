# The step for a write-back bucket.

# The origin is a second cache, which refuses the uploads until it gets their bucket.
flushed() {
    local count=4 size=$((2 * mib)) endpoint
    if [ "$(hosts | wc -l)" -lt 3 ]; then skip "requires three hosts" && return; fi
    new_namespace flushed-origin
    create_cache 'access: {authentication: None}, network: {policies: None}'
    await_cache
    start_app app
    endpoint=$(cache_status s3Endpoint)

    new_namespace flushed
    in_namespace create secret generic origin \
        --from-literal=credentials=$'[default]\naws_access_key_id=test\naws_secret_access_key=test\n'
    create_cache "code: {survive: Host}, buckets: [{name: saved, origin: 's3://saved', writeBack: {},
        originEndpoint: '$endpoint', originCredentialsSecretRef: {name: origin, key: credentials}}]"
    await_cache
    start_app app
    client app put saved "$count" "$size"
    until_true 120 "the failing flush is reported" condition_is WriteBack reason FlushFails
    replace_all_pods
    expect "unflushed objects lost in the update" "$(client app missing saved "$count" "$size")" -eq 0
    in_namespace delete cache media --wait=false
    until_true 60 "the deletion waits" condition_is Reconciling reason Flushing

    use_namespace flushed-origin
    change_cache 'buckets: [{name: saved}]'
    k -n "$ns-flushed" wait cache/media --for=delete --timeout=600s --request-timeout=0
    in_namespace rollout status deployment/media-proxy --timeout=300s --request-timeout=0
    expect "objects that the origin lacks" "$(client app missing saved "$count" "$size")" -eq 0
}
