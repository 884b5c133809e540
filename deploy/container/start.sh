#!/usr/bin/env bash
# Starts one container of a cluster, under Compose and under Kubernetes alike. docs/guides/compose-and-kubernetes.md describes the whole.
#
# Containers pass things to each other in boxes. A box is a volume below /boxes, or a Secret.
#   admin   admin.yaml, the first admin's login
#   nodes   the cluster's id, and a token for each node that has yet to join
#   hosts   a token for each host that has yet to join; hosts see no other box
# Tokens and keys travel only through pipes and files, since any process can read arguments.
set -euo pipefail

usage() {
  cat <<'TEXT'
Usage: stratavore-start COMMAND

  node, host            join if that is still to do, then run
  join node|host        only join; the first node founds the cluster instead
  admin                 make the tokens for nodes and hosts that are not in the cluster
  health node|host|admin
  alive                 succeed if the node answers, even without a leader
  PROGRAM [ARGUMENT]... run any other program

Variables:
  FARM_NODES    the names of all nodes, separated by spaces; the first founds the cluster
  FARM_HOSTS    the names of all hosts (admin)
  FARM_NAME     this container's name among them; by default its host name
  FARM_DOMAIN   what follows a node's name in DNS, if anything
  FARM_IPS      a node's own addresses, separated by commas; it is not ready before DNS gives one of them
  FARM_SLOTS    how many runners a host takes, fixed when it joins
  FARM_SECRETS  keep the boxes in the Kubernetes Secrets FARM_SECRETS-BOX
  FARM_DATA, FARM_BOXES, FARM_ACCOUNT
                the directories of the data, the boxes and the service account
TEXT
}

name=${FARM_NAME:-$HOSTNAME}
read -r -a nodes <<<"${FARM_NODES:-}"
read -r -a hosts <<<"${FARM_HOSTS:-}"
secrets=${FARM_SECRETS:-}
data=${FARM_DATA:-/data}
boxes=${FARM_BOXES:-/boxes}
account=${FARM_ACCOUNT:-/var/run/secrets/kubernetes.io/serviceaccount}
scratch=${TMPDIR:-/tmp}
grpc_port=50051 join_port=50054

say() { printf '%s\n' "$*" >&2; }

# For loops: says a thing again only after something else was said.
last_said=
say_once() {
  [[ $* == "$last_said" ]] || say "$@"
  last_said=$*
}

fail() {
  printf 'error: %s\ncause: %s\nnext: %s\n' "$@" >&2
  exit 2
}

# Unlike a plain sleep, this lets a trap run at once.
pause() {
  sleep "$1" &
  wait $! || true
}

address_of() { echo "$1${FARM_DOMAIN:+.$FARM_DOMAIN}"; }

# servers PORT [EXCEPT]: the nodes as HOST:PORT,…
servers() {
  local node list=
  for node in "${nodes[@]}"; do
    [[ $node == "${2:-}" ]] || list+=,$(address_of "$node"):$1
  done
  echo "${list#,}"
}

# --- Boxes

# secret_request BOX [OPTION OF curl]...
secret_request() {
  local server=$KUBERNETES_SERVICE_HOST secret=$secrets-$1
  [[ $server != *:* ]] || server=[$server]
  curl --silent --show-error --fail --max-time 20 --noproxy '*' --cacert "$account/ca.crt" \
    --header @<(printf 'Authorization: Bearer %s\n' "$(<"$account/token")") "${@:2}" \
    "https://$server:$KUBERNETES_SERVICE_PORT/api/v1/namespaces/$(<"$account/namespace")/secrets/$secret" || {
    say "error: cannot use the Secret $secret"
    say "next: check that it exists, and that this pod's service account may get and patch it; 'helm upgrade' restores both"
    return 1
  }
}

secret_patch() {
  secret_request "$1" --request PATCH --header 'Content-Type: application/merge-patch+json' --data-binary @- >/dev/null
}

