#!/usr/bin/env bash
# Five projects share three unequal hosts, a budget and a provider's limit. The real Claude Code talks to a stub of its API on
# loopback, so this needs no login and costs nothing.
# Usage: budget.sh STRATAVORE STUB DIRECTORY-OF-CLAUDE. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  own=$(mktemp -d /tmp/svb.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$(dirname "$(realpath "$1")"):$(realpath "$3"):$PATH" LANG=C.UTF-8 \
    bash "$(realpath "$0")" "$(realpath "$2")"
fi
stub=$1 machine=$(dirname "$0")/../machine.sh
declare -A started
declare -A slots=([small]=2 [medium]=4 [large]=6) weight=([shop]=4 [api]=3 [data]=2 [docs]=2 [ops]=1)
projects=(shop api data docs ops)
model=claude-sonnet-4-6
claude=(claude --model "$model" --permission-mode manual --allowedTools=Bash)

step=0
held() { printf '\n%d. %s\n\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*"; }
shown() { typed "stratavore $*"; stratavore "$@"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
quietly() { "$@" >>"$own/log" 2>&1; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
is() { [ "$(stratavore sessions show "$1" -o json | field "$2")" = "$3" ]; }
count() { stratavore "${@:2}" -o json | grep -c "\"state\": \"$1\"" || true; }
are() { [ "$(count "${@:2}")" = "$1" ]; }
say() { quietly stratavore send "$1" "$2"$'\n'; }
until_so() {
  local end=$((SECONDS + 180)) what=$1
  shift
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what"
    sleep 0.3
  done
}
end() {
  local code=$?
  set +e
  [ "$code" -eq 0 ] || { tail -n 20 "$own/log"; stratavore sessions; echo "next: make test"; } >&2
  quietly kill -9 "${started[@]}"
  quietly stratavore down --purge
  rm -rf "$own"
}
trap end EXIT

# Each project has a path of its own at the stub, which makes it an account, and by which the stub's count is told apart.
agent() {
  quietly stratavore launch "$1" --name "$2" --workspace scratch -e "ANTHROPIC_BASE_URL=$(cat "$own/url")/$1" \
    -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 -e "CLAUDE_CODE_TMPDIR=$own" "${@:3}"
}
# Lines of "PROJECT REQUESTS INPUT OUTPUT MILLIONTHS-OF-A-DOLLAR".
by_stub() {
  local price
  price=$(stratavore prices | sed -n "s/^ *\"$model\": {input: \([0-9.]*\), output: \([0-9.]*\),.*/\1 \2/p")
  sed -n 's|.*"path":"/\([a-z]*\)/.*"input_tokens":\([1-9][0-9]*\),"output_tokens":\([0-9]*\)}$|\1 \2 \3|p' "$own/requests" |
    awk -v price="$price" 'BEGIN { split(price, each) } { n[$1]++; i[$1] += $2; o[$1] += $3 }
      END { for (p in n) printf "%s %d %d %d %.0f\n", p, n[p], i[p], o[p], i[p] * each[1] + o[p] * each[2] }' | sort
}
by_bill() {
  stratavore tokens --by "$1" -o csv | tr -d '"\r' | awk -F, 'NR > 1 { printf "%s %d %d %d %.0f\n", $1, $3, $4, $5, $NF * 1e6 }' | sort
}
total() { awk '{ for (at = 2; at <= 5; at++) sum[at] += $at } END { printf "%d %d %d %d\n", sum[2], sum[3], sum[4], sum[5] }'; }
tokens_of() { by_stub | awk -v project="$1" '$1 == project { print $3 + $4 }'; }
has_budget() { [ "$(stratavore budget status --scope project:shop -o json | field "$1")" = "$2" ]; }
is_exact() { [ "$(by_bill project)" = "$(by_stub)" ]; }

mkdir -p "$HOME"
cd "$HOME"
"$stub" --requests "$own/requests" >"$own/url" &
started[stub]=$!
quietly stratavore up
quietly stratavore hosts remove agent-1
for host in small medium large; do
  mkdir -p "$own/$host/home"
  stratavore token create --role host >"$own/invitation" 2>&1
  server=$(grep -o -m 1 -- '--server [^ ]*' "$own/invitation")
  grep -o -m 1 "svt1\.[^ '\"]*" "$own/invitation" | quietly stratavore-agent join --data-dir "$own/$host/$host" \
    --server "${server#* }" --token-file - --name "$host" --slots "${slots[$host]}"
done
echo sk-ant-made-up-for-the-demonstration | quietly stratavore secrets set ANTHROPIC_API_KEY
# The work is there before the hosts are, so that nobody gets more for having come first.
for project in "${projects[@]}"; do
  quietly stratavore new "$project" --path / --max-runners 10
  quietly stratavore projects set "$project" --weight "${weight[$project]}"
  agent "$project" "$project-claude" --chat -- "${claude[@]}"
  quietly stratavore launch "$project" --name "$project-job" --count 5 -- sleep 3600
done
quietly stratavore budget set --scope project:shop monthly 10M
for host in large medium small; do
  "$machine" "$own/$host" "$own" stratavore-agent run --data-dir "$own/$host" >>"$own/log" 2>&1 &
  started[$host]=$!
done
disown -a
until_so "the three hosts are full (they need root, or user namespaces)" are 12 running runners
shown hosts
printf '\n%-8s %6s %8s %8s\n' PROJECT WEIGHT RUNNING WAITING
for project in "${projects[@]}"; do
  running=$(count running runners "$project")
  printf '%-8s %6d %8d %8d\n' "$project" "${weight[$project]}" "$running" "$(count pending runners "$project")"
  [ "$running" = "${weight[$project]}" ] || fail "$project has $running of the 12 slots"
done
echo
shown explain ops-job-1
held "Each project wants six slots: Claude Code and five jobs. The 12 slots went by the weights, and the rest waits."

for project in "${projects[@]}"; do
  until_so "Claude Code of $project is ready" is "$project-claude" state idle
  say "$project-claude" "run: until [ -e ~/go ]; do sleep 0.3; done ;; say: Hello from $project."
done
until_so "all five are in a turn" are 5 working sessions
shown launch ops --name hotfix --priority 5 -- sleep 3600
shown explain hotfix
[ "$(stratavore describe hotfix -o json | field state)" = pending ] || fail "a turn was cut short for it"
for host in "${!slots[@]}"; do touch "$own/$host/home/go"; done
until_so "the hotfix runs" quietly stratavore wait hotfix --for running --timeout 5s
for project in "${projects[@]}"; do
  until_so "$project has finished its turn" is "$project-claude" last_sentence "Hello from $project."
  if is "$project-claude" state parked; then parked=$project-claude; fi
done
shown sessions
[ -n "${parked:-}" ] || fail "no session is parked"
held "A higher priority found the hosts full. It waited for the end of a turn, and then $parked made room."

typed "stratavore kill hotfix shop-job-1 api-job-1 …"
for project in "${projects[@]}"; do jobs+=("$project-job-"{1..5}); done
quietly stratavore kill hotfix "${jobs[@]}"
until_so "$parked is back" is "$parked" state idle
held "When there was room again, $parked came back by itself."

until_so "the bill has these turns" is_exact
shown budget set --scope project:shop monthly $(($(tokens_of shop) * 7 / 4))
until_so "its host has heard of that" has_budget granted 0
say shop-claude "run: echo plums >>list ;; say: Plums are on the list."
until_so "the budget has ended" is shop-claude state parked
shown budget explain shop-claude
held "The lowered budget of shop covered the first request of a turn, and not the second. The session is parked in mid-turn."

shown budget set --scope project:shop monthly 1M
until_so "the turn goes on" is shop-claude last_sentence "Plums are on the list."
[ "$(stratavore exec shop-claude -- cat list </dev/null)" = plums ] || fail "its tool has not run once"
held "With a larger budget it finished that turn by itself, and its tool ran once."

say api-claude "limit: 15 ;; say: The limit has passed."
until_so "the provider has told it to wait" is api-claude state throttled
shown limits
until_so "the limit has passed" is api-claude last_sentence "The limit has passed."
[ "$(grep -c '"path":"/api/v1/messages.*"input_tokens":0,' "$own/requests")" = 1 ] || fail "it has asked before its time"
held "The provider told the account of api to come back in 15 s. The session waited, asked nothing meanwhile, and went on."

until_so "the bill has what the stub has counted" is_exact
shown tokens
for by in person model host account day; do
  [ "$(by_bill "$by" | total)" = "$(by_stub | total)" ] || fail "the bill by $by differs from the stub's count"
done
has_budget spent "$(tokens_of shop)" || fail "the budget of shop differs from the stub's count"
printf '\nThe stub has counted:\n%-8s %8s %8s %8s %10s\n' PROJECT REQUESTS INPUT OUTPUT USD
{ by_stub; echo "(all) $(by_stub | total)"; } | awk '{ printf "%-8s %8d %8d %8d %10.6f\n", $1, $2, $3, $4, $5 / 1e6 }'
held "The bill equals the stub's count: for each project, and in its sums by person, model, host, account and day. So does the budget."
