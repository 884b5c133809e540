#!/usr/bin/env bash
# Runs a command with the Rust release that formatting and lints are pinned to, since each new one finds new faults.
#   chaos/tools/toolchain.sh COMMAND…
# A rust-toolchain.toml cannot do this: rustup goes by name, and would download the release even where `stable` is that release.
set -euo pipefail
pinned=1.100.1

is_pinned() { [[ $(rustc --version 2>/dev/null) == "rustc $pinned "* ]]; }

if ! is_pinned && command -v rustup >/dev/null; then
  if rustup run "$pinned" cargo clippy --version >/dev/null 2>&1 ||
    rustup toolchain install "$pinned" --profile minimal --component clippy,rustfmt --no-self-update >&2; then
    export RUSTUP_TOOLCHAIN=$pinned
  fi
fi
if ! is_pinned; then
  echo "error: the checks are pinned to Rust $pinned, and this is $(rustc --version 2>&1 | head -n 1)" >&2
  echo "next: rustup toolchain install $pinned, or move the pin in $0 and mend what the new lints find" >&2
  exit 2
fi
exec "$@"
