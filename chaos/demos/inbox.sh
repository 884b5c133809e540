#!/usr/bin/env bash
# The real Claude Code asks three times, and is answered from the command line, the page and a message. Its API and
# Telegram are stubs on loopback, so this needs no login and nothing leaves the machine.
# Usage: inbox.sh STRATAVORE STUB CHAOS DIRECTORY-OF-CLAUDE. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  own=$(mktemp -d /tmp/svi.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$(dirname "$(realpath "$1")"):$(realpath "$4"):$PATH" LANG=C.UTF-8 \
    bash "$(realpath "$0")" "$(realpath "$2")" "$(realpath "$3")"
fi
stub=$1 chaos=$2
declare -A started

step=0
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
quietly() { "$@" >>"$own/log" 2>&1; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
is() { [ "$(stratavore sessions show shop-1 -o json | field "$1")" = "$2" ]; }
is_asked() { question=$(stratavore inbox -o json | field id) && [ -n "$question" ]; }
until_so() {
  local end=$((SECONDS + 180)) what=$1
  shift
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what"
    sleep 0.2
  done
}
# Has the agent ask whether it may put a fruit on the list.
ask() {
  quietly stratavore send shop-1 "run: echo $1 >>list"$'\n'
  until_so "it asks about $1" is_asked
  ! grep -qs "$1" list || fail "it has not waited for the answer"
}
# went_on TURN DOOR
went_on() {
  until_so "the turn is over" is turns "$1"
  until_so "its program has confirmed the answer" eval '! stratavore inbox -o json | grep -q "\"id\""'
  [ "$(wc -l <list)" = "$1" ] || fail "the command has not run exactly once"
  [ "$(stratavore inbox show "$question" -o json | field answered_through)" = "$2" ] || fail "another answer has counted"
}
# What the page sends: page PATH JSON
page() {
  curl -fsS --noproxy '*' -b "$own/cookies" -c "$own/cookies" -H "Origin: $origin" -H "Stratavore-Key: ${key:-}" \
    -H 'Content-Type: application/json' -d "$2" "$origin/api/v1/$1"
}
end() {
  local code=$?
  set +e
  [ "$code" -eq 0 ] || { tail -n 20 "$own/log"; stratavore logs shop-1 --tail 10; echo "next: make test"; } >&2
  quietly kill "${started[@]}"
  quietly stratavore down --purge
  rm -rf "$own"
}
trap end EXIT

mkdir -p "$HOME" "$own/shop"
cd "$own/shop"
"$stub" >"$own/url" &
started[stub]=$!
quietly stratavore up --nodes 3 --agents 1
echo sk-ant-made-up-for-the-demonstration | quietly stratavore secrets set ANTHROPIC_API_KEY
quietly stratavore new shop --path "$PWD"
typed "stratavore launch shop --chat -- claude"
quietly stratavore launch shop --chat --detach -e "ANTHROPIC_BASE_URL=$(cat "$own/url")" -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 \
  -e "CLAUDE_CODE_TMPDIR=$own" -- claude --permission-mode manual
until_so "Claude Code is ready" is state idle
held "Claude Code $(claude --version | cut -d ' ' -f 1) runs on a cluster of three nodes, and has to ask before it runs a command."

ask apples
typed "stratavore inbox"
stratavore inbox
typed "stratavore inbox answer $question allow"
stratavore inbox answer "$question" allow
went_on 1 cli
held "The first question was answered from the command line."

typed "stratavore ui"
stratavore ui --no-open >"$own/link" 2>>"$own/log" </dev/null &
started[ui]=$!
until_so "the page is served" test -s "$own/link"
link=$(head -n 1 "$own/link")
origin=${link%%/#*}
curl -fsS --noproxy '*' "$origin/" | grep -i '<html' >/dev/null || fail "there is no page at $origin"
key=$(page login "{\"secret\": \"${link##*=}\"}" | sed 's/.*"key": *"\([^"]*\)".*/\1/')
ask pears
page rpc/ListQuestions '{}' | grep -F "echo pears" >/dev/null || fail "the page does not get the question"
quietly page rpc/AnswerQuestion "{\"question\": \"$question\", \"choice\": \"allow\", \"through\": \"web\"}"
went_on 2 web
held "The second was answered at $origin, by the requests that the page makes for its Allow button."

"$chaos" telegram --question plums --press allow >"$own/phone" &
started[phone]=$!
until_so "Telegram's stub is there" test -s "$own/phone"
read -r url token <"$own/phone"
typed "stratavore notify add telegram --chat 42"
echo "$token" | stratavore notify add telegram --chat 42 --url "$url" 2>>"$own/log"
quietly stratavore send shop-1 $'run: echo plums >>list\n'
wait "${started[phone]}" || fail "no message has come, or its button was not heard"
unset "started[phone]"
sed '1d; s/^/    | /' "$own/phone"
question=$(sed -n 's/^stratavore inbox show //p' "$own/phone")
grep -q '^again: Not answered' "$own/phone" || fail "the button has worked twice"
went_on 3 message
held "The third was answered by a button in a message, and a second press did not count."

typed "stratavore audit list --verb answer_question"
stratavore audit list --verb answer_question
[ "$(cat list)" = $'apples\npears\nplums' ] || fail "the list is not as it should be"
held "Each command ran once, after its answer, and the audit log says who answered and how."
