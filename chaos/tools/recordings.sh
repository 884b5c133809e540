#!/usr/bin/env bash
# Collects recorded responses of GitHub, GitLab and Forgejo in ~/.cache/stratavore/recordings. Does nothing when they are there.
set -euo pipefail
tools=$(dirname "$0")
home=$HOME/.cache/stratavore/recordings
wanted=$(sha256sum <"$tools/recordings.py")

"$tools/venv.sh" recordings
exec 9>"$home.lock"
flock 9
[[ -f $home/collected && $(<"$home/collected") == "$wanted" ]] && exit

echo "Collecting recorded forge responses in $home" >&2
"$home/bin/python" -I "$tools/recordings.py" "$home/responses.part"
mv "$home/responses.part" "$home/responses.jsonl"
echo "$wanted" >"$home/collected"
