# shellcheck shell=sh disable=SC2154
# The part of install.sh that prepares a host for sandboxes and containers. A host works without them, so a failure is only a note.

# The host agent probes only when it starts.
isolation_changed() {
  say note "$1"
  restarts=yes
}

read_setup_line() {
  case $1 in
    installed:* | removed:*) isolation_changed "$1" ;;
    "missing: bubblewrap"* | "missing: nftables"* | unchanged:* | kept:* | next:* | "") ;;
    *) say note "stratavore-setup-host: $1" ;;
  esac
}

# Usage: provide_package PROGRAM PACKAGE WHO-NEEDS-IT
provide_package() {
  if has "$1" || [ -x "/usr/sbin/$1" ]; then
    :
  elif [ -z "$adds_packages" ]; then
    say note "$2 is missing; $3 need it"
  elif install_package "$2"; then
    isolation_changed "installed: $2"
  else
    say note "$2 is missing, and could not be installed; for $3, install it and restart stratavore-agent"
  fi
}

prepare_isolation() {
  # It has arrived as a text.
  [ ! -f "$setup" ] || [ -x "$setup" ] || chmod 755 "$setup" || :
  # An upgrade adds no package.
  if [ "$scope" = user ] || [ -n "$restarts" ]; then adds_packages=; else adds_packages=yes; fi
  provide_package bwrap bubblewrap "sandboxes and containers"
  ! has bwrap || provide_package nft nftables "sandboxed programs that ignore proxies"
  if [ "$scope" = system ] && [ -f "$setup" ]; then
    each "$(sh "$setup" </dev/null 2>&1 9<&- || :)$newline" read_setup_line
  fi
}

