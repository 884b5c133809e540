#!/usr/bin/env bash
# Runs cargo-llvm-cov with the given arguments. Installs it and LLVM's tools first where they are missing.
set -euo pipefail
version=0.8.5
# The tools must be of the LLVM that the compiler was built with.
llvm=$(rustc -vV | sed -n 's/^LLVM version: \([0-9]*\).*/\1/p')
prefix=$HOME/.cache/stratavore/coverage-$version-$llvm

if command -v micromamba >/dev/null; then
  if [ ! -e "$prefix/installed" ]; then
    echo "installing cargo-llvm-cov $version and the tools of LLVM $llvm into $prefix" >&2
    rm -rf "$prefix"
    micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "cargo-llvm-cov=$version" "llvm-tools=$llvm" >&2
    touch "$prefix/installed"
  fi
  export LLVM_COV=$prefix/bin/llvm-cov LLVM_PROFDATA=$prefix/bin/llvm-profdata
else
  rustup component add llvm-tools >&2
  [ -x "$prefix/bin/cargo-llvm-cov" ] || cargo install --locked --root "$prefix" "cargo-llvm-cov@$version" >&2
fi
exec "$prefix/bin/cargo-llvm-cov" llvm-cov "$@"
