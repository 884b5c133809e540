# shellcheck shell=sh disable=SC2154
# The part of install.sh that prepares a host for sandboxes and containers. A host works without them, so a failure is only a note.

# A mirror that does not answer must not hold up the installation.
briefly() { timeout -k 10 90 "$@"; }

# Only the download has a time limit, since an interrupted dpkg needs repair. needrestart would restart other services.
install_with_apt() {
  set -- env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y --no-install-recommends --no-remove \
    -o DPkg::Lock::Timeout=60 bubblewrap
  # A new machine may have no lists of packages, or stale ones.
  { briefly "$@" --download-only || { briefly apt-get update && briefly "$@" --download-only; }; } && "$@"
}

install_bubblewrap() {
  if has apt-get; then
    install_with_apt
  elif has dnf; then
    briefly dnf install -y bubblewrap
  elif has zypper; then
    briefly zypper --non-interactive install bubblewrap
  elif has pacman; then
    briefly pacman -S --noconfirm bubblewrap
  else
    false
  fi
} </dev/null >/dev/null 2>&1 9<&-

# The host agent probes only when it starts.
isolation_changed() {
  say note "$1"
  restarts=yes
}

read_setup_line() {
  case $1 in
    installed:* | removed:*) isolation_changed "$1" ;;
    "missing: bubblewrap"* | unchanged:* | kept:* | next:* | "") ;;
    *) say note "stratavore-setup-host: $1" ;;
  esac
}

prepare_isolation() {
  # It has arrived as a text. The package of an older release has no such script.
  [ ! -f "$setup" ] || [ -x "$setup" ] || chmod 755 "$setup" || :
  if has bwrap; then
    :
  elif [ "$scope" = user ] || [ -n "$restarts" ]; then
    # An upgrade adds no package.
    say note "bubblewrap is missing; sandboxes and containers need it"
  elif install_bubblewrap && has bwrap; then
    isolation_changed "installed: bubblewrap"
  else
    say note "bubblewrap is missing, and could not be installed; for sandboxes and containers, install it and restart stratavore-agent"
  fi
  if [ "$scope" = system ] && [ -f "$setup" ]; then
    each "$(sh "$setup" </dev/null 2>&1 9<&- || :)$newline" read_setup_line
  fi
}

