#!/usr/bin/env bash
# Builds the image and runs the compose files with podman. Needs root and Debian 12, and no registry: the base image and the
# stand-ins for Postgres and RabbitMQ are made from this machine's apt sources.
#   deploy/container/check.sh PROGRAMS_DIR
# podman gets its own storage and namespaces, so the machine's containers and firewall stay as they are.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=deploy/container/check-common.sh
source "$here/check-common.sh"

build_stand_ins() {
  local server
  for server in postgres rabbitmq; do build $server:1 "$here/stand-ins" --build-arg BASE=localhost/base:1 --target $server; done
}

container() { echo "stratavore-$1-1"; }
inside() { podman exec "$(container "$1")" "${@:2}"; }
address() { podman inspect --format '{{range .NetworkSettings.Networks}}{{.IPAddress}} {{end}}' "$(container "$1")"; }

# Without systemd, podman runs health checks only when it is asked to.
all_healthy() {
  local service
  for service in $(compose config --services); do podman healthcheck run "$(container "$service")" || return; done
}

is_whole() {
  [[ $(cluster_id) == "$cluster" ]] &&
    shows '[.items[] | .reachable and .voter] == [true, true, true]' cluster status &&
    shows '[.items[].state] == ["ready", "ready"]' hosts && all_healthy
}

# launch NAME HOST SCRIPT: the script's output must end up as "NAME on HOST".
launch() {
  person launch demo --detach --name "$1" --host "$2" -- sh -c "echo $1 on \$(hostname); ${3:-}" >/dev/null 2>"$work/last" || wrong "$(<"$work/last")"
  eventually "a command's output is read: $1 on $2" prints "$1 on $2" person logs "$1"
}

lose_volume() {
  compose rm --stop --force "$1" >/dev/null
  podman volume rm "stratavore_$1" >/dev/null
  compose up --detach --no-deps "$1"
}

check_forming() {
  compose up --detach
  eventually "the cluster has formed, and every container is healthy" all_healthy
  log_in_to_compose
  cluster=$(cluster_id)
  eventually "a person outside sees three voters and two ready hosts" is_whole
  person status
  person new demo --path /data/home &>/dev/null
  launch first host-1
  launch second host-2 '(sleep 1 &); exec cat'

  local service
  for service in node-1 host-1 admin; do [[ $(inside $service id -u) == 10001 ]] || wrong "$service does not run as user 10001"; done
  [[ -z $(inside host-1 find /boxes /data /tmp -type f \( -name admin.yaml -o -path '/boxes/*' \)) ]] || wrong "a host sees a login or a token"
  [[ $(inside admin find /boxes -type f -printf '%f\n' | sort | xargs) == "admin.yaml cluster.id" ]] || wrong "tokens are left"
  ! prints svt1. compose logs || wrong "a token is in a log"
  ! inside host-2 sh -c 'grep -l "^State:.Z" /proc/[0-9]*/status' 2>/dev/null || wrong "a host has a zombie"
  ok "no root, no zombie, and no key or token where it does not belong"
}

check_restarts() {
  local service agent before code
  agent=$(inside host-2 cat /tmp/agent.pid)
  inside host-2 bash -c "kill -KILL $agent"
  eventually "a killed agent is started again" inside host-2 bash -c "[[ \$(</tmp/agent.pid) -gt $agent ]]"
  eventually "its runner takes input" person send second still-there --key enter
  eventually "and shows it" prints still-there person logs second

  before=$(address node-1)
  compose stop
  for service in $(compose config --services); do
    code=$(podman inspect --format '{{.State.ExitCode}}' "$(container "$service")")
    [[ $code == 0 ]] || wrong "$service has stopped with $code"
  done
  ok "every container stops with 0"
  compose down
  # A stranger takes the old network's addresses, so that every container gets a new one.
  podman network create --subnet "${before%.*}.0/24" stranger >/dev/null
  compose up --detach
  [[ $(address node-1) != "$before" ]] || wrong "node-1 has its old address"
  eventually "the same cluster is back after down and up, at new addresses" is_whole
  eventually "the old output is still there" prints "first on host-1" person logs first

  launch third host-1 'exec sleep 100000'
  podman kill "$(container host-1)" "$(container node-2)" >/dev/null
  compose up --detach
  eventually "a killed host and a killed node are back" is_whole
  eventually "the killed host's runner has ended" person wait third
}

