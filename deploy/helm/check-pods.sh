#!/usr/bin/env bash
# Runs the chart on real pods, with sessions of the real Claude Code. Needs root, Debian 12 and Linux 6.3, and no registry.
#   deploy/helm/check-pods.sh PROGRAMS_DIR
# Root only builds the images. Kubernetes runs as an unprivileged user, in a user namespace whose network has no way out.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=deploy/container/check-common.sh
source "$here/../container/check-common.sh"
# shellcheck source=deploy/helm/kubernetes.sh
source "$here/kubernetes.sh"
chart=$here/stratavore
images=(--set 'image=localhost/stratavore:latest,hosts.image=localhost/agents:1')
# The default requests do not fit a machine with two cores.
small=(--set 'nodes.resources.requests.cpu=10m,hosts.resources.requests.cpu=10m')

save_images() {
  mkdir "$work/pause"
  printf 'FROM localhost/base:1\nUSER 65535:65535\nENTRYPOINT ["sleep", "infinity"]\n' >"$work/pause/Containerfile"
  build pause:1 "$work/pause"
  podman tag localhost/stratavore:latest localhost/stratavore:next
  podman save --quiet --multi-image-archive --output "$work/images.tar" localhost/{pause:1,agents:1,stratavore:latest,stratavore:next}
}

release() { must helm "$1" farm "$chart" --wait --timeout 10m "${@:2}"; }
enforce() { must kubectl label --overwrite namespace farm "pod-security.kubernetes.io/enforce=$1"; }
pod_ids() { kubectl get pods --selector "app.kubernetes.io/component=$1" --output json | jq --raw-output '.items[].metadata.uid'; }
field() { person "${@:2}" --output json | jq --exit-status --raw-output "$1"; }

is_whole() {
  [[ $(cluster_id) == "$cluster" ]] &&
    shows '[.items[] | .reachable and .voter] == [true, true, true]' cluster status &&
    shows '[.items[].state] == ["ready", "ready"]' hosts &&
    kubectl wait --for condition=Ready pods --all --timeout 10s
}

# A container that crashes and is started again would otherwise go unnoticed.
expect_whole() {
  eventually "$1" is_whole
  kubectl get pods --output json | jq --exit-status '[.. | .restartCount? // 0] | add == 0' >/dev/null || wrong "a container has crashed"
}

# A forwarded port ends with its pod, and the service's address does not.
use_service() {
  STRATAVORE_CLUSTER=$(kubectl get service farm-api --output 'jsonpath={.spec.clusterIP}'):50051
}

check_forming() {
  must kubectl create namespace farm
  enforce restricted
  release install "${images[@]}" "${small[@]}"
  ok "the chart is installed under the restricted security standard"
  # As the chart's notes say.
  kubectl port-forward service/farm-api 50051 50054 &>logs/port-forward &
  local forward=$!
  eventually "the ports are forwarded" grep --quiet 50054 logs/port-forward
  kubectl exec deployment/farm-admin -- stratavore token create --role user --as admin 2>/dev/null | sed -n 1p |
    must person login --server 127.0.0.1 --token-file - --name farm --user you
  export STRATAVORE_CLUSTER=127.0.0.1:50051
  cluster=$(cluster_id)
  expect_whole "a person outside sees three voters and two ready hosts"
  kill $forward
  use_service
  eventually "these hosts offer no sandboxes" hosts_have no-sandbox:
  serve_model $machine
  start_session plain --isolation process
  turn plain installed
}

check_deleted_leader() {
  local leader
  leader=$(field '.items[] | select(.role == "leader").address | split(".")[0]' cluster status)
  must kubectl delete pod "$leader"
  eventually "the leader's pod is deleted, and a new one is ready" kubectl wait --for condition=Ready "pod/$leader"
  prints "$(kubectl get pod "$leader" --output 'jsonpath={.status.podIP}') " \
    kubectl exec deployment/farm-admin -- getent ahosts "$leader.farm-node.farm.svc.cluster.local" ||
    wrong "$leader is ready before the others can find it"
  turn plain leader-deleted
  expect_whole "the deleted leader $leader is back"
}

check_upgrade() {
  local nodes hosts
  nodes=$(pod_ids node) hosts=$(pod_ids host)
  release upgrade --reuse-values --set image=localhost/stratavore:next,config.log.level=info
  ! grep --quiet --fixed-strings "$nodes" <<<"$(pod_ids node)" || wrong "helm upgrade has left a node's old pod"
  [[ $(pod_ids host) == "$hosts" ]] || wrong "helm upgrade has replaced a host's pod"
  expect_whole "helm upgrade has replaced every node's pod, and no host's"
  turn plain upgraded
}

