#!/usr/bin/env bash
# Makes sure that cargo-nextest is there, in the version that .config/nextest.toml names. One on PATH is taken if it is no older.
# Otherwise conda-forge's build goes into ~/.cache/stratavore/bin, or as the last resort one that is compiled here.
set -euo pipefail
pinned=$(sed -n 's/^nextest-version = "\(.*\)"/\1/p' "$(dirname "$0")/../../.config/nextest.toml")
cache=$HOME/.cache/stratavore
PATH=$cache/bin:$PATH

is_there() {
  local found
  hash -r
  found=$(cargo-nextest --version 2>/dev/null | awk 'NR == 1 { print $2 }') && printf '%s\n' "$pinned" "$found" | sort -CV
}

is_there && exit
mkdir -p "$cache/bin"
if command -v micromamba >/dev/null; then
  prefix=$cache/nextest-$pinned
  echo "installing cargo-nextest $pinned into $prefix" >&2
  rm -rf "$prefix"
  micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "cargo-nextest=$pinned" >&2 &&
    ln -sf "$prefix/bin/cargo-nextest" "$cache/bin/" && is_there && exit
fi

# Without what updates it, and not optimised: it only starts programs.
echo "building cargo-nextest $pinned into $cache/bin (once)" >&2
rm -f "$cache/bin/cargo-nextest"
CARGO_PROFILE_RELEASE_OPT_LEVEL=0 CARGO_PROFILE_RELEASE_LTO=off CARGO_PROFILE_RELEASE_CODEGEN_UNITS=16 CARGO_TARGET_DIR=$cache/nextest \
  env -u RUSTC_WORKSPACE_WRAPPER cargo install cargo-nextest --version "=$pinned" --force --locked --no-default-features \
  --features default-no-update --root "$cache"