check_lost_volumes() {
  # With no other node to ask, only the boxes can tell that a cluster exists.
  compose stop node-2 node-3
  lose_volume node-1
  eventually "a first node with an empty volume founds no second cluster" prints "not found another" compose logs node-1
  compose start node-2 node-3
  eventually "the old first node is removed" person cluster remove 1 --allow-even
  eventually "and the new one joins" is_whole

  lose_volume host-2
  eventually "a host that has lost its volume is removed" person hosts remove host-2 --force
  eventually "and joins again" is_whole
  launch fourth host-2
}

check_sandboxes() {
  eventually "these hosts offer no sandboxes" hosts_have no-sandbox:proc
  export COMPOSE_FILE=$COMPOSE_FILE:$here/compose.sandboxes-podman.yaml STRATAVORE_IMAGE=localhost/agents:1
  compose up --detach
  eventually "the cluster is back with the file for sandboxes" is_whole
  serve_model "$(podman network inspect --format '{{(index .Subnets 0).Gateway}}' stratavore_default)"
  check_sandbox
  expect_confined inside host-1
}

check_servers() {
  export COMPOSE_FILE=$COMPOSE_FILE:$here/compose.postgres.yaml:$here/compose.rabbitmq.yaml
  export POSTGRES_IMAGE=localhost/postgres:1 RABBITMQ_IMAGE=localhost/rabbitmq:1
  prints "needs a password" compose config || wrong "the servers start without passwords"
  STRATAVORE_DB_PASSWORD=$SRANDOM$SRANDOM STRATAVORE_RABBITMQ_PASSWORD=$SRANDOM$SRANDOM
  export STRATAVORE_DB_PASSWORD STRATAVORE_RABBITMQ_PASSWORD
  compose up --detach
  eventually "the cluster is back with Postgres and RabbitMQ" is_whole
  eventually "the nodes reach Postgres" person test database --required
  eventually "the nodes reach RabbitMQ" person test messaging --required
  eventually "Postgres has the events" prints runner.started inside postgres \
    psql -p 5432 -U stratavore stratavore_state -c 'SELECT type FROM events'
  ! prints "$STRATAVORE_DB_PASSWORD" inside host-1 env || wrong "a host has the database's password"
}

clean_up() {
  (($? == 0)) || { tail "$work/podman.log"; compose logs --tail 15; } >&2 || true
  # Control groups belong to no namespace, so podman has to remove them.
  podman rm --all --force --time 0 >/dev/null
}

case ${1:-} in
  --build)
    work=$2 programs=$2/programs
    build_images
    build_stand_ins
    env -i PATH="$cache/docker-compose/bin:$PATH" HOME="$work/home" CONTAINERS_CONF="$CONTAINERS_CONF" \
      CONTAINERS_STORAGE_CONF="$CONTAINERS_STORAGE_CONF" unshare --net "$0" --run "$work"
    ;;
  --run)
    work=$2 programs=$2/programs
    export DOCKER_HOST=unix://$work/podman.sock COMPOSE_FILE=$here/compose.yaml
    mkdir -p "$HOME"
    ip link set lo up
    podman system service --time 0 "$DOCKER_HOST" &>"$work/podman.log" &
    trap clean_up EXIT
    trap 'exit 130' INT TERM
    eventually "podman answers" compose ls
    check_forming
    check_restarts
    check_lost_volumes
    check_sandboxes
    check_servers
    ;;
  *)
    prepare "$@"
    "$project/chaos/tools/conda.sh" docker-compose
    # Every process and mount ends with these namespaces, however the check ends.
    unshare --pid --mount-proc --fork --kill-child "$0" --build "$work"
    ;;
esac
