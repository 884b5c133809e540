#!/usr/bin/env bash
# Makes target/release/PROGRAM in the clone point at a build, wherever that is. Usage: link-release.sh DIRECTORY PROGRAM…
set -euo pipefail
cd "$(dirname "$0")/../.."
built=$(realpath -m "$1")
shift
if [ "$built" != "$(realpath -m target/release)" ]; then
  mkdir -p target/release
  for program in "$@"; do ln -sfn "$built/$program" "target/release/$program"; done
fi
