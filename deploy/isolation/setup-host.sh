#!/bin/sh
# stratavore-setup-host [--docker | --undo] [--user NAME] [--root DIR]  -- prepares a host for --isolation sandbox and container. It can be run again at any time.
#
# --docker also offers sandboxes a rootless Docker engine. That lasts until --undo.
# --user names the account of a host agent that is not the system's service.
# It installs no package and restarts nothing. --root takes DIR for /, to try it out.
# `stratavore hosts add` sends this one file to a machine, and reads the first word of each line that it prints.
set -eu
umask 022
LC_ALL=C
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
export LC_ALL PATH

usage='usage: stratavore-setup-host [--docker | --undo] [--user NAME] [--root DIR]'
action=set_up docker='' root='' changed='' code=0 user=stratavore-agent
while [ $# -gt 0 ]; do
  case $1 in
    --undo) action=undo ;;
    --docker) docker=yes ;;
    --user)
      case ${2-} in '' | -* | *[!A-Za-z0-9._@-]*) echo "error: --user takes the name of a user" >&2 && exit 2 ;; esac
      user=$2
      shift ;;
    --root)
      if [ ! -d "${2-}" ]; then echo "error: --root takes a directory" >&2 && exit 2; fi
      root=$(CDPATH='' cd -- "$2" && pwd)
      shift ;;
    -h | --help) printf 'Prepares this host for sandboxes and containers, or undoes that. --docker offers them a rootless Docker engine.\n%s\n' "$usage" && exit ;;
    *) echo "$usage" >&2 && exit 2 ;;
  esac
  shift
done
if [ -z "$root" ] && [ "$(id -u)" != 0 ]; then
  printf 'error: only root can set a host up\nnext: sudo %s\n' "$0" >&2
  exit 2
fi

