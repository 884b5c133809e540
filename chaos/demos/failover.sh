#!/usr/bin/env bash
# Three nodes, two hosts, and deaths: tells what happens and checks every claim. Uses a local cluster of its own, beside
# one that may be up, and leaves nothing behind. Exit code 0 = everything held.
set -euo pipefail
stratavore=$(realpath "$1")
clock=$(dirname "$(realpath "$0")")/../src/wall_clock.c

own=$(mktemp -d /tmp/svf.XXXXXX)
export XDG_STATE_HOME=$own/state XDG_CONFIG_HOME=$own/config
unset STRATAVORE_CONTEXT STRATAVORE_CLUSTER
record=$own/state/stratavore/local/processes.json
frozen=
by_hand=

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
tell() { printf '  %s\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
good() { printf '  \033[32mholds\033[0m: %s\n' "$*"; }

clean_up() {
  [ -z "$by_hand" ] || kill -9 "$by_hand" 2>/dev/null || true
  [ -z "$frozen" ] || kill -CONT "$frozen" 2>/dev/null || true
  "$stratavore" down --purge >"$own/down.log" 2>&1 || cat "$own/down.log" >&2
  rm -rf "$own"
}

end() {
  local code=$?
  clean_up
  [ "$code" -eq 0 ] || printf 'error: the story did not hold (exit code %s)\nnext: make test\n' "$code" >&2
}
trap end EXIT

# field NAME: the first value of that name in JSON on stdin.
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
runner() { "$stratavore" runners --all -o json | sed -n "/\"name\": *\"$1\"/,/^    }/p"; }
# Process id of a member (node-1, agent-2) as the supervisor knows it.
member() { sed -n "/\"name\": *\"$1\"/,/\"restarts\"/p" "$record" | field pid; }
# What dies stays dead until `thaw`: the supervisor, which starts it again otherwise, is frozen.
leave_dead() { freeze "$(sed -n '/"supervisor"/,/}/p' "$record" | field pid)"; }
freeze() { frozen=$1; kill -STOP "$frozen"; }
thaw() { kill -CONT "$frozen"; frozen=; }
# within SECONDS WHAT COMMAND…: repeats the command until it succeeds.
within() {
  local until=$((SECONDS + $1)) what=$2
  shift 2
  until "$@"; do
    [ $SECONDS -lt $until ] || fail "waited in vain until $what"
    sleep 0.1
  done
}
is_gone() { ! kill -0 "$1" 2>/dev/null; }
# A process whose parent is frozen stays as a zombie. It has let go of its files and ports once no other thread is left.
is_zombie() { grep -q '^State:.Z' "/proc/$1/status" && grep -qx 'Threads:.1' "/proc/$1/status"; }
is_state() { [ "$(runner "$1" | field state)" = "$2" ]; }
runs_on() { [ "$(runner "$1" | field host)" = "$2" ] && is_state "$1" running; }
is_ready() { "$stratavore" hosts -o json | sed -n "/\"name\": *\"$1\"/,/^    }/p" | grep -q '"state": *"ready"'; }
data_dir() { sed -n "/\"name\": *\"$1\"/,/\"restarts\"/p" "$record" | field data_dir; }
# Lines "n K" count up by one from 0 without a gap.
whole() { tr -d '\r' <"$1" | awk '/^n [0-9]+$/ { if ($2 != seen) { exit 1 } seen++ } END { exit seen < 1 }'; }
grown() { [ -e "$1" ] && [ "$(wc -l <"$1")" -gt "$2" ]; }

say "A cluster: three nodes, two hosts, on this machine"
"$stratavore" up --nodes 3 --agents 2 2>&1 | sed '/^next:/d; s/^/  /'
if [[ ! $("$stratavore" hosts -o json) =~ \"(cgroup2|pidns)\" ]]; then
  echo "error: these hosts cannot fence their runners, so the cluster would never replace one" >&2
  echo "next: systemd-run --user --scope make demo-failover, or run it as root" >&2
  trap clean_up EXIT
  exit 2
fi
"$stratavore" new story --path "$own" >/dev/null 2>&1
"$stratavore" cluster status

say "1. The leader is killed (kill -9) under a runner that counts, watched by an attached client"
counting='n=0; while :; do echo "n $n"; n=$((n + 1)); sleep 0.01; done'
"$stratavore" launch story --name count --host agent-1 --detach -- sh -c "$counting" >/dev/null
"$stratavore" wait count --for running --timeout 60s >/dev/null 2>&1
child=$(runner count | field pid)
"$stratavore" attach count --observe --from-start >"$own/seen" 2>/dev/null </dev/null &
viewer=$!
within 20 "the client sees lines" grown "$own/seen" 100
leader=$("$stratavore" cluster status -o json | sed -n '/"items"/,$p' | grep -B3 '"role": *"leader"' | field address)
at=$("$stratavore" context list -o json | grep -n "\"$leader\"" | head -n 1 | cut -d: -f1)
first=$("$stratavore" context list -o json | grep -n '"endpoints"' | head -n 1 | cut -d: -f1)
name=node-$((at - first))
tell "$name leads ($leader); killing it"
kill -9 "$(member "$name")"
began=$(date +%s%N)
"$stratavore" launch story --name next --detach -- true >/dev/null
tell "the next launch was accepted $((($(date +%s%N) - began) / 1000000)) ms later, without anybody doing anything"
before=$(wc -l <"$own/seen")
within 30 "the client sees more lines" grown "$own/seen" $((before + 100))
[ "$(runner count | field pid)" = "$child" ] && kill -0 "$child" || fail "the runner is another process"
good "same process ($child), and the client was connected again by itself"
whole "$own/seen" || fail "the client lost or doubled a line"
good "$(grep -c '^n ' "$own/seen") lines, none lost, none doubled"

say "2. All three nodes are killed at once"
launched=$("$stratavore" runners --all -o json | grep -c '"id"')
kill -9 "$(member node-1)" "$(member node-2)" "$(member node-3)" 2>/dev/null || true
kill -0 "$child" || fail "the runner died with the nodes"
tell "the runner goes on; the supervisor brings the nodes back"
healthy() { "$stratavore" --timeout 2s cluster status 2>/dev/null | grep -q "can tolerate"; }
within 60 "all three nodes answer" healthy
within 60 "the runner is shown running" is_state count running
[ "$("$stratavore" runners --all -o json | grep -c '"id"')" = "$launched" ] || fail "a record is lost"
[ "$(runner count | field pid)" = "$child" ] || fail "the runner is another process"
good "every record is there, the same process runs, the agents came back by themselves"
before=$(wc -l <"$own/seen")
within 30 "the client sees more lines" grown "$own/seen" $((before + 100))
whole "$own/seen" || fail "the client lost or doubled a line"
good "still no line lost for the attached client"

say "3. A host falls silent for longer than its lease: one runner may be replaced, the other must be kept"
hold='exec sleep 100000'
"$stratavore" hosts cordon agent-1 >/dev/null
"$stratavore" launch story --name replace --on-disconnect stop --hold 15s --detach -- sh -c "$hold" >/dev/null
"$stratavore" launch story --name keep --on-disconnect keep --detach -- sh -c "$hold" >/dev/null
within 60 "both run on agent-2" is_state replace running
within 60 "both run on agent-2" is_state keep running
"$stratavore" hosts uncordon agent-1 >/dev/null
old=$(runner replace | field pid)
epoch=$(runner replace | field epoch)
kept=$(runner keep | field pid)
tell "freezing the agent of agent-2: nobody there can renew its lease, and nobody tells its runners"
freeze "$(member agent-2)"
waited=$SECONDS
within 90 "the runner runs on agent-1" runs_on replace agent-1
tell "replaced after $((SECONDS - waited)) s"
if kill -0 "$old" 2>/dev/null; then fail "the old incarnation still lives"; fi
good "the old incarnation (epoch $epoch) is dead, and the new one has a higher epoch ($(runner replace | field epoch))"
within 30 "the kept one is shown lost" is_state keep lost
kill -0 "$kept" || fail "the kept runner died"
good "the kept runner is shown lost, lives on, and is not started twice"
thaw
within 60 "the kept one is back" is_state keep running
[ "$(runner keep | field pid)" = "$kept" ] || fail "the kept runner is another process"
good "its host is heard again: the same process is shown running"

say "4. All nodes are away for longer than a runner may live without them"
old=$(runner replace | field pid)
leave_dead
kill -9 "$(member node-1)" "$(member node-2)" "$(member node-3)"
waited=$SECONDS
within 60 "the runner that may be replaced ends by itself" is_gone "$old"
tell "after $((SECONDS - waited)) s the runner that may be replaced has ended by itself: it may run elsewhere by then"
kill -0 "$child" || fail "the runner that counts died"
thaw
"$stratavore" launch story --name after --detach -- true >/dev/null
good "as soon as the nodes are back a launch is accepted"
started_again() { is_state replace running && [ "$(runner replace | field pid)" != "$old" ]; }
within 90 "the runner runs again" started_again
[ "$(runner count | field pid)" = "$child" ] || fail "the runner that counts is another process"
good "what had ended was started again, and the runner that counts is the same process"

say "5. A host shuts down in order, and comes back"
"$stratavore" hosts cordon agent-1 >/dev/null
"$stratavore" launch story --name move --on-disconnect stop --detach -- sh -c "$hold" >/dev/null
within 60 "it runs on agent-2" runs_on move agent-2
"$stratavore" hosts uncordon agent-1 >/dev/null
tell "running what the service of agent-2 runs when its machine goes down; this machine stays on"
leave_dead
"$(dirname "$stratavore")/stratavore-agent" stop --data-dir "$(data_dir agent-2)" --runners --shutdown >/dev/null 2>&1
waited=$SECONDS
"$stratavore" launch story --name meanwhile --detach -- true >/dev/null
within 90 "its work goes on at agent-1" runs_on move agent-1
good "its work went on at the other host after $((SECONDS - waited)) s, and a launch was accepted meanwhile"
thaw
within 60 "agent-2 is ready" is_ready agent-2
good "the host is ready again"

say "6. The clock of a node is three days ahead"
cc -shared -fPIC -o "$own/wall-clock.so" "$clock"
leave_dead
readarray -d '' -t node <"/proc/$(member node-3)/cmdline"
address=$("$stratavore" context list -o json | sed -n "$((first + 3))p" | tr -d ' ",')
kill -9 "$(member node-3)"
within 30 "node-3 has ended" is_zombie "$(member node-3)"
LD_PRELOAD=$own/wall-clock.so WALL_CLOCK_AHEAD_S=259200 "${node[@]}" >"$own/wrong-clock.log" 2>&1 &
by_hand=$!
disown
through() { "$stratavore" --cluster "$address" --timeout 5s "$@"; }
answers() { through runners >/dev/null 2>&1; }
within 60 "node-3 answers" answers
through cluster status | grep 'clock of node 3' | sed 's/^/  /'
through launch story --name heard --detach -- sh -c "$hold" >/dev/null
within 30 "a runner that was launched through it runs" is_state heard running
through kill heard >/dev/null
within 30 "it has ended" is_state heard terminated
off=$(($(date +%s) - $(date -d "$(runner heard | field created_at)" +%s)))
[ "${off#-}" -lt 600 ] || fail "the cluster's time is $off s off"
good "that node takes every command, and the cluster's time is right"
kill -9 "$by_hand"
by_hand=
thaw
within 60 "all three nodes answer" healthy
[ "$(runner count | field pid)" = "$child" ] || fail "the runner that counts is another process"
whole "$own/seen" || fail "the client lost or doubled a line"
good "$(grep -c '^n ' "$own/seen") lines since the beginning: none lost, none doubled"

kill "$viewer" 2>/dev/null || true
say "Everything held."
