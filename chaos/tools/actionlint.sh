#!/usr/bin/env bash
# Checks the release workflow, with the actionlint on the PATH or else conda-forge's.
set -euo pipefail
prefix=$HOME/.cache/stratavore/actionlint
PATH=$PATH:$prefix/bin
command -v actionlint >/dev/null || micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps actionlint >&2
exec actionlint "$(dirname "$0")"/../../.github/workflows/*.yml
