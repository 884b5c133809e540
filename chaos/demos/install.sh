#!/usr/bin/env bash
# The README's commands make a farm of five bare systems behind address translation. It is upgraded under a session of the real Claude
# Code, which talks to a stub. Then all five are lost, and a backup brings the conversation back on a sixth.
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
# shellcheck source=chaos/mirror.sh
. "$project/chaos/mirror.sh"
started=()

step=0
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*" && "$@" </dev/null; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
is() { stratavore sessions show shop-2 -o json | field "$1" | grep -x "$2"; }
process() { stratavore describe shop-2 -o json | grep -E '"(pid|epoch|host)"'; }
# Only the messages count: the summary of a session survives without them.
conversation() {
  stratavore sessions show shop-1 --transcript -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["items"][0]["transcript"])'
}
free_ports() { nsenter --net --target "${init_of[$1]}" sysctl -q "net.ipv4.ip_local_port_range=$2"; }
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
translate_addresses
boot node-1 1 root
boot node-2 2 admin
boot node-3 3 admin
boot big-1 4 admin
boot big-2 105 person
for name in "${!init_of[@]}"; do until_so "$name answers" answers "$name"; done
fill_mirror "$claude"
python3 -m http.server --bind 10.77.0.254 --directory "$own/www" 8000 >/dev/null 2>&1 &
started+=($!)
for name in "${!init_of[@]}"; do use_mirror "$name"; done
for name in node-1 node-2 node-3 big-1; do make_bare "$name"; done
for host in big-1 big-2; do
  # The stub takes any free port, and needs the same one on both hosts.
  free_ports "$host" '8100 8100'
  nsenter --net --target "${init_of[$host]}" "$stub" >"$own/$host/url" &
  started+=($!)
  until_so "the stub listens" test -s "$own/$host/url"
  free_ports "$host" '32768 60999'
done
ln -s "$release" "$own/dist"
cd "$own/shop"
git config --global user.name Demo
git config --global user.email demo@example.invalid
git init -qb main && echo apples >list && git add . && git commit -qm "A list"
held "Five systems run systemd and sshd behind address translation. None has a coding agent. big-2 is in another network, and gives us no root; the others lack git too."

began=$SECONDS
PATH=$HOME/.local/bin:$PATH
mapfile -t commands < <(example README.md 'cluster create')
[ "${#commands[@]}" -le 4 ] || fail "the README needs more than four commands"
for line in "${commands[@]}"; do
  printf '\033[1m$ %s\033[0m\n' "$line"
  case $line in
    # As an ordinary user, so that it installs into the demo's home.
    *install.sh*) (cd "$own" && unshare --map-user=1000 --map-group=1000 sh -c "$line") ;;
    *"secrets set"*)
      printf sk-ant-made-up | sh -c "$line"
      # The only addition to the README: the stub takes the model's place.
      printf http://127.0.0.1:8100 | stratavore secrets set ANTHROPIC_BASE_URL ;;
    *) sh -c "$line" </dev/null ;;
  esac
done
stratavore wait shop-1 --timeout 5m
stratavore describe shop-1 -o json | field isolation | grep -qx sandbox || fail "the task had no sandbox"
held "A sandboxed task has succeeded, $((SECONDS - began)) s after the first command."

stratavore launch --from . --chat --detach --host big-1 -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 -- claude --permission-mode manual --allowedTools=Bash
until_so "Claude Code is ready" is state idle
stratavore send shop-2 'run: echo pears >>list' --key enter
until_so "the turn is over" is turns 1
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
stratavore send shop-2 'run: while [ ! -e go-on ]; do sleep 1; done; rm go-on; echo plums >>list' --key enter
until_so "a turn has begun" is state working
cd "$own"
typed stratavore cluster upgrade --release "$own/next"
cd "$own/shop"
[ -z "$(services | comm -12 - "$own/services")" ] || fail "a service was not restarted"
stratavore exec shop-2 -- touch go-on </dev/null
until_so "that turn is over" is turns 2
until_so "its work is there" sh -c 'stratavore exec shop-2 -- cat list </dev/null | paste -sd " " | grep -x "apples pears plums"'
[ "$(process)" = "$before" ] || fail "the session was started again"
stratavore describe unprivileged -o json | field state | grep -qx running || fail "the runner on big-2 has ended"
held "All five run $version. The session went on in the same process, in the middle of a turn."
stratavore hosts

conversation >"$own/conversation"
grep -qF 'Heard: ' "$own/conversation" || fail "the task's conversation has no answer"
typed stratavore cluster snapshot "$own/farm.backup"
power_off_all
rm -rf "$own"/node-? "$own"/big-?
boot node-4 6 admin
until_so "node-4 answers" answers node-4
typed stratavore cluster restore node-4 --from "$own/farm.backup" --keep-logins
held "All five are lost with their disks. The cluster runs again on a new system, at a new address."
typed stratavore sessions show shop-1 --transcript
conversation | diff "$own/conversation" - || fail "the conversation is not back"
held "The task's conversation is back."
