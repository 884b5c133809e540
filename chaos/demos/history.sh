#!/usr/bin/env bash
# A hundred launches while Postgres and RabbitMQ are killed and started again; then the replicated log, Postgres and a
# consumer are compared. Uses a local cluster of its own, beside one that may be up, and leaves nothing behind. Exit
# code 0 = all three say the same. Usage: history.sh STRATAVORE STRATAVORE-CHAOS
set -euo pipefail
stratavore=$(realpath "$1") consume=$(realpath "$2")

own=$(mktemp -d /tmp/svh.XXXXXX)
export XDG_STATE_HOME=$own/state XDG_CONFIG_HOME=$own/config
unset STRATAVORE_CONTEXT STRATAVORE_CLUSTER
servers=$own/state/stratavore/local/servers.json
consumer=

say() { printf '\n\033[1m%s\033[0m\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

end() {
  local code=$?
  [ -z "$consumer" ] || kill "$consumer" 2>/dev/null || true
  "$stratavore" down --purge >"$own/down.log" 2>&1 || cat "$own/down.log" >&2
  rm -rf "$own"
  [ "$code" -eq 0 ] || printf 'error: the three sides were not brought to agree (exit code %s)\nnext: make test\n' "$code" >&2
}
trap end EXIT

# of SERVER FIELD: a value from servers.json; the process id of the server itself comes before its name server's.
of() { sed -n "/\"$1\": {/,/^  }/p" "$servers" | sed -n "s/^ *\"$2\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
sql() { PGPASSWORD=$(of postgres password) psql -X -q -A -t -F ' ' -h 127.0.0.1 -p "$(of postgres port)" -U stratavore -d stratavore_state -c "$1"; }
launch() { for _ in $(seq "$1"); do "$stratavore" launch story --detach -- true >/dev/null 2>&1 || fail "a launch was refused"; done; }
# The first fields of an event as JSON, which are the same in the log and in a message.
fields() { sed -n 's/^{"id":"\([^"]*\)","index":[0-9]*,"ordinal":[0-9]*,"time":"\([^"]*\)","type":"\([^"]*\)".*/\1 \2 \3/p' | sort; }
log_side() { "$stratavore" events --since 0 --no-follow -o json | fields; }
sql_side() {
  sql "SELECT incarnation || '.' || log_index || '.' || ordinal, to_char(occurred_at AT TIME ZONE 'UTC', 'YYYY-MM-DD\"T\"HH24:MI:SS.MS\"Z\"'), type
       FROM current_events WHERE ordinal >= 0" | sort
}
consumer_side() { fields <"$own/consumed" | sort -u; }
digest() { printf '%s events, sha256 %s' "$(wc -l <"$1")" "$(sha256sum <"$1" | cut -c1-16)"; }

say "A cluster of three nodes and two hosts, with a Postgres and a RabbitMQ of its own"
up() { "$stratavore" up "$@" 2>&1 | sed '/^next:/d; s/^/  /'; }
up --nodes 3 --agents 2 --with-postgres --with-rabbitmq
"$consume" consume --port "$(of rabbitmq port)" --password "$(of rabbitmq password)" >"$own/consumed" &
consumer=$!
# The cluster is older than the consumer's queue, which is there in a moment.
for _ in $(seq 100); do "$stratavore" history replay --queue demo-history 2>/dev/null && [ -s "$own/consumed" ] && break; sleep 0.2; done
"$stratavore" new story --path "$own" --max-runners 200 >/dev/null 2>&1
"$stratavore" health | sed 's/^/  /'

say "A hundred launches; both servers are killed (kill -9) after the thirtieth and started again after the seventieth"
launch 30
kill -9 "$(of postgres pid)" "$(of rabbitmq pid)"
printf '  both are dead; the launches go on\n'
launch 40
up
printf '  both are back\n'
launch 30
printf '  100 launches, none refused\n'

say "The three sides"
deadline=$((SECONDS + 180))
until log_side >"$own/log" && sql_side >"$own/sql" && consumer_side >"$own/messages" &&
  cmp -s "$own/log" "$own/sql" && cmp -s "$own/log" "$own/messages"; do
  [ $SECONDS -lt $deadline ] || break
  sleep 0.5
done
printf '  replicated log: %s\n  Postgres:       %s\n  consumer:       %s\n' \
  "$(digest "$own/log")" "$(digest "$own/sql")" "$(digest "$own/messages")"
printf '  undelivered:    %s\n' "$(sql 'SELECT count(*) FROM outbox WHERE delivered = false')"
cmp -s "$own/log" "$own/sql" || fail "Postgres differs from the log"
cmp -s "$own/log" "$own/messages" || fail "the consumer differs from the log"
printf '\nThe same events on all three sides.\n'
