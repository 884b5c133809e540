#!/usr/bin/env bash
# Installs zig and cargo-zigbuild into ~/.cache/stratavore/zig/bin. zig compiles and links against a chosen glibc and for other
# processors and systems, and links its C++ runtime statically.
set -euo pipefail
packages='ziglang==0.17.1 cargo-zigbuild==0.24.1'
home=$HOME/.cache/stratavore/zig

[[ -x $home/bin/python && -f $home/installed && $(<"$home/installed") == "$packages" ]] && exit
echo "installing $packages into $home" >&2
python3 -m venv --clear "$home"
# shellcheck disable=SC2086
"$home/bin/pip" install --quiet --disable-pip-version-check --no-compile $packages
echo "$packages" >"$home/installed"