# box_get BOX KEY: prints nothing for a missing key, and fails if the box cannot be read. Founding relies on that difference.
box_get() {
  if [[ $secrets ]]; then
    secret_request "$1" | jq --join-output --arg key "$2" '.data[$key] // "" | @base64d'
  elif [[ -e $boxes/$1/$2 || ! -x $boxes/$1 ]]; then
    cat "$boxes/$1/$2"
  fi
}

# box_put BOX KEY <VALUE
box_put() {
  if [[ $secrets ]]; then
    jq --raw-input --slurp --arg key "$2" '{data: {($key): @base64}}' | secret_patch "$1"
  else
    local part=$boxes/$1/.$2.$name
    if ! { (umask 077 && cat >"$part") && sync "$part" && mv "$part" "$boxes/$1/$2" && sync "$boxes/$1"; }; then
      say "error: cannot write $boxes/$1/$2"
      say "next: mount a volume at $boxes/$1 that user $UID can write"
      return 1
    fi
  fi
}

box_drop() {
  if [[ $secrets ]]; then
    jq --null-input --arg key "$2" '{data: {($key): null}}' | secret_patch "$1"
  else
    rm -f "$boxes/$1/$2"
  fi
}

# --- Joining

need_nodes() {
  ((${#nodes[@]})) || fail "cannot start $name" "FARM_NODES is empty" "set it to the names of all nodes, separated by spaces"
}

need_data() {
  [[ -w $data ]] || fail "cannot start $name" "user $UID cannot write $data" "mount a volume there that belongs to this user"
}

# join_with_token BOX ADVICE COMMAND...: waits for this container's token, and gives it to COMMAND until that succeeds.
join_with_token() {
  local token refused='' code advise_at=$((SECONDS + 30))
  # A mounted Secret, which has this link, shows a change only after a minute or two. Advice before that would be a false alarm.
  [[ ! -e $boxes/$1/..data ]] || advise_at=$((SECONDS + 180))
  say "$name waits for its token"
  while :; do
    token=$(box_get "$1" "$name") || token=
    if [[ $token && $token != "$refused" ]]; then
      code=0
      printf '%s\n' "$token" | "${@:3}" --token-file - || code=$?
      case $code in
        0) return ;;
        2) exit 2 ;;
        4) refused=$token ;;
        *) pause 5 ;;
      esac
    elif ((SECONDS > advise_at)); then
      say_once "$name has no usable token yet; next: read the log of the admin container. $2"
    fi
    pause 2
  done
}

# Each of three traces forbids founding, so that a lost volume, or two, cannot split the farm into two clusters.
cluster_exists() {
  local id login node
  id=$(box_get nodes cluster.id) || exit 1
  login=$(box_get admin admin.yaml) || exit 1
  [[ -z $id$login ]] || return 0
  for node in "${nodes[@]:1}"; do
    # shellcheck disable=SC2016 # The inner shell expands them.
    timeout 3 bash -c ': <"/dev/tcp/$0/$1"' "$(address_of "$node")" "$join_port" 2>/dev/null && return 0
  done
  return 1
}

found_cluster() {
  # An interrupted init leaves files that the next one refuses. Nobody has learned of that cluster.
  rm -rf "$data/founding"
  stratavored init --data-dir "$data/founding" --advertise "$(address_of "$name")" >/dev/null
  mv --no-target-directory "$data/founding" "$data/node"
  sync "$data"
  say "$name has founded the cluster"
}

