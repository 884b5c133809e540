#!/bin/sh
# A pool's command whose "machines" are stratavore-agent processes on the node's own machine. It is for trying pools out: the runners
# get the node's user, and with it the cluster's keys.
#
#   stratavore pools set local --max 5 -- "$PWD/deploy/pools/local.sh" /tmp/machines
#
# Each machine keeps its files in DIR/ORDER. stratavore-agent is taken from the node's PATH.
set -eu
[ $# -eq 3 ] || { echo "usage: local.sh DIR create|remove ORDER" >&2; exit 2; }
machine=$1/$3

case $2 in
create)
  mkdir -p "$1"
  mkdir -m 700 "$machine"
  # It reads STRATAVORE_TOKEN.
  stratavore-agent join --data-dir "$machine/data" --server "$STRATAVORE_SERVER" \
    --name "$STRATAVORE_HOST_NAME" --slots "$STRATAVORE_SLOTS"
  unset STRATAVORE_TOKEN STRATAVORE_SERVER STRATAVORE_HOST_NAME STRATAVORE_SLOTS STRATAVORE_POOL
  setsid stratavore-agent run --data-dir "$machine/data" >"$machine/agent.log" 2>&1 &
  ;;
remove)
  # This also follows a create that failed, or never ran.
  if [ -e "$machine/data/agent.json" ]; then
    stratavore-agent stop --data-dir "$machine/data" --runners
  fi
  if [ -e "$machine" ]; then
    chmod -R u+w "$machine"
    rm -rf "$machine"
  fi
  ;;
*) echo "local.sh: $2 is neither create nor remove" >&2; exit 2 ;;
esac
