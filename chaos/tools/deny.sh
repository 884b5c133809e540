#!/usr/bin/env bash
# Checks the dependencies by .cargo/deny.toml. Usage: deny.sh CHECK…, such as licenses or advisories.
# The pinned cargo-deny goes into ~/.cache/stratavore: conda-forge's build, or as the last resort one that is compiled here.
set -euo pipefail
version=0.19.0
prefix=$HOME/.cache/stratavore/deny-$version

if [ ! -x "$prefix/bin/cargo-deny" ]; then
  echo "installing cargo-deny $version into $prefix" >&2
  rm -rf "$prefix"
  { command -v micromamba >/dev/null &&
    micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps "cargo-deny=$version" >&2; } ||
    CARGO_PROFILE_RELEASE_OPT_LEVEL=1 CARGO_PROFILE_RELEASE_LTO=off CARGO_TARGET_DIR=$prefix-build \
      env -u RUSTC_WORKSPACE_WRAPPER cargo install cargo-deny --version "=$version" --locked --root "$prefix"
fi
cd "$(dirname "$0")/../.."
exec "$prefix/bin/cargo-deny" --locked check "$@"