join_node() {
  need_nodes
  need_data
  [[ " ${nodes[*]} " == *" $name "* ]] ||
    fail "cannot start node $name" "it is not in FARM_NODES (${nodes[*]})" "add it there for all containers, or correct its host name"
  if [[ ! -e $data/node/node.json ]]; then
    if [[ $name == "${nodes[0]}" ]] && ! cluster_exists; then
      found_cluster
    elif ((${#nodes[@]} == 1)); then
      fail "$name does not found a second cluster" "its volume is empty, but it has founded one before" \
        "restore a backup into $data/node, or delete all volumes and Secrets of this cluster to begin anew"
    else
      [[ $name != "${nodes[0]}" ]] || say "$name has an empty volume, but the cluster exists: it will join, not found another"
      join_with_token nodes "If this node has lost its volume, remove the old one with 'stratavore cluster remove ID --allow-even'." \
        stratavored join --data-dir "$data/node" --advertise "$(address_of "$name")" --server "$(servers $join_port "$name")"
    fi
  fi
  leave_traces
}

# Repeated at each start, so that a box that was lost is filled again.
leave_traces() {
  local login
  jq --raw-output .cluster_id "$data/node/node.json" | box_put nodes cluster.id
  [[ -e $data/node/admin.yaml ]] || return 0
  login=$(box_get admin admin.yaml)
  # The one in the box is newer: the admin container renews it.
  [[ $login ]] || box_put admin admin.yaml <"$data/node/admin.yaml"
}

join_host() {
  need_nodes
  need_data
  mkdir -p "$data/home"
  [[ ! -e $data/host/agent.json ]] || return 0
  join_with_token hosts "If this host has lost its volume, remove the old one with 'stratavore hosts remove $name'." \
    stratavore-agent join --data-dir "$data/host" --name "$name" --server "$(servers $join_port)" ${FARM_SLOTS:+--slots "$FARM_SLOTS"}
}

# --- Running

run_node() {
  # Under Kubernetes an init container has joined, and a node that has its data must not depend on the API server.
  [[ $secrets && -e $data/node/node.json ]] || join_node
  exec stratavored run --data-dir "$data/node"
}

# Runners end with the container. So a crashed agent is started again inside it, and a stop is announced to the cluster,
# which then continues the sessions elsewhere without waiting for their hold.
run_host() {
  local agent code
  join_host
  trap stop_host TERM INT
  while :; do
    stratavore-agent run --data-dir "$data/host" &
    agent=$! code=0
    echo "$agent" >"$scratch/agent.pid"
    wait "$agent" || code=$?
    rm -f "$scratch/agent.pid"
    # As in the systemd unit: after these, a person must act.
    case $code in 2 | 5 | 20) exit "$code" ;; esac
    say "the agent has exited with $code; it is started again, and takes over its runners"
    pause 1
  done
}

stop_host() {
  trap '' TERM INT
  local code=0
  stratavore-agent stop --data-dir "$data/host" --runners --shutdown || code=$?
  exit "$code"
}

# --- The admin container

ask() { stratavore "$@" --output json --timeout 15s; }

# tend ROLE NAME BOX STATE UNUSED_TOKENS: keeps a usable token in the box while the member is missing, and none once it is up.
tend() {
  local role=$1 member=$2 box=$3 state=$4 unused=$5 token
  token=$(box_get "$box" "$member") || return
  case $state in
    up) [[ -z $token ]] || box_drop "$box" "$member" ;;
    # Its join may have been cut off, and can be repeated only with the same token.
    down) ;;
    missing)
      local id
      for id in $unused; do [[ $token != *".$id."* ]] || return 0; done
      # Long enough for a kubelet, which takes a minute or two to show a changed Secret.
      token=$(ask token create --role "$role" --ttl 10m | jq --exit-status --raw-output '.items[0].token') || return
      printf '%s\n' "$token" | box_put "$box" "$member" || return
      say "made a token for $role $member"
      ;;
  esac
}

