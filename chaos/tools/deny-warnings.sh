#!/usr/bin/env bash
# Runs `cargo build` or `cargo check`, and fails if there is a warning. Usage: deny-warnings.sh cargo COMMAND [OPTION]…
# The flag -Dwarnings would make a separate build. Cargo keeps the warnings of unchanged crates, so a second call lists them all.
set -euo pipefail
"$@"
messages=$("$@" --quiet --message-format=json)
if grep -q '^{"reason":"compiler-message"' <<<"$messages"; then
  echo "error: the code compiles, but has warnings" >&2
  echo "next: fix the warnings above" >&2
  exit 1
fi
