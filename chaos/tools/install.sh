#!/usr/bin/env bash
# Installs the programs that tests drive. Usage: install.sh required|optional [embedder] [stacks] [servers] [reports] [recordings]
# With `optional` it asks nothing and succeeds with whatever it can get, and the tests then say what they lack.
set -euo pipefail
cd "$(dirname "$0")"
mode=$1
log=$HOME/.cache/stratavore/tools.log
failed=0

attempt() {
  if [ "$mode" = required ]; then "$@"; else "$@" >>"$log" 2>&1; fi || failed=$((failed + 1))
}

if [ "$mode" = required ]; then
  # Much of the rest would fail without these, and bury the command that installs them.
  ./packages.sh test
else
  echo "fetching the tools of the tests, which takes some minutes the first time (see $log)" >&2
  mkdir -p "${log%/*}"
  : >"$log"
  attempt ./packages.sh --no-sudo test
fi
attempt ./unpack.sh promtool prometheus
attempt ./unpack.sh prometheus-alertmanager
attempt ./unpack.sh docker-registry
attempt ./unpack.sh nginx
for program in actionlint gh gitea glab ntfy; do attempt ./conda.sh "$program"; done
for script in agents archives clients github pgvector schemathesis; do attempt "./$script.sh"; done
attempt ./venv.sh django
attempt ./venv.sh generator
attempt ./venv.sh python-gitlab
attempt ./stacks.sh node
attempt ./stacks.sh docker
for extra in "${@:2}"; do
  case $extra in
    embedder) attempt ./venv.sh embedder ;;
    stacks) attempt ./stacks.sh languages; attempt ./channel.sh languages ;;
    servers) attempt ./channel.sh servers; attempt ./channel.sh more-servers ;;
    reports) attempt ./reports.sh ;;
    recordings) attempt ./recordings.sh ;;
  esac
done
attempt ./page.sh nodejs
attempt ./page.sh install

if [ "$mode" = required ] && [ "$failed" -gt 0 ]; then
  echo "error: $failed of the installations failed" >&2
  echo "next: follow the advice above, beginning with the first, then make again" >&2
  exit 2
fi
