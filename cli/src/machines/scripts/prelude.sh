# shellcheck shell=sh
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

say started
