# shellcheck shell=sh disable=SC2154,SC2034
# The part of `hosts setup` that runs as root. One step's failure does not keep the others from being done.
# Given: wanted; from_npm, words "PROGRAM=NPM-PACKAGE"; docker; has_own_agent; and setup, the text of stratavore-setup-host.
set -u
umask 022
cd /
# That of a service. On RHEL, sudo's lacks /usr/local.
PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin:$PATH
export PATH
download_seconds=600 code=0 unit=stratavore-agent

has() { command -v "$1" >/dev/null 2>&1; }
is_wanted() { case " $wanted " in *" $1 "*) ;; *) false ;; esac }
failed() { echo "error: $*" && code=1; }
works() { if [ "$1" = docker-compose ]; then docker compose version >/dev/null 2>&1; else has "$1"; fi; }

# provide PROGRAM DEBIAN-PACKAGES [OTHER-PACKAGES]: tries the packages in turn, since distributions differ.
provide() {
  if works "$1"; then return; fi
  if has apt-get; then packages=$2; else packages=${3:-$2}; fi
  for package in $packages; do
    echo "installing $package"
    if printed=$(run_package_manager "$package" 2>&1) && works "$1"; then return; fi
  done
  failed "cannot install $1: $(printf '%s\n' "$printed" | tail -n 3)"
  return 1
}

provide_from_npm() {
  if has "$1"; then return; fi
  provide npm npm || return
  echo "installing $2 in /usr/local"
  printed=$(briefly npm install --global --prefix /usr/local "$2" 2>&1) && has "$1" && return
  failed "npm has not installed $1: $(printf '%s\n' "$printed" | head -n 4)"
}

set_up() {
  printed=$(sh -c "$setup" stratavore-setup-host ${docker:+--docker} "$@" 2>&1) || code=1
  printf '%s\n' "$printed" | grep -v '^next: '
}

provide git git
provide bwrap bubblewrap
provide nft nftables
provide ip iproute2 "iproute iproute2"
if is_wanted git-lfs; then provide git-lfs git-lfs; fi
if is_wanted podman; then provide podman podman; fi
if is_wanted podman || [ -n "$docker" ]; then provide newuidmap uidmap "shadow-utils shadow"; fi
if [ -n "$docker" ]; then
  provide dockerd docker.io "docker moby-engine"
  provide docker docker-cli
  provide iptables iptables
  provide docker-compose "docker-compose-v2 docker-compose-plugin docker-compose" "docker-compose-plugin docker-compose"
fi
for pair in $from_npm; do provide_from_npm "${pair%%=*}" "${pair#*=}"; done

has_service=
if systemctl is-active --quiet $unit 2>/dev/null || systemctl is-enabled --quiet $unit 2>/dev/null; then
  has_service=yes
  set_up
  case $docker:$(systemctl show --property=User --value $unit) in yes: | yes:root) set_up --user root ;; esac
  if systemctl try-restart $unit; then echo "restarted: $unit; its runners keep running"; else failed "cannot restart $unit"; fi
fi
if [ -n "$has_own_agent" ] || [ -z "$has_service" ]; then set_up --user "${SUDO_USER:-root}"; fi
if [ -z "$has_own_agent$has_service" ]; then echo "next: if a host agent runs on this machine, restart it"; fi
exit "$code"
