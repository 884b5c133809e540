#!/usr/bin/env bash
# Installs schemathesis, which fuzzes the REST API in the tests, into ~/.cache/stratavore/schemathesis/bin.
# Does nothing when it is there.
set -euo pipefail

package='schemathesis==4.32.5'
home=$HOME/.cache/stratavore/schemathesis

is_installed() { [[ -x $home/bin/schemathesis && -x $home/bin/python && -f $home/installed && $(<"$home/installed") == "$package" ]]; }

is_installed && exit
mkdir -p "${home%/*}"
exec 9>"$home.lock"
flock 9
# Whoever held the lock may have done it.
is_installed && exit

echo "Installing $package into $home" >&2
python3 -m venv --clear "$home" || {
  echo "Cannot make a Python environment in $home. Install python3-venv and try again." >&2
  exit 1
}
"$home/bin/pip" install --quiet --disable-pip-version-check --no-compile "$package"
echo "$package" >"$home/installed"
