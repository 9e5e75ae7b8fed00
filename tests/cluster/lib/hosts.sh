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
