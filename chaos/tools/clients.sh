#!/usr/bin/env bash
# Installs the clients that the tests of `stratavore mcp` and `stratavore acp` speak through, the protocols' own SDKs, into
# ~/.cache/stratavore/clients. Does nothing when they are there.
set -euo pipefail

python=(mcp==2.4.1)
node=(@agentclientprotocol/sdk@2.12.1 zod@4.6.7)
home=$HOME/.cache/stratavore/clients

is_installed() { [[ -x $home/bin/python && -f $home/installed && $(<"$home/installed") == "${python[*]} ${node[*]}" ]]; }

is_installed && exit
mkdir -p "${home%/*}"
exec 9>"$home.lock"
flock 9
# Whoever held the lock may have done it.
is_installed && exit

echo "Installing ${python[*]} ${node[*]} into $home" >&2
python3 -m venv --clear "$home" || {
  echo "Cannot make a Python environment in $home. Install python3-venv and try again." >&2
  exit 1
}
"$home/bin/pip" install --quiet --disable-pip-version-check "${python[@]}"
npm install --prefix "$home" --loglevel=error --no-audit --no-fund --ignore-scripts --legacy-peer-deps "${node[@]}" >&2
echo "${python[*]} ${node[*]}" >"$home/installed"
