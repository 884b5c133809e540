#!/bin/sh
# Runs a test in a network namespace that has only loopback, where no other test takes its ports or changes its interfaces.
# Where no namespace can be made, the test shares the machine's network. CI does not allow that.
set -eu
# shellcheck disable=SC2016
up='PATH=$PATH:/usr/sbin ip link set lo up'
if [ "$(id -u)" = 0 ]; then
  enter() { exec unshare --net sh -ec "$up"'; exec "$@"' sh "$@"; }
else
  # The test stays an ordinary user, without the capabilities that a new user namespace brings.
  enter() { exec unshare --map-current-user --keep-caps --net sh -ec "$up"'; exec setpriv --ambient-caps=-all --inh-caps=-all "$@"' sh "$@"; }
fi
if [ -n "${STRATAVORE_ALL_TESTS:-}" ] || (enter true) 2>/dev/null; then enter "$@"; fi
exec "$@"
