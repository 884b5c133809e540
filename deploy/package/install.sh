#!/bin/sh
# install.sh RELEASE [PREFIX]  -- installs Stratavore's programs, manual pages and completions from a release, which is a directory or
# the address of one. PREFIX is /usr/local for root, and ~/.local for others. It starts no service.
set -eu

fail() {
  printf 'error: nothing was installed\ncause: %s\nnext: %s\n' "$1" "$2" >&2
  exit "${3:-1}"
}

[ $# -ge 1 ] || fail "the release is missing" "sh install.sh DIRECTORY-OR-URL [PREFIX]" 2
release=${1%/}
if [ "$(id -u)" = 0 ]; then prefix=${2:-/usr/local}; else prefix=${2:-$HOME/.local}; fi

case $(uname -s) in
  Linux) system=linux ;;
  Darwin) system=macos ;;
  *) fail "there is no release for $(uname -s)" "use Linux or macOS, or WSL 2 on Windows" ;;
esac
arch=$(uname -m | sed 's/^arm64$/aarch64/')

# Staged inside the prefix, so that each file arrives by a rename: a running program is not disturbed, and a full disk leaves nothing.
{ mkdir -p "$prefix" && work=$(mktemp -d "$prefix/.stratavore.XXXXXX"); } 2>/dev/null ||
  fail "cannot write to $prefix" "run this with sudo, or name another prefix"
trap 'rm -rf "$work"' EXIT
trap 'exit 130' INT TERM HUP

get() {
  case $release in
    http://* | https://*)
      if command -v curl >/dev/null; then curl -fsSL -o "$work/$1" "$release/$1"; else wget -q -O "$work/$1" "$release/$1"; fi ;;
    *) cp -- "$release/$1" "$work/$1" ;;
  esac || fail "cannot get $1 from $release" "check the address, and the free space in $prefix"
}

get SHA256SUMS
line=$(tr -d '\r' <"$work/SHA256SUMS" | grep -E "^[0-9a-f]{64} [ *]stratavore-[0-9.]+-$arch-$system\.tar\.gz\$") ||
  fail "$release has no programs for $system on $arch" "build them on this machine with: make build install"
[ "$(echo "$line" | wc -l)" -eq 1 ] || fail "$release has several versions" "keep each release in a directory of its own"
archive=$(echo "$line" | cut -c 67-)
get "$archive"
if command -v sha256sum >/dev/null; then found=$(sha256sum <"$work/$archive"); else found=$(shasum -a 256 <"$work/$archive"); fi
[ "${found%% *}" = "${line%% *}" ] || fail "$archive does not match its checksum" "get the release again"

mkdir "$work/tree"
tar -xzf "$work/$archive" -C "$work/tree" --strip-components=1 --no-same-owner ||
  fail "cannot unpack $archive" "check the free space in $prefix"
"$work/tree/bin/stratavore" --version >/dev/null ||
  fail "the programs do not run here" "they need glibc 2.28 or newer, and a prefix that allows programs"

umask 022
programs=$(cd "$work/tree/bin" && echo *)
(cd "$work/tree" && find . -type d) | while read -r directory; do mkdir -p "$prefix/$directory"; done
rm -f "$prefix"/share/man/man1/stratavore.1* "$prefix"/share/man/man1/stratavore-*.1*
(cd "$work/tree" && find . -type f) | while read -r file; do mv -f "$work/tree/$file" "$prefix/$file"; done
echo "installed: $programs in $prefix/bin, from $archive"
case :$PATH: in
  *:"$prefix/bin":*) ;;
  *) echo "next: add $prefix/bin to your PATH" ;;
esac