profile=$root/etc/apparmor.d/stratavore-bwrap
drop_in=$root/etc/systemd/system/stratavore-agent.service.d/podman.conf
docker_drop_in=${drop_in%/*}/docker.conf
# Above the ids of useradd, systemd and sssd, and below agent.uid_min. So --undo knows its own range, and a later installation gets
# the same one again, which owns the files of podman's images.
ids_min=2010000000 ids_end=2100000000 ids=65536

# shellcheck disable=SC2317
profile_text() {
  cat <<'TEXT'
# Written by stratavore-setup-host. bwrap may set up a user namespace, but what it starts gets no capabilities there. An unconfined
# profile would let every user of this machine get around kernel.apparmor_restrict_unprivileged_userns.
# The names are those of AppArmor's own profiles, so that these replace ours if an upgrade brings them.
abi <abi/4.0>,
include <tunables/global>

profile bwrap /usr/bin/bwrap flags=(attach_disconnected,mediate_deleted) {
  userns, mount, umount, pivot_root, network, unix, dbus, signal, ptrace, mqueue, io_uring,
  file rwlkm /{**,},
  capability,
  # Under no_new_privs a process can only add a profile to the one that it has.
  pix /** -> &bwrap//&unpriv_bwrap,
}

profile unpriv_bwrap flags=(attach_disconnected,mediate_deleted) {
  userns, mount, umount, pivot_root, network, unix, dbus, signal, ptrace, mqueue, io_uring,
  file rwlkm /{**,},
  audit deny capability,
  pix /** -> &unpriv_bwrap,
}
TEXT
}

# shellcheck disable=SC2317
drop_in_text() {
  cat <<'TEXT'
# Written by stratavore-setup-host, which overwrites changes. To do without it, replace this file with a link to /dev/null.
# Rootless podman maps its ids with newuidmap, a set-uid program, which needs the bounding set and fails under no_new_privs.
[Service]
CapabilityBoundingSet=~
NoNewPrivileges=no
# Each of these implies NoNewPrivileges=yes.
ProtectClock=no
ProtectKernelModules=no
RestrictRealtime=no
SystemCallArchitectures=
TEXT
}

# shellcheck disable=SC2317
docker_drop_in_text() {
  cat <<'TEXT'
# Written by stratavore-setup-host --docker. To withdraw the offer, remove this file and run stratavore-setup-host.
[Service]
Environment=STRATAVORE_AGENT__SANDBOX_DOCKER=true
TEXT
}

did() { echo "$*" && changed=yes; }

# One step's failure does not keep the others from being done.
failed() { echo "error: $*" >&2 && code=1; }

# On the PATH of a service, which is not the caller's.
is_installed() {
  for directory in usr/local/sbin usr/local/bin usr/sbin usr/bin sbin bin; do
    if [ -x "$root/$directory/$1" ]; then return; fi
  done
  return 1
}

is_for_service() { [ "$user" = stratavore-agent ]; }

has_systemd() { [ -d "$root/run/systemd/system" ]; }

reload_units() { if has_systemd; then systemctl daemon-reload || failed "systemd has not read its units again"; fi; }

# has_text FILE FUNCTION
has_text() { [ -f "$1" ] && [ "$(cat "$1")" = "$("$2")" ]; }

# write FILE FUNCTION
write() {
  if mkdir -p "${1%/*}" && "$2" >"$1~" && mv -f "$1~" "$1"; then return; fi
  rm -f "$1~"
  failed "cannot write $1"
  return 1
}

# Prints the file of somebody else's profile for bwrap.
other_profile() {
  grep -lsE '^(profile +bwrap |(profile .*|/[^ ]*)/bwrap"? ).*[{]' "$root"/etc/apparmor.d/* |
    grep -vE '(/stratavore-bwrap|~|\.dpkg-[a-z]+|\.rpm[a-z]+)$' | head -n 1
}

remove_profile() {
  [ -e "$profile" ] || return 0
  # It is not loaded if AppArmor is off by now.
  apparmor_parser --remove "$profile" 2>/dev/null || :
  rm -f "$profile"
  did "removed: $profile"
  # Unloading goes by name, and may have hit the other one.
  other=$(other_profile)
  [ -z "$other" ] || apparmor_parser --replace "$other" || failed "AppArmor has refused $other"
}

set_up_apparmor() {
  [ "$(cat "$root/proc/sys/kernel/apparmor_restrict_unprivileged_userns" 2>/dev/null)" = 1 ] || return 0
  other=$(other_profile)
  if [ -n "$other" ]; then
    remove_profile
    echo "kept: $other, the AppArmor profile that bwrap has already"
    return
  fi
  if has_text "$profile" profile_text && grep -qs '^bwrap ' "$root/sys/kernel/security/apparmor/profiles"; then return; fi
  write "$profile" profile_text || return 0
  if apparmor_parser --replace --skip-cache "$profile"; then
    did "installed: $profile, which lets bwrap make user namespaces"
  else
    # AppArmor's service would fail over it at the next boot.
    rm -f "$profile"
    failed "cannot load an AppArmor profile for bwrap, so sandboxes will not work"
  fi
}

change_user() { if [ -n "$root" ]; then usermod --prefix "$root" "$@" "$user"; else usermod "$@" "$user"; fi; }

# free_range FILE: prints the first id of a range that overlaps none in FILE.
free_range() {
  sort -t : -k 2,2n "$1" | awk -F : -v first="$ids_min" -v end="$ids_end" -v count="$ids" '
    $2 + 0 < first + count && $2 + $3 > first + 0 { first = $2 + $3 }
    END { if (first + count <= end + 0) printf "%.0f\n", first }'
}

# is_mapped uid|gid FIRST: a host that is itself a container has only some ids.
is_mapped() {
  [ ! -e "$root/proc/self/$1_map" ] ||
    awk -v first="$2" -v count="$ids" '$1 <= first + 0 && first + count <= $1 + $3 { found = 1 } END { exit !found }' "$root/proc/self/$1_map"
}

# add_range uid|gid
add_range() {
  file=$root/etc/sub$1
  if grep -qsE "^($user|$uid):" "$file"; then return; fi
  # usermod does not make the file.
  [ -e "$file" ] || touch "$file" || :
  first=$(free_range "$file")
  if [ -z "$first" ] || ! is_mapped "$1" "$first"; then
    failed "the ids from $ids_min on are not available; give $user $ids others in $file"
  elif change_user "--add-sub$1s" "$first-$((first + ids - 1))"; then
    did "installed: $ids ids from $first on for $user in $file"
  else
    failed "cannot give $user a range in $file"
  fi
}

# remove_range uid|gid
remove_range() {
  file=$root/etc/sub$1
  first=$(sed -n "s/^$user:\([0-9]\{10\}\):$ids\$/\1/p" "$file" 2>/dev/null | head -n 1)
  if [ -z "$first" ] || [ "$first" -lt "$ids_min" ] || [ "$first" -ge "$ids_end" ]; then return; fi
  if change_user "--del-sub$1s" "$first-$((first + ids - 1))"; then
    did "removed: the ids of $user from $file"
  else
    failed "cannot remove the ids of $user from $file"
  fi
}

# remove_drop_in FILE
remove_drop_in() {
  if [ -L "$1" ] || ! grep -qs '^# Written by stratavore-setup-host' "$1"; then return; fi
  rm -f "$1"
  rmdir "${1%/*}" 2>/dev/null || :
  did "removed: $1"
  reload_units
}

set_up_docker() {
  [ -n "$docker" ] || return 0
  for program in docker dockerd containerd runc iptables; do
    is_installed $program || echo "missing: $program, which Docker beside a sandbox needs"
  done
  if ! is_for_service || has_text "$docker_drop_in" docker_drop_in_text; then return; fi
  write "$docker_drop_in" docker_drop_in_text || return 0
  did "installed: $docker_drop_in, which offers sandboxes a rootless Docker engine"
  reload_units
}

set_up_ids() {
  if is_installed podman && [ "$user" != root ]; then
    engine=podman
  elif [ -n "$docker" ] || { is_for_service && [ -e "$docker_drop_in" ]; }; then
    engine=Docker
  else
    ! is_for_service || remove_drop_in "$drop_in"
    return
  fi
  is_installed newuidmap || echo "missing: newuidmap, which rootless $engine needs; install uidmap or shadow-utils"
  uid=$(sed -n "s/^$user:[^:]*:\([0-9]*\):.*/\1/p" "$root/etc/passwd" 2>/dev/null | head -n 1)
  if [ -z "$uid" ]; then
    echo "skipped: $engine, since there is no user $user"
    return
  fi
  add_range uid
  add_range gid
  if ! is_for_service || [ -L "$drop_in" ] || has_text "$drop_in" drop_in_text; then return; fi
  write "$drop_in" drop_in_text || return 0
  did "installed: $drop_in, which lets the host agent run set-uid programs, as rootless $engine must"
  reload_units
}

if [ "$action" = undo ]; then
  remove_profile
  remove_range uid
  remove_range gid
  if is_for_service; then
    remove_drop_in "$drop_in"
    remove_drop_in "$docker_drop_in"
  fi
  exit "$code"
fi

is_installed bwrap || echo "missing: bubblewrap, which sandboxes and containers need"
is_installed nft || echo "missing: nftables, without which sandboxed programs that ignore proxies have no network"
set_up_apparmor
set_up_docker
set_up_ids
if [ -z "$changed" ]; then
  [ "$code" != 0 ] || echo "unchanged: this host's set-up for sandboxes and containers"
elif has_systemd && systemctl is-active --quiet stratavore-agent; then
  echo "next: systemctl restart stratavore-agent; its runners keep running"
fi
exit "$code"
