# shellcheck shell=sh disable=SC2154
# The beginning of every script. Answers are marked, because a login may print anything before them.
set -eu
# A script that has lost its connection still has to finish or to roll back.
trap '' HUP PIPE
umask 022
cd /
LC_ALL=C
PATH=$PATH:/usr/local/sbin:/usr/sbin:/sbin
XDG_RUNTIME_DIR=${XDG_RUNTIME_DIR:-/run/user/$(id -u)}
export LC_ALL PATH XDG_RUNTIME_DIR

# say KEY VALUE
say() { printf '\n@stratavore %s=%s\n' "$1" "$(printf %s "${2-}" | tr '\n' ' ')" 2>/dev/null || :; }

# fail WHAT WHY NEXT
fail() {
  say error "$1"
  say cause "$2"
  say next "$3"
  exit 1
}

has() { command -v "$1" >/dev/null 2>&1; }

checksum() { sha256sum <"$1" | cut -d ' ' -f 1; }

newline='
'

control() { if [ "$scope" = user ]; then systemctl --user "$@"; else systemctl "$@"; fi; }

main_process() { control show --property=MainPID --value "$program"; }

# each LINES COMMAND: runs COMMAND for every line, and keeps standard input for it.
each() {
  rest=$1
  while [ -n "$rest" ]; do
    "$2" "${rest%%"$newline"*}"
    rest=${rest#*"$newline"}
  done
}

# must WHAT COMMAND...: one of our programs gives its own cause and advice.
must() {
  what=$1
  shift
  if printed=$("$@" 2>&1); then return; fi
  why=$(printf '%s\n' "$printed" | sed -n 's/^error: //p; s/^cause: /- /p')
  next=$(printf '%s\n' "$printed" | sed -n 's/^next: //p')
  fail "$what" "${why:-$(printf '%s\n' "$printed" | tail -n 5)}" "${next:-remove the cause, and run this command again}"
}

say started
