#!/usr/bin/env bash
# Installs the ntfy server that the tests of notifications run against into ~/.cache/stratavore/ntfy/bin, from conda-forge.
set -euo pipefail
version=2.21.0
prefix=$HOME/.cache/stratavore/ntfy

[ ! -e "$prefix/installed-$version" ] || exit 0
if ! command -v micromamba >/dev/null; then
  command -v ntfy >/dev/null || echo "no ntfy: its test will fail; next: install micromamba or ntfy" >&2
  exit 0
fi
echo "installing ntfy $version into $prefix" >&2
rm -rf "$prefix"
micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps "ntfy=$version" >&2
touch "$prefix/installed-$version"
