#!/usr/bin/env bash
# Five tasks become one branch, on hosts that a pool creates, although the leader dies. The real Claude Code talks to a stub of its API on
# loopback, which does what a task's `run:` and `say:` tell it. So this needs no login and costs nothing.
# Usage: workflow.sh STRATAVORE STUB DIRECTORY-OF-CLAUDE. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  own=$(mktemp -d /tmp/svw.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$(dirname "$(realpath "$1")"):$(realpath "$3"):$PATH" LANG=C.UTF-8 \
    bash "$(realpath "$0")" "$(realpath "$2")"
fi
stub=$1 machines=$(dirname "$0")/../../deploy/pools/local.sh record=$HOME/.local/state/stratavore/local/processes.json
stub_pid='' supervisor=''

step=0
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*"; }
shown() { typed "$@"; "$@"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
quietly() { "$@" >>"$own/log" 2>&1; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
is() { [ "$(stratavore sessions show "$1" -o json 2>>"$own/log" | field "$2")" = "$3" ]; }
leader() { stratavore cluster status 2>>"$own/log" | awk '/^[0-9]+ / && / leader / { print "node-" $1 }'; }
has_new_leader() { second=$(leader) && [ -n "$second" ] && [ "$second" != "$first" ]; }
count_events() { stratavore events --no-follow -o json | grep -c "\"type\": *\"$1\"" || true; }
has_no_machine() { [ -z "$(ls "$own/machines")" ]; }
until_so() {
  local end=$((SECONDS + 300)) what=$1
  shift
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what"
    sleep 0.2
  done
}
end() {
  local code=$?
  set +e
  [ -z "$supervisor" ] || kill -CONT "$supervisor"
  [ "$code" -eq 0 ] || { tail -n 20 "$own/log"; stratavore sessions; stratavore pools; echo "next: make test"; } >&2
  quietly stratavore pools remove local --force --yes
  for machine in "$own"/machines/*; do quietly "$machines" "$own/machines" remove "${machine##*/}"; done
  quietly kill -9 "$stub_pid"
  quietly stratavore down --purge
  rm -rf "$own"
}
trap end EXIT

mkdir -p "$HOME" "$own/shop" "$own/machines"
cd "$own/shop"
"$stub" --requests "$own/requests" >"$own/url" &
stub_pid=$!
disown
git config --global user.name Demo
git config --global user.email demo@example.invalid
printf '%s\n' 3 4 5 >prices
echo "A shop." >README
cat >check <<'END'
[ "$(sh receipt)" = "To pay: 12" ] && ! grep -q '^<<<' README
END
git init -qb main && git add . && git commit -qm "A shop"
cat >"$own/tasks.yaml" <<'END'
- name: plan
  task: "run: echo 'total adds the prices, and receipt prints that' >PLAN ;; say: Two scripts will do."
- name: total
  after: plan
  attempts: [claude:opus, claude:sonnet, claude:haiku]
  checks: test "$(sh total)" = 12
  check-rounds: 0
  task: >-
    run: echo 'total adds.' >>README; case $(git branch --show-current) in
    *1) echo 'echo $(($(paste -sd+ prices)))' >sum; echo 'sh sum' >total;;
    *2) echo 'echo $(($(paste -sd+ prices)))' >total;;
    *3) echo 'echo 13' >total; esac ;; say: total prints the sum.
- name: receipt
  after: plan
  task: >-
    run: echo 'receipt prints.' >>README; echo 'echo "To pay: $(sh total)"' >receipt ;; say: receipt calls total.
- name: merge
  after: [total, receipt]
  checks: sh check
  task: "run: sed -i '/^[<=>]\\{7\\}/d' README ;; say: README has both lines."
- name: review
  after: merge
  profile: reviewer
  checks: sh check
  task: "run: rm PLAN ;; say: It is sound, and the plan is no longer needed."
END

# The tasks bring their own checks, and the starts are counted.
STRATAVORE_SESSIONS__AUTO_SETUP=false quietly stratavore up --nodes 3 --agents 0
quietly stratavore new shop --path "$PWD"
echo sk-ant-made-up-for-the-demonstration | quietly stratavore secrets set ANTHROPIC_API_KEY
quietly stratavore profiles set reviewer --instructions "Review the whole change, and remove what is left over."
typed "stratavore pools set local --max 4 --slots 1 --idle 20s -- deploy/pools/local.sh $own/machines"
quietly stratavore pools set local --max 4 --slots 1 --idle 20s --join-timeout 30s -- "$machines" "$own/machines"
has_no_machine || fail "there is a machine before there is work"
held "Three nodes run, with a pool and no host."

typed "cat tasks.yaml"
sed 's/^/    | /' "$own/tasks.yaml"
typed "stratavore launch --from . -f tasks.yaml -- claude"
quietly stratavore launch --from . -f "$own/tasks.yaml" -e "ANTHROPIC_BASE_URL=$(cat "$own/url")" -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 \
  -- claude --permission-mode manual --allowedTools=Bash
shown stratavore sessions
shown stratavore explain merge
until_so "the plan is made" is plan closed true
stratavore sessions show plan -o json | grep -F '"/workspace/shop"' >/dev/null || fail "the plan was not made in a sandbox"
held "The pool has created a host, and Claude Code $(claude --version | cut -d ' ' -f 1) has made the plan there, in a sandbox."

first=$(leader)
typed "kill -9 $first, which leads"
# The supervisor would start it again.
supervisor=$(sed -n '/"supervisor"/,/}/p' "$record" | field pid)
kill -STOP "$supervisor"
kill -9 "$(sed -n "/\"name\": *\"$first\"/,/\"restarts\"/p" "$record" | field pid)"
until_so "another node leads" has_new_leader
held "$first has died while the parts were starting, and $second leads."

shown stratavore wait review --propagate-exit --timeout 10m
until_so "the review is stored" is review closed true
shown stratavore sessions attempts total
is total-2 chosen true || fail "the smallest attempt that passes is not the chosen one"
held "Of three attempts, the smaller of the two that pass was handed on."

merging=$(grep -F "README has both lines" "$own/requests" | grep -F "conflict in README" || true)
[[ $merging == *"> total prints the sum."* && $merging == *"> receipt calls total."* ]] || fail "the merge was not given the conflict and both answers"
grep -qF "remove what is left over" "$own/requests" || fail "the review was not given its profile's instructions"
[ "$(count_events runner.started)" = 7 ] || fail "the seven sessions have not started once each"
held "The merge was given both answers and their conflict, and the review its profile. Each of the seven sessions has started once."

shown stratavore pools orders
until_so "the pool has removed its machines" has_no_machine
hosts=$(count_events host.joined)
[ "$hosts" -gt 1 ] || fail "the pool has not grown"
held "$hosts hosts have joined, and all are gone again."

shown stratavore pull review
shown git --no-pager diff --stat main stratavore/review
git switch -q stratavore/review
shown sh check
if [ -e sum ] || [ -e PLAN ]; then fail "the branch has what was not chosen, or what the review has removed"; fi
[ "$(git branch --format '%(refname:short)' | tr '\n' ' ')" = "main stratavore/review " ] || fail "there is more than one new branch"
held "The work is one branch, stratavore/review, and its checks pass here too."
