#!/usr/bin/env bash
# The real Claude Code outlives its host. It talks to a stub of its API on loopback, so this needs no login and costs nothing.
# Usage: claude.sh STRATAVORE STUB DIRECTORY-OF-CLAUDE. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  own=$(mktemp -d /tmp/svc.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$(dirname "$(realpath "$1")"):$(realpath "$3"):$PATH" LANG=C.UTF-8 \
    bash "$(realpath "$0")" "$(realpath "$2")"
fi
stub=$1 machine=$(dirname "$0")/../machine.sh
declare -A started

step=0 name=shop-1
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
quietly() { "$@" >>"$own/log" 2>&1; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
session() { stratavore sessions show "$name" -o json | field "$1"; }
is() { [ "$(session "$1")" = "$2" ]; }
window() { tmux -S "$own/tmux" "$@"; }
shows() { window capture-pane -p | grep -F -- "$1" >/dev/null; }
enter() { window send-keys -l "$1"; until_so "the message is typed" shows "${1##* }"; window send-keys Enter; }
is_ready() { [ "$(stratavore hosts -o json | grep -c '"state": "ready"')" = 4 ]; }
until_so() {
  local end=$((SECONDS + 180)) what=$1
  shift
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what"
    sleep 0.2
  done
}
destroy() {
  died=$SECONDS
  kill -9 "${started[$1]}"
  unset "started[$1]"
  until_so "its files are gone" quietly rm -rf "${own:?}/$1"
}
end() {
  local code=$?
  set +e
  [ "$code" -eq 0 ] || { tail -n 20 "$own/log"; stratavore logs "$name" --tail 10; window capture-pane -p; echo "next: make test"; } >&2
  quietly window kill-server
  quietly kill -9 "${started[@]}"
  quietly stratavore down --purge
  rm -rf "$own"
}
trap end EXIT

mkdir -p "$HOME" "$own/shop"
cd "$own/shop"
"$stub" --requests "$own/requests" >"$own/url" &
started[stub]=$!
quietly stratavore up --nodes 3 --agents 1
# That one sees the files of this machine.
quietly stratavore hosts cordon agent-1
for host in north south west; do
  mkdir -p "$own/$host/home"
  stratavore token create --role host >"$own/invitation" 2>&1
  server=$(grep -o -m 1 -- '--server [^ ]*' "$own/invitation")
  grep -o -m 1 "svt1\.[^ '\"]*" "$own/invitation" |
    quietly stratavore-agent join --data-dir "$own/$host/$host" --server "${server#* }" --token-file - --name "$host"
  "$machine" "$own/$host" "$own" stratavore-agent run --data-dir "$own/$host" >>"$own/log" 2>&1 &
  started[$host]=$!
done
disown -a
until_so "the hosts are ready (they need root, or user namespaces)" is_ready
echo sk-ant-made-up-for-the-demonstration | quietly stratavore secrets set ANTHROPIC_API_KEY
git config --global user.name Demo
git config --global user.email demo@example.invalid
git init -qb main && echo apples >list && git add . && git commit -qm "A list" && echo pears >>list
held "Three nodes and three hosts run; the hosts share no files, and none has the repository."

typed "stratavore launch --from . -- claude"
quietly stratavore launch --from . --hold 20s -e "ANTHROPIC_BASE_URL=$(cat "$own/url")" -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 \
  -e "CLAUDE_CODE_TMPDIR=$own" -- claude --permission-mode manual --allowedTools=Bash
until_so "Claude Code is ready" is state idle
first=$(session host)
stratavore exec shop-1 -- cat list </dev/null | cmp -s - list || fail "the uncommitted line has not arrived"
held "Claude Code $(claude --version | cut -d ' ' -f 1) runs on $first, with the line that was never committed."

typed "stratavore attach shop-1"
window -f /dev/null new-session -d -x 110 -y 40 stratavore attach shop-1
until_so "its screen is there" shows "Claude Code"
enter "run: echo plums >>list ;; say: Plums are on the list."
until_so "the turn is over" is turns 1
enter "run: echo 3 kinds >count ;; wait: 600"
until_so "the second file is in a checkpoint" is files_changed 2
is state working || fail "the turn is over too early"
held "It has finished one turn in that terminal, and is in the middle of the next."
stratavore sessions

typed "kill -9 every process of $first; rm -rf its disk"
destroy "$first"
until_so "the terminal shows the session again" shows "Heard: [Stratavore]"
until_so "that turn is over" is state idle
[ "$(session host)" != "$first" ] || fail "it is still shown on $first"
held "After $((SECONDS - died)) s (--hold 20s) it went on at $(session host) by itself, and the terminal followed."
grep -F "moved to another machine" "$own/requests" | grep -F "Plums are on the list" | grep -F "3 kinds" >/dev/null ||
  fail "the conversation is not whole"
wanted=$'apples\npears\nplums\n3 kinds'
[ "$(stratavore exec shop-1 -- cat list count </dev/null)" = "$wanted" ] || fail "the files differ"
held "The model got the whole conversation, and the files of both turns are there."
stratavore sessions

typed "stratavore pull shop-1"
stratavore pull shop-1
[ "$(git show stratavore/shop-1:list stratavore/shop-1:count)" = "$wanted" ] || fail "the branch lacks the work"
[ "$(cat ./*)" = $'apples\npears' ] || fail "a file here has changed"
held "The result is a branch in the local repository, whose files are untouched."

quietly stratavore kill shop-1
quietly stratavore secrets set --plain "ANTHROPIC_BASE_URL=$(cat "$own/url")"
name=count script='say: I count to ten.'
for number in $(seq 10); do script+=" ;; wait: 2 ;; run: echo $number >>steps; echo finished=\$(wc -l <steps)"; done
typed "stratavore run --detach --name count 'ten steps that each append a line'"
quietly stratavore run --detach --name "$name" "$script"
until_so "five steps are done" grep -q finished=5 "$own/requests"
first=$(session host)
sleep "0.$((RANDOM % 10))"
typed "kill -9 every process of $first; rm -rf its disk"
destroy "$first"
finished=$(grep -o 'finished=[0-9]\+' "$own/requests" | sed -n '$s/.*=//p')
has_continued() { grep -F finished=5 "$own/requests" | grep -F "moved to another machine" >/dev/null; }
until_so "the task continues" has_continued
pause=$((SECONDS - died))
typed "stratavore wait count"
stratavore wait "$name" >/dev/null
quietly stratavore pull "$name"
lost=$((finished - $(git show "stratavore/$name:steps" | wc -l)))
[ "$lost" -le 1 ] || fail "$lost of $finished finished steps are lost"
[ "$lost" -le 0 ] || [ -n "$(stratavore sessions show "$name" -o json | grep lost_work)" ] || fail "the lost step has no warning"
held "The task continued on $(session host) after a pause of $pause s, and lost $((lost > 0 ? lost : 0)) of its $finished finished steps."
