#!/usr/bin/env bash
# Five systems without Stratavore become a farm over ssh, and are upgraded under a session of the real Claude Code, which talks to a stub.
# Usage, as root: install.sh RELEASE STUB CLAUDE. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  [ "$(id -u)" -eq 0 ] || { printf 'error: only root boots systems\nnext: sudo make demo-install\n' >&2; exit 2; }
  # Not in /tmp, which is often in memory.
  own=$(mktemp -d /var/tmp/svi.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$PATH:/usr/sbin" LANG=C.UTF-8 CARGO_HOME="${CARGO_HOME:-$HOME/.cargo}" \
    RUSTUP_HOME="${RUSTUP_HOME:-$HOME/.rustup}" unshare --net bash "$(realpath "$0")" "$(realpath "$1")" "$(realpath "$2")" "$(realpath "$3")"
fi
release=$1 stub=$2 claude=$3 project=$(realpath "$(dirname "$0")/../..")
# shellcheck source=chaos/systems.sh
. "$project/chaos/systems.sh"
started=()

step=0
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*" && "$@"; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
is() { stratavore sessions show shop-1 -o json | field "$1" | grep -x "$2"; }
process() { stratavore describe shop-1 -o json | grep -E '"(pid|epoch|host)"'; }
end() {
  local code=$?
  set +e
  [ "$code" -eq 0 ] || for name in "${!init_of[@]}"; do inside "$name" 'journalctl --no-pager -n 15' >&2; done
  kill "${started[@]}" 2>/dev/null
  power_off_all
  rm -rf "$own"
}
trap end EXIT

mkdir -p "$HOME" "$own/shop"
make_network
boot node-1 1 root
boot node-2 2 admin
boot node-3 3 admin
boot big-1 4 admin
boot big-2 5 person
for name in "${!init_of[@]}"; do until_so "$name answers" answers "$name"; done
for host in big-1 big-2; do install -m 0755 "$claude" "$own/$host/local/bin/claude"; done
nsenter --net --target "${init_of[big-1]}" "$stub" >"$own/url" &
started+=($!)
cd "$own/shop"
git config --global user.name Demo
git config --global user.email demo@example.invalid
git init -qb main && echo apples >list && git add . && git commit -qm "A list"
held "Five systems run systemd and sshd. On one we are root, on three we have sudo, and on big-2 neither."

began=$SECONDS
PATH=$HOME/.local/bin:$PATH
typed sh "$release/install.sh" "$release" "$HOME/.local"
typed stratavore cluster create node-1 node-2 node-3 --hosts big-1,big-2
typed stratavore launch --from . --chat --host big-1 -e ANTHROPIC_API_KEY=sk-ant-made-up -e "ANTHROPIC_BASE_URL=$(cat "$own/url")" \
  -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 -- claude --permission-mode manual --allowedTools=Bash
until_so "Claude Code is ready" is state idle
stratavore send shop-1 'run: echo pears >>list' --key enter
until_so "the turn is over" is turns 1
held "A session has done its first turn, $((SECONDS - began)) s after the first command."
stratavore launch shop --name unprivileged --host big-2 --workdir / -- sh -c 'id -un; exec sleep 100000' >/dev/null
until_so "a runner works on the host without root" sh -c 'stratavore logs unprivileged | grep person'

before=$(process)
typed stratavore cluster create node-1 node-2 node-3
typed stratavore hosts add big-1 big-2
[ "$(process)" = "$before" ] || fail "the session was disturbed"
held "Running it again has changed nothing."

tar -xzf "$release"/stratavore-*-"$(uname -m)"-linux.tar.gz -C "$own"
programs=$(echo "$own"/stratavore-*/bin)
version=${programs%/bin} version=${version##*-}
version=${version%.*}.$((${version##*.} + 1))
COMPRESSION=1 "$project/deploy/package/pack.sh" "$own/next" "$version" "$(uname -m)-unknown-linux-gnu" "$programs"
services() { for name in "${!init_of[@]}"; do inside "$name" 'pgrep -f "^[^ ]*/stratavore(d|-agent) run"' | sed "s/^/$name /"; done | sort; }
services >"$own/services"
stratavore send shop-1 'run: while [ ! -e go-on ]; do sleep 1; done; rm go-on; echo plums >>list' --key enter
until_so "a turn has begun" is state working
cd "$own"
typed stratavore cluster upgrade --release "$own/next"
cd "$own/shop"
[ -z "$(services | comm -12 - "$own/services")" ] || fail "a service was not restarted"
stratavore exec shop-1 -- touch go-on </dev/null
until_so "that turn is over" is turns 2
until_so "its work is there" sh -c 'stratavore exec shop-1 -- cat list </dev/null | paste -sd " " | grep -x "apples pears plums"'
[ "$(process)" = "$before" ] || fail "the session was started again"
stratavore describe unprivileged -o json | field state | grep -qx running || fail "the runner on big-2 has ended"
held "All five run $version. The session went on in the same process, in the middle of a turn."
stratavore hosts
