# Installs the CSI plug-in, and starts pods with volumes in the namespace $organisation.

# plugin_values ENTRY: prints the chart's values for an entry of KUBELET_DIRS.
plugin_values() {
    local host=${1%%=*} values="volumes.enabled=true,volumes.kubeletDir=${1#*=}${volume_values:+,$volume_values}"
    [ "$host" = "$1" ] || values+=",volumes.nodeSelector.kubernetes\\.io/hostname=$(hostname_of "$host")"
    echo "$values"
}
# plugin_manifests ENTRY VALUES [CHART]: prints the chart's manifests for an entry of KUBELET_DIRS.
plugin_manifests() {
    local host=${1%%=*} rename=
    if [ "$host" != "$1" ]; then
        rename="/^kind: DaemonSet/,/^spec:/s/\"name\":\"infinicache-csi\"/\"name\":\"infinicache-csi-$host\"/"
    fi
    helm template infinicache "${3:-$here/deploy/chart}" --namespace "$system" --kube-version 1.32.0 \
        --show-only templates/volumes.yaml --set "$(plugin_values "$1"),$2" | sed "$rename"
}
# install_plugin VALUES: installs or updates the plug-in.
install_plugin() {
    local entry
    allow_plugin
    for entry in "${kubelet_dirs[@]}"; do plugin_manifests "$entry" "volumes.image=$csi_image,$1" | k apply -f - >/dev/null; done
    await_plugin
}
allow_plugin() { k label namespace "$system" --overwrite pod-security.kubernetes.io/enforce=privileged >/dev/null; }
await_plugin() {
    local set
    for set in $(k -n "$system" get daemonsets -l app.kubernetes.io/component=csi -o name); do
        k -n "$system" rollout status "$set" --timeout=180s --request-timeout=0 >/dev/null
    done
}
remove_plugin() {
    local entry
    for entry in "${kubelet_dirs[@]}"; do plugin_manifests "$entry" volumes.medium=Disk | k delete --ignore-not-found -f - >/dev/null; done
}

plugin_on() {
    k -n "$system" get pods -l app.kubernetes.io/component=csi --field-selector "spec.nodeName=$1" -o jsonpath='{.items[0].metadata.name}'
}
plugin_metric() { organisation=$system metric "$(plugin_on "$1")" "csi_$2"; }
plugin_is_idle() { [ "$(plugin_metric "$1" in_use_bytes)" = 0 ]; }
# plugin_traffic HOST: prints the bytes that its plug-in has received and sent, after add_counters.
plugin_traffic() { organisation=$system traffic "$(plugin_on "$1")"; }
# mount_of HOST POD FIELD: prints a field of the plug-in's log entry for the pod's mount.
mount_of() {
    k -n "$system" logs "$(plugin_on "$1")" -c csi | grep '"event":"mounted"' | grep "\"pod\":\"$2\"" |
        sed -n "\$s/.*\"$3\":\"\\{0,1\\}\\([^\",}]*\\).*/\\1/p"
}

# inline SOURCE [SECRET]: prints the fields of an inline volume.
inline() {
    echo "csi: {driver: infinicache.io, readOnly: true, volumeAttributes: {source: '$1'},
                nodePublishSecretRef: {name: ${2:-media-library-env}}}"
}

# create_reader NAME HOST FIELDS [COMMAND]: creates a pod that has the volume with these fields at /model.
create_reader() {
    local command=${4:-"[python3, -c, '$idle_program']"}
    in_namespace create -f - >/dev/null <<YAML
apiVersion: v1
kind: Pod
metadata: {name: $1, labels: {$test_label: reader}}
spec:
  nodeName: $2
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  containers:
    - {name: python, image: "$python_image", imagePullPolicy: IfNotPresent, securityContext: $context,
       command: $command, resources: {requests: {cpu: 1m}},
       workingDir: /tests/programs, env: [{name: PYTHONPATH, value: /tests/clients}],
       volumeMounts: [
         {name: model, mountPath: /model},
         {name: programs, mountPath: /tests/programs},
         {name: mirrors, mountPath: /tests/clients/mirrors}]}
  volumes:
    - {name: model, $3}
    - {name: programs, configMap: {name: programs}}
    - {name: mirrors, configMap: {name: mirrors}}
YAML
}
await_readers() { in_namespace wait pods "$@" --for=condition=Ready --timeout=600s --request-timeout=0 >/dev/null; }
start_reader() { create_reader "$@" && await_readers "$1"; }
delete_readers() { in_namespace delete pods -l "$test_label=reader" --timeout=180s --request-timeout=0 >/dev/null; }
digest_in() { in_python "$1" models.py digest /model; }
is_read_only() { in_python "$1" -c 'import os; print(os.statvfs("/model").f_flag & os.ST_RDONLY)'; }
# has_event POD PATTERN
has_event() {
    in_namespace get events --field-selector "involvedObject.name=$1" -o jsonpath='{range .items[*]}{.message}{"\n"}{end}' |
        grep -E "$2" >/dev/null
}

# start_models BYTES: starts the hub of pods/models.py, and sets $hub_url and $hub_mirror.
start_models() {
    local address
    start_python hub '' "command: [python3, models.py, serve, '$1'], readinessProbe: {httpGet: {path: /control/sent, port: 8000}}"
    address=$(in_namespace get pod hub -o jsonpath='{.status.podIP}')
    hub_url=http://$address:8000
    hub_mirror="{type: HuggingFace, url: '$hub_url', originRedirectHosts: ['$address:8001'], revalidateAfter: 1s}"
}
hub_control() { in_python hub models.py get "$hub_url/control/$1"; }
