#!/usr/bin/env bash
# release.sh DIRECTORY TARGET...  -- what `make package` does: compiles, checks and packs the programs for each target. The first target
# must be this machine's. VERSION replaces the version of Cargo.toml in the packages' names.
set -euo pipefail
release=$(realpath -m "$1")
shift
cd "$(dirname "$0")/../.."
version=${VERSION:-$(sed -n 's/^version = "\(.*\)"/\1/p' Cargo.toml)}
fail() { echo "error: $*" >&2; exit 1; }

check_linux() {
  local newest
  newest=$(readelf -W --dyn-syms "$1" | grep -o 'GLIBC_[0-9.]*' | sort -V | tail -n 1)
  [ "$(printf '%s\n' "$newest" GLIBC_2.28 | sort -V | tail -n 1)" = GLIBC_2.28 ] || fail "$1 needs $newest"
  [[ $(readelf -d "$1") != *libstdc++* ]] || fail "$1 needs libstdc++"
  # The loader hangs if it finds another build of the C library first, as it does on a machine with packages of both architectures.
  local emulator=("qemu-$2" -L "/usr/$2-linux-gnu" -E "LD_LIBRARY_PATH=/usr/$2-linux-gnu/lib")
  [ "$2" != "$(uname -m)" ] || emulator=()
  timeout 60 "${emulator[@]}" "$1" --version >&2 || fail "$1 does not run"
}

rm -f "$release"/stratavore[-_]*.{tar.gz,deb,rpm}
for target in "$@"; do
  case $target in
    *-darwin) programs=(stratavore) ;;
    "$(uname -m)"-*) programs=(stratavore stratavored stratavore-agent) ;;
    # RocksDB takes as long as all the rest.
    *) programs=(stratavore stratavore-agent ${CROSS_NODES:+stratavored}) ;;
  esac
  built=$(deploy/package/compile.sh "$target" "${programs[@]}")
  if [[ $target == *-linux-* ]]; then
    for program in "${programs[@]}"; do check_linux "$built/$program" "${target%%-*}"; done
  fi
  export STRATAVORE=${STRATAVORE:-$built/stratavore}
  # A node that an earlier run has left in that directory must not get into this release.
  chosen=$(mktemp -d)
  for program in "${programs[@]}"; do ln -s "$built/$program" "$chosen/"; done
  deploy/package/pack.sh "$release" "$version" "$target" "$chosen"
  rm -r "$chosen"
done
ls -l "$release"
