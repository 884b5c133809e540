#!/usr/bin/env bash
# Prints a directory for ROCKSDB_LIB_DIR with conda-forge's build of the RocksDB version that Cargo.lock bundles, which saves tests
# and `make up` its compilation. Prints nothing where that is not at hand; the bundled one is compiled then.
# Packages and benchmarks always use the bundled one.
set -euo pipefail
version=$(sed -n '/^name = "librocksdb-sys"/{n;s/.*+\(.*\)"/\1/p}' "$(dirname "$0")/../../Cargo.lock")
prefix=$HOME/.cache/stratavore/rocksdb-$version
link=$prefix/link

# Everything is linked statically: tests run the programs as other users and in containers, which cannot read this directory.
install() {
  echo "installing RocksDB $version into $prefix"
  rm -rf "$prefix"
  micromamba create -y -q -p "$prefix" --override-channels -c conda-forge --no-deps \
    "rocksdb=$version=*default" zstd-static libstdcxx-devel_linux-64 || return
  mkdir "$prefix/new"
  # The library needs a newer C++ runtime than most systems have.
  ln -s "$prefix"/lib/gcc/*/*/libstdc++.a "$prefix/new/" || return
  # Found in place of a shared library, a linker script names the archives.
  echo "GROUP($prefix/lib/librocksdb.a $prefix/lib/libzstd.a -l:libsnappy.a -l:libz.a -l:liblz4.a -lstdc++)" >"$prefix/new/librocksdb.so"
  # Links and runs, or is not used.
  printf '#include <rocksdb/c.h>\nint main(void) { return !rocksdb_options_create(); }\n' |
    gcc -x c - -I"$prefix/include" -L"$prefix/new" -lrocksdb -lm -o "$prefix/probe" && "$prefix/probe" && mv "$prefix/new" "$link"
}

[ -d "$link" ] || { [ "$(uname -sm)" = "Linux x86_64" ] && command -v micromamba >/dev/null; } || exit 0
# Also when it is installed already: the cache may have come from another machine.
if "$(dirname "$0")/packages.sh" --no-sudo rocksdb >/dev/null 2>&1 && { [ -d "$link" ] || install >&2; }; then
  echo "$link"
else
  echo "compiling the bundled RocksDB; chaos/tools/packages.sh rocksdb says what a prebuilt one needs" >&2
fi
