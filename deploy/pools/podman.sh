#!/bin/sh
# A pool's command whose machines are podman containers.
#
#   stratavore pools set boxes --max 5 -- /usr/local/bin/podman.sh IMAGE [OPTION of podman run…]
#
# The image needs sh, stratavore-agent, and what the runners need. The command runs on whichever node leads, so all nodes must reach
# the same podman: on several machines, put `env CONTAINER_HOST=ssh://…` in front of it.
set -eu
[ $# -ge 3 ] || { echo "usage: podman.sh IMAGE [OPTION…] create|remove ORDER" >&2; exit 2; }
image=$1
shift
# Takes the last two arguments off the list, which leaves the options.
left=$#
for argument; do
  shift
  case $left in
  2) call=$argument ;;
  1) order=$argument ;;
  *) set -- "$@" "$argument" ;;
  esac
  left=$((left - 1))
done

# The shell stays the first process, and collects orphans.
boot='
stratavore-agent join --data-dir /data/host --server "$STRATAVORE_SERVER" --name "$STRATAVORE_HOST_NAME" --slots "$STRATAVORE_SLOTS"
unset STRATAVORE_TOKEN STRATAVORE_SERVER STRATAVORE_HOST_NAME STRATAVORE_SLOTS
stratavore-agent run --data-dir /data/host &
wait $!'

case $call in
create)
  # A name is unique, so an order cannot get two containers. `--env NAME` keeps the token out of the list of processes.
  podman run --detach --name "stratavore-$order" --label "stratavore.pool=$STRATAVORE_POOL" \
    --env STRATAVORE_TOKEN --env STRATAVORE_SERVER --env STRATAVORE_HOST_NAME --env STRATAVORE_SLOTS \
    "$@" --entrypoint sh "$image" -ec "$boot"
  ;;
remove) podman rm --force --ignore --volumes --time 0 "stratavore-$order" ;;
*) echo "podman.sh: $call is neither create nor remove" >&2; exit 2 ;;
esac
