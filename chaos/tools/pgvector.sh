#!/usr/bin/env bash
# Installs a Postgres with the extension pgvector, for the tests of similar sessions, into ~/.cache/stratavore/pgvector, from conda-forge.
# Root's goes into /var/cache/stratavore/pgvector: that server runs as another user, who cannot enter root's home.
set -euo pipefail
version=0.8.1
prefix=$HOME/.cache/stratavore/pgvector
[ "$(id -u)" -ne 0 ] || prefix=/var/cache/stratavore/pgvector
umask 022

[ ! -e "$prefix/installed-$version" ] || exit 0
if ! command -v micromamba >/dev/null; then
  for control in /usr/share/{postgresql*,postgresql/*,pgsql}/extension/vector.control; do [ ! -e "$control" ] || exit 0; done
  echo "error: pgvector is missing" >&2
  echo "next: install your distribution's package of it, or micromamba (https://mamba.readthedocs.io), which fetches it" >&2
  exit 2
fi
echo "installing pgvector $version into $prefix" >&2
rm -rf "$prefix"
micromamba create -y -q -p "$prefix" --override-channels -c conda-forge postgresql=18 "pgvector=$version" >&2
touch "$prefix/installed-$version"
