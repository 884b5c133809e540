#!/usr/bin/env bash
# Installs the Gitea server that the tests of git in sandboxes run against into ~/.cache/stratavore/gitea/bin, from conda-forge.
set -euo pipefail
version=1.25.5
prefix=$HOME/.cache/stratavore/gitea

[ ! -e "$prefix/installed-$version" ] || exit 0
if ! command -v micromamba >/dev/null; then
  command -v gitea >/dev/null || echo "no gitea: its test will fail; next: install micromamba or gitea" >&2
  exit 0
fi
echo "installing gitea $version into $prefix" >&2
rm -rf "$prefix"
micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps "gitea=$version" >&2
touch "$prefix/installed-$version"
