#!/usr/bin/env bash
# install.sh install|uninstall PREFIX PROGRAM...  -- programs into PREFIX/bin, manual pages into PREFIX/share/man; as root also the systemd units,
# and what sandboxes and containers need.
# ISOLATION=user makes the units give each person an account, ISOLATION=process undoes that.
set -euo pipefail
cd "$(dirname "$0")/.."
verb=$1 prefix=$2
shift 2
units=/etc/systemd/system
manual=$prefix/share/man/man1
users=/etc/sysusers.d
buffers=/etc/sysctl.d/30-stratavore.conf
setup=deploy/isolation/setup-host.sh
say() { printf '%s\n' "$*" >&2; }

has_systemd() { [ "$(id -u)" -eq 0 ] && [ -d "$units" ]; }

# Only where systemd runs: in a container the files alone are enough.
reload() { if [ -d /run/systemd/system ]; then systemctl daemon-reload; fi; }

isolate() {
  for kind in service socket; do
    local file=$units/stratavore-.$kind.d/isolation.conf
    if [ "$1" = user ]; then install -D -m 0644 "deploy/isolation/$kind.conf" "$file"; else rm -f "$file"; fi
  done
}

case "$verb" in
  install)
    case "${ISOLATION:-}" in
      "" | process) ;;
      user) has_systemd || { say "error: ISOLATION=user takes root and systemd"; say "next: see docs/concepts/sandbox.md"; exit 2; } ;;
      *) say "error: ISOLATION is user or process, not $ISOLATION"; exit 2 ;;
    esac
    for program in "$@"; do
      [ -x "target/release/$program" ] || { say "error: $program is not built"; say "next: make build"; exit 2; }
    done
    if [[ $(readlink "target/release/$1") == */quick/"$1" ]]; then
      say "note: these are the programs of make up, which are only lightly optimised; make build gives faster ones"
    fi
    install -d "$prefix/bin"
    for program in "$@"; do install -m 0755 "target/release/$program" "$prefix/bin/$program"; done
    install -m 0755 "$setup" "$prefix/bin/stratavore-setup-host"
    rm -f "$manual"/stratavore.1 "$manual"/stratavore-*.1
    (umask 022 && "$prefix/bin/stratavore" help --manual "$manual")
    say "installed: $* in $prefix/bin, manual pages in $manual"
    if has_systemd; then
      for unit in deploy/systemd/*.service deploy/systemd/*.socket; do
        sed "s|/usr/local/bin/|$prefix/bin/|g" "$unit" >"$units/$(basename "$unit")"
      done
      if [ -n "${ISOLATION:-}" ]; then isolate "$ISOLATION"; fi
      for account in stratavore-agent stratavore-node; do
        install -D -m 0644 "deploy/systemd/$account.sysusers.conf" "$users/$account.conf"
        if command -v systemd-sysusers >/dev/null; then
          systemd-sysusers "$users/$account.conf" >&2
        elif ! id "$account" >/dev/null 2>&1; then
          say "missing: systemd-sysusers; next, before a service starts: useradd --system --user-group $account"
        fi
      done
      if [ "$(cat /proc/sys/net/core/rmem_max 2>/dev/null || echo 0)" -lt 8388608 ]; then
        install -D -m 0644 deploy/sysctl.conf "$buffers"
        say "installed: $buffers; it counts from the next boot on, or after: sysctl -p $buffers"
      fi
      reload
      say "installed: $(cd deploy/systemd && echo *.service *.socket) in $units; each says at its top what to do before the first start"
      "$setup" >&2 || say "next: for sandboxes and containers, remove the cause and run: $prefix/bin/stratavore hosts setup"
    fi ;;
  uninstall)
    for program in "$@" stratavore-setup-host; do rm -f "$prefix/bin/$program"; done
    rm -f "$manual"/stratavore.1 "$manual"/stratavore-*.1
    if has_systemd; then
      for unit in deploy/systemd/*.service deploy/systemd/*.socket; do
        rm -f "$units/$(basename "$unit")" "$units"/*.wants/"$(basename "$unit")"
      done
      rm -f "$users/stratavore-agent.conf" "$users/stratavore-node.conf" "$buffers"
      isolate process
      "$setup" --undo >&2 || true
      reload
    fi
    say "removed: $* from $prefix/bin; data directories and the users stratavore-agent and stratavore-node are left alone"
    # Stopping them would end the work of runners, so that is the operator's decision.
    if has_systemd && [ -d /run/systemd/system ]; then
      running=$(systemctl list-units --plain --no-legend --state=active --type=service,socket 'stratavore*' | cut -d ' ' -f 1 | paste -sd ' ')
      if [ -n "$running" ]; then say "still running: $running"; say "next: sudo systemctl stop 'stratavore*'"; fi
    fi ;;
  *) say "usage: $0 install|uninstall PREFIX PROGRAM..."; exit 2 ;;
esac
