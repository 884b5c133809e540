#!/usr/bin/env bash
# Installs conda-forge's build of a program into ~/.cache/stratavore/PROGRAM/bin. Without micromamba, one on PATH will do.
# Usage: conda.sh actionlint|docker-compose|gh|gitea|glab|gradle|lychee|mdbook|ntfy
set -euo pipefail
declare -A pinned=(
  [actionlint]=1.7.12 [docker-compose]=5.5.1 [gh]=2.102.0 [gitea]=1.25.5 [glab]=1.91.0 [gradle]=9.3.1
  [lychee]=0.23.0 [mdbook]=0.5.2 [ntfy]=2.21.0
)
program=$1
version=${pinned[$program]}
prefix=$HOME/.cache/stratavore/$program

[ ! -e "$prefix/installed-$version" ] || exit 0
if ! command -v micromamba >/dev/null; then
  command -v "$program" >/dev/null && exit
  echo "error: $program is missing" >&2
  echo "next: put it on PATH, or install micromamba (https://mamba.readthedocs.io), which fetches it" >&2
  exit 2
fi
echo "installing $program $version into $prefix" >&2
rm -rf "$prefix"
micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps "$program=$version" >&2
touch "$prefix/installed-$version"
