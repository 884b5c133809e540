#!/usr/bin/env bash
# compile.sh TARGET PROGRAM...  -- builds programs that run on other machines, and prints the directory that has them.
# PROFILE=dev builds them without optimisation.
set -euo pipefail
cd "$(dirname "$0")/../.."
target=$1
shift
cache=$HOME/.cache/stratavore
profile=${PROFILE:-release}
export CARGO_TARGET_DIR=${CARGO_TARGET_DIR:-$cache/target}
export PATH=$cache/zig/bin:$PWD/chaos/tools/bin:$PATH
deploy/package/tools.sh

case $target in
  *-linux-gnu)
    # The glibc of RHEL 8 and Debian 10.
    zig_target=$target.2.28
    export UNITY_CXX="cargo-zigbuild zig c++ -- -target ${target%%-*}-linux-gnu.2.28" "CXX_${target//-/_}=unity-g++"
    if [[ $target == x86_64-* ]]; then UNITY_CXX+=' -mcpu=x86_64_v2'; fi ;;
  *) zig_target=$target ;;
esac

flags=()
has_std() { [ -d "$(rustc --print target-libdir --target "$target")" ]; }
if ! has_std && ! { rustup target add "$target" >/dev/null 2>&1 && has_std; }; then
  # Without rustup, or without a way to its servers, the standard library is compiled from conda-forge's copy of its source.
  version=$(rustc --version | cut -d ' ' -f 2)
  source=$cache/rust-src-$version
  if [ ! -d "$source/lib/rustlib/src" ] &&
    ! micromamba create -y -q -p "$source" --override-channels -c conda-forge --no-deps "rust-src=$version" >&2; then
    echo "error: Rust's standard library for $target is missing" >&2
    echo "next: rustup target add $target" >&2
    exit 2
  fi
  export RUSTC_BOOTSTRAP=1 __CARGO_TESTS_ONLY_SRC_ROOT=$source/lib/rustlib/src/rust/library
  flags+=(-Zbuild-std)
fi

# With the node, the whole workspace selects the features, as in `make build`.
if [[ " $* " == *" stratavored "* ]]; then
  flags+=(--workspace)
else
  flags+=(-p stratavore-cli)
  if [[ " $* " == *" stratavore-agent "* ]]; then flags+=(-p stratavore-agent); fi
fi
for program in "$@"; do flags+=(--bin "$program"); done
# shellcheck disable=SC2086
cargo-zigbuild zigbuild --locked --profile "$profile" --target "$zig_target" "${flags[@]}" ${BUILD_FLAGS:-} >&2
echo "$CARGO_TARGET_DIR/$target/${profile/#dev/debug}"
