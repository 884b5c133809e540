#!/usr/bin/env bash
# One project, one interactive shell that greets: what `make up` leaves running.
set -euo pipefail
stratavore=$1
project=demo

"$stratavore" projects -o json | grep -q "\"name\": *\"$project\"" || "$stratavore" new "$project" --path "$HOME" >/dev/null

if ! "$stratavore" runners --project "$project" -o json | grep -q "\"name\": *\"$project-shell\""; then
  "$stratavore" launch "$project" --name "$project-shell" --detach -- \
    bash -c 'printf "\nWelcome to Stratavore: this shell runs under a shim on %s.\nDetach with Ctrl-] then d; it goes on.\n\n" "$(hostname)"; exec bash -i' >/dev/null
fi
"$stratavore" wait "$project-shell" --for running --timeout 60s >/dev/null

# One path that works in every directory. It keeps the link in target/release, which stays valid after another kind of build.
program=$(printf %q "$(realpath --no-symlinks "$stratavore")")
cat <<END

Type this first, in one of your git repositories:

  $program run "describe a change here"

To enter the demo's shell, see the cluster, or stop it:
run: $program attach
run: $program status
run: $program down
END
