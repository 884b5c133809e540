#!/bin/sh
# Runs a command beside an ordinary rootless Docker, to compare a session's engine with. Both get a new network, in which a registry
# of FILES is listed.test. Usage, as a user with subordinate ids: plain-docker.sh FILES COMMAND…
set -eu
[ $$ -eq 1 ] || exec unshare --map-auto --map-root-user --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc "$0" "$@"
files=$1
shift
dir=$(mktemp -d)
export PATH="$PATH:/usr/sbin:/sbin" XDG_RUNTIME_DIR=/run
ip link set lo up
mkdir -p "$dir/etc"
echo '127.0.0.1 localhost listed.test' >"$dir/etc/hosts"
cp -a /etc/alternatives /etc/protocols /etc/passwd /etc/group /etc/resolv.conf /etc/postgresql-common "$dir/etc" 2>/dev/null || :
mount --bind "$dir/etc" /etc
mount -t tmpfs run /run
mount -t sysfs sys /sys
mount -t cgroup2 -o ro cgroup /sys/fs/cgroup
echo "{version: 0.1, storage: {filesystem: {rootdirectory: $files}}, http: {addr: ':80'}}" >"$dir/registry.yml"
docker-registry serve "$dir/registry.yml" >"$dir/registry.log" 2>&1 &
dockerd --rootless --data-root "$dir/store" --storage-driver overlay2 -G 0 -H unix:///run/docker.sock \
  --userland-proxy-path "$(command -v docker-proxy)" 2>"$dir/log" &
until docker ps >/dev/null 2>&1 && curl -s listed.test; do
  kill -0 $! || { cat "$dir/log" >&2 && exit 1; }
  sleep 0.05
done
"$@"