# delete_host_of SESSION
delete_host_of() {
  local host
  host=$(field '.items[0].host' sessions show "$1")
  must kubectl delete pod "$host"
  expect_whole "the deleted $host is back"
  eventually "$1 continues by itself" session_is "$1" '.state == "idle"'
}

# try_sandbox NAME CHANGE: tries a sandbox in a pod like a host's, whose spec jq has changed, and prints the outcome.
try_sandbox() {
  kubectl get statefulset farm-host --output json | jq --arg name "$1" --arg script "${empty_sandbox[*]} && echo works; true" '
    .spec.template.spec | del(.initContainers, .volumes) | .restartPolicy = "Never"
    | .containers[0] |= {name, image, imagePullPolicy, securityContext, command: ["sh", "-c", $script]}
    | {apiVersion: "v1", kind: "Pod", metadata: {name: $name}, spec: ('"$2"')}' | kubectl create --filename - || return
  kubectl wait --for 'jsonpath={.status.phase}=Succeeded' "pod/$1" --timeout 2m
  kubectl logs "$1"
  kubectl delete pod "$1"
}

# gives TEXT NAME CHANGE
gives() { prints "$1" try_sandbox "${@:2}" || wrong "the pod $2 should give '$1': $(<"$work/printed")"; }

check_privileges() {
  release upgrade --reuse-values --set hosts.sandboxes.enabled=true
  enforce baseline
  gives 'violates PodSecurity' baseline .
  enforce privileged
  gives works unchanged .
  gives 'new namespace' default-seccomp 'del(.containers[0].securityContext.seccompProfile)'
  gives 'mount proc' masked 'del(.containers[0].securityContext.procMount)'
  gives hostUsers shared-users 'del(.hostUsers)'
  ok "sandboxes need the seccomp setting, the unmasked /proc and the user namespace"
}

check_sandboxes() {
  local host
  install -D "$here/../container/seccomp.json" /var/lib/kubelet/seccomp/stratavore.json
  release upgrade --reuse-values --set hosts.sandboxes.seccompProfile=stratavore.json
  for host in farm-host-0 farm-host-1; do
    must person hosts drain $host
    must kubectl delete pod $host
    must person hosts uncordon $host
    expect_whole "$host is drained and replaced"
  done
  check_sandbox
  expect_confined kubectl exec farm-host-0 --container host --
  turn plain drained
  delete_host_of boxed
  turn boxed host-deleted
}

check_reinstalling() {
  helm get values farm --output yaml >values.yaml
  must helm uninstall farm --wait --cascade foreground
  must kubectl wait --for delete pods --all --timeout 3m
  release install --values values.yaml
  use_service
  expect_whole "the same cluster is back after helm uninstall and helm install"
  eventually "boxed continues by itself" session_is boxed '.state == "idle"'
  turn boxed reinstalled
}

show_logs() {
  tail --lines 5 logs/*
  kubectl get pods --output wide
  kubectl events --types Warning | tail --lines 20
  kubectl logs --selector app.kubernetes.io/name=stratavore --all-containers --prefix --ignore-errors --tail 20
  person sessions
}

case ${1:-} in
  --build)
    work=$2 programs=$2/programs
    build_images
    save_images
    # conda's runc finds its library only below the cache's own path.
    mount --bind "$cache/pods/lib/libseccomp.so.2" "/usr/lib/$(uname -m)-linux-gnu/libseccomp.so.2"
    run_unprivileged helm/check-pods.sh --run "$cache/pods" "$cache/kubernetes"
    ;;
  --run)
    work=$2 programs=$2/programs
    export KUBECONFIG=$work/kubeconfig
    prepare_machine
    mkdir logs
    trap '(($? == 0)) || show_logs >&2 || true' EXIT
    trap 'exit 130' INT TERM
    start_control_plane
    start_kubelet images.tar
    start_network
    make_volumes 5
    check_forming
    check_deleted_leader
    check_upgrade
    check_privileges
    check_sandboxes
    check_reinstalling
    ;;
  *)
    prepare "$@"
    "$project/chaos/tools/kubernetes.sh" pods
    # Every process and mount ends with these namespaces, however the check ends.
    unshare --pid --mount-proc --fork --kill-child "$0" --build "$work"
    ;;
esac
