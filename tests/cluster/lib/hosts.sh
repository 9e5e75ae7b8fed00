# The cluster's hosts.

# Prints the hosts without taints. Those that are cordoned or not ready have one.
hosts() { k get nodes -o go-template='{{range .items}}{{if not .spec.taints}}{{.metadata.name}}{{"\n"}}{{end}}{{end}}'; }
has_host() { hosts | grep -Fx "$1" >/dev/null; }
lacks_host() { ! has_host "$1"; }

# Prints the label that selects the host $1, which some clouds set to another value than its name.
hostname_of() { k get node "$1" -o jsonpath='{.metadata.labels.kubernetes\.io/hostname}'; }
zone_of() { k get node "$1" -o jsonpath='{.metadata.labels.topology\.kubernetes\.io/zone}'; }

dead_host=
kill_the_host() {
    dead_host=$1
    "${kill_host[@]}" "$1"
    say "killed the host $1"
}
revive() {
    [ -z "$dead_host" ] || "${revive_host[@]}" "$dead_host"
    dead_host=
}

# Sets $victim to a host that may be killed and $safe to another, or skips the step and fails.
choose_victim() {
    if [ ${#kill_host[@]} -eq 0 ] || [ ${#revive_host[@]} -eq 0 ] || [ ${#killable_hosts[@]} -eq 0 ]; then
        skip "requires KILL_HOST, REVIVE_HOST and KILLABLE_HOSTS" && return 1
    fi
    if [ "$(hosts | wc -l)" -lt 3 ]; then skip "requires three hosts" && return 1; fi
    victim=${killable_hosts[RANDOM % ${#killable_hosts[@]}]}
    has_host "$victim" || fail "KILLABLE_HOSTS: $victim is not a schedulable host"
    safe=$(hosts | grep -Fxv "$victim" | sed -n 1p)
}

# The label of clients and origins, which a drain leaves alone.
test_label=infinicache.io/test

# Evicts the pods of the host $1, and admits new ones again.
drain() {
    local status=0
    kubectl drain "$1" --pod-selector "!$test_label" --ignore-daemonsets --delete-emptydir-data --timeout=600s \
        >"$scratch/drain" 2>&1 || status=$?
    k uncordon "$1" >/dev/null
    [ "$status" -eq 0 ] || fail "cannot drain $1: $(tail -n 5 "$scratch/drain")"
}