# Looks at every member once, and succeeds if all are up.
tend_all() {
  local listed_nodes listed_hosts member state box unused awaited=()
  # Tokens first: otherwise a member that joins in between seems missing with a used token, and gets a spare one.
  unused=$(ask token list | jq --raw-output '.items[] | select(.state == "unused") | .id') || return
  listed_nodes=$(ask cluster status) && listed_hosts=$(ask hosts list) || return
  for member in "${nodes[@]}"; do
    state=$(jq --raw-output --arg address "$(address_of "$member"):$grpc_port" \
      '[.items[] | select(.address == $address)] | if . == [] then "missing" elif any(.reachable) then "up" else "down" end' <<<"$listed_nodes")
    tend node "$member" nodes "$state" "$unused" && [[ $state == up ]] || awaited+=("$member ($state)")
  done
  for member in "${hosts[@]}"; do
    state=$(jq --raw-output --arg name "$member" \
      '[.items[] | select(.name == $name)] | if . == [] then "missing" elif any(.state == "ready") then "up" else "down" end' <<<"$listed_hosts")
    # Sessions can read their host's volumes, so each host has its own. They cannot read the Secret: only an init container mounts it.
    if [[ $secrets ]]; then box=hosts; else box=$member; fi
    tend host "$member" "$box" "$state" "$unused" && [[ $state == up ]] || awaited+=("$member ($state)")
  done
  if ((${#awaited[@]})); then
    say_once "waiting for ${awaited[*]}"
    return 1
  fi
  say_once "all nodes and hosts are up"
}

run_admin() {
  local login
  need_nodes
  umask 077
  export STRATAVORE_CONTEXT=${STRATAVORE_CONTEXT:-$scratch/admin.yaml} STRATAVORE_CLUSTER=${STRATAVORE_CLUSTER:-$(servers $grpc_port)}
  rm -f "$scratch/formed"
  until login=$(box_get admin admin.yaml) && [[ $login ]]; do
    say_once "waiting for the admin's login, which ${nodes[0]} provides when it starts"
    pause 2
  done
  printf '%s\n' "$login" >"$STRATAVORE_CONTEXT"
  while :; do
    local interval=2
    if tend_all; then
      touch "$scratch/formed"
      interval=15
    else
      rm -f "$scratch/formed"
    fi
    # The command line renews its certificate, and follows a new CA, in this file.
    if [[ $(<"$STRATAVORE_CONTEXT") != "$login" ]]; then
      local renewed
      renewed=$(<"$STRATAVORE_CONTEXT")
      if printf '%s\n' "$renewed" | box_put admin admin.yaml; then login=$renewed; fi
    fi
    pause "$interval"
  done
}

# --- Health

probe() { curl --silent --show-error --fail-with-body --max-time 5 --noproxy '*' "http://127.0.0.1:9091/$1"; }

# A restarted node remembers its leader and calls itself ready, although the leader still dials the old pod's address.
# One success is enough, so that a later failure of DNS does not take every node out of the service.
is_in_dns() {
  [[ ${FARM_IPS:-} && ! -e $scratch/in-dns ]] || return 0
  # Only DNS, since a pod's /etc/hosts has its own name.
  getent --service hosts:dns ahosts "$(address_of "$name")" | grep --word-regexp --fixed-strings "${FARM_IPS//,/$'\n'}" >/dev/null &&
    touch "$scratch/in-dns"
}

unhealthy() {
  say "$1; next: ${2:-read the log of this container}"
  exit 1
}

# While it waits, a container has nothing to finish.
trap 'exit 0' TERM INT

case $* in
  node) run_node ;;
  host) run_host ;;
  admin)
    # In the background, since a trap would wait for a request to nodes that have stopped already.
    run_admin &
    trap 'kill $!; exit 0' TERM INT
    wait $!
    ;;
  'join node') join_node ;;
  'join host') join_host ;;
  'health node')
    is_in_dns || unhealthy "the others cannot reach this node, since DNS does not give its address for $(address_of "$name")" \
      "wait a minute, then check the cluster's DNS and the chart's clusterDomain"
    probe readyz || unhealthy "the node is not ready"
    ;;
  'health host') [[ -e $scratch/agent.pid && -d /proc/$(<"$scratch/agent.pid") ]] || unhealthy "the agent does not run" ;;
  'health admin') [[ -e $scratch/formed ]] || unhealthy "not all nodes and hosts are up" ;;
  alive) probe healthz || unhealthy "the node does not answer" ;;
  '' | help | --help | -h) usage ;;
  *)
    if [[ $1 == join ]] || ! type -P "$1" >/dev/null; then
      fail "cannot run '$*'" "it is neither a command of this script nor a program" "run 'stratavore-start help'"
    fi
    exec "$@"
    ;;
esac
