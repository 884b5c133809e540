#!/bin/sh
# Runs a test in a network namespace that has only loopback. .config/nextest.toml says which tests need that, and why.
# Without root no test makes networks, and this one runs where it is.
set -eu
if [ "$(id -u)" != 0 ] || ! unshare --net ip link set lo up 2>/dev/null; then exec "$@"; fi
# The test would fetch them itself, but no registry can be reached from there.
"$(dirname "$0")/tools/page.sh" install
exec unshare --net sh -ec 'ip link set lo up; exec "$@"' sh "$@"
