#!/usr/bin/env bash
# Takes a program out of a Debian package whose installation would start a server, into ~/.cache/stratavore/bin. One on PATH will do too.
# Usage: unpack.sh PROGRAM [PACKAGE]
set -euo pipefail
program=$1
package=${2:-$1}
cache=$HOME/.cache/stratavore

if command -v "$program" >/dev/null || [ -x "$cache/bin/$program" ]; then exit; fi

dir=$(mktemp -d)
trap 'rm -rf "$dir"' EXIT
cd "$dir"
download() { apt-get download -qq -o APT::Sandbox::User="$(id -un)" "$package" >&2; }
# The package lists may be missing or old.
if ! command -v apt-get >/dev/null || ! { download || { [ "$(id -u)" -eq 0 ] && apt-get update -qq >&2 && download; }; }; then
  echo "error: $program is missing, and apt cannot download the package $package" >&2
  echo "next: put $program on PATH; or, where there is apt, run: sudo apt-get update" >&2
  exit 2
fi
echo "unpacking $program into $cache/bin" >&2
dpkg-deb -x "$package"_*.deb tree
# Debian's Alertmanager does not start without its templates.
[ "$program" != prometheus-alertmanager ] || install -D -m 0644 -t "$cache/alertmanager" tree/usr/share/prometheus/alertmanager/*.tmpl
install -D -m 0755 tree/usr/*bin/"$program" "$cache/bin/$program"
