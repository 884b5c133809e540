#!/bin/sh
# Runs a command as `tester`, an ordinary user with rootless podman who exists only in new mount and process namespaces. It needs root.
# Usage: host.sh DISK [FROM=TO]… -- [NAME=VALUE]… COMMAND…
# The host's /home, /opt and temporary directories are those below DISK, and files in DISK/etc replace those of /etc. Each FROM is
# mounted read-only at TO, which lies below /home or /opt. A SIGKILL to this process ends every process of the host.
set -eu
[ $$ -eq 1 ] || exec unshare --mount --pid --fork --kill-child --mount-proc "$0" "$@"
umask 022
disk=$1
shift
# The files of the cached images belong to these ids. After a change, raise the revision in chaos/tools/stacks.sh.
uid=2900
subordinate=1900000:65536
home=/home/tester

cd "$disk"
mkdir -p etc opt ".$home/.config/containers"
chmod 755 home
install -d -m 1777 tmp var/tmp
{ echo "tester:x:$uid:$uid::$home:/bin/sh" && cat /etc/passwd; } >etc/passwd
{ echo "tester:x:$uid:" && cat /etc/group; } >etc/group
echo "tester:$subordinate" | tee etc/subuid >etc/subgid
# crun refuses machines with both versions of cgroups.
printf '[engine]\nruntime = "runc"\ncgroup_manager = "cgroupfs"\nevents_logger = "none"\n' >".$home/.config/containers/containers.conf"

for mount; do
  [ "$mount" != -- ] || break
  if [ -d "${mount%=*}" ]; then mkdir -p ".${mount##*=}"; else install -D /dev/null ".${mount##*=}"; fi
done
chown -R "$uid:$uid" ".$home"
while [ "$1" != -- ]; do
  mount --bind -o ro "${1%=*}" ".${1##*=}"
  shift
done
shift

# DISK itself gets covered, so only relative paths lead to it.
for path in etc/* home opt var/tmp tmp; do mount --no-canonicalize --rbind "$path" "/$path"; done
mount -t tmpfs shm /dev/shm
mkdir -p /run/user
mount -t tmpfs -o mode=0755 run /run/user
install -d -m 0700 -o "$uid" -g "$uid" "/run/user/$uid"
# As systemd does, and podman expects. Nothing propagates to the machine, since unshare has made these mounts private.
mount --make-rshared /
cd "$home"
# Not by exec: the first process has to reap orphans.
setpriv --reuid "$uid" --regid "$uid" --clear-groups \
  env -i HOME="$home" USER=tester LANG=C.UTF-8 PATH=/usr/local/bin:/usr/bin:/bin XDG_RUNTIME_DIR="/run/user/$uid" "$@"
