#!/bin/sh
# A host that shares no files and no processes with the others. Usage: machine.sh DISK AT COMMAND…
# The directory DISK covers the directory AT, which holds the other hosts and the laptop. COMMAND is started again when it
# is killed. Files in DISK/etc replace those of /etc, and DISK/boot_id replaces the kernel's.
# A SIGKILL to this process ends every process of the host at once.
set -eu
[ "$(id -u)" -eq 0 ] && user= || user=--map-root-user
exec unshare $user --mount --pid --fork --kill-child --mount-proc sh -euc '
  mount --rbind "$1" "$2"
  for file in "$2"/etc/*; do [ ! -e "$file" ] || mount --bind "$file" "/etc/${file##*/}"; done
  [ ! -e "$2"/boot_id ] || mount --bind "$2"/boot_id /proc/sys/kernel/random/boot_id
  mount -t tmpfs run /run
  cd /
  shift 2
  until "$@"; do sleep 0.2; done' machine "$@"
