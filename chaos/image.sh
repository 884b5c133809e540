#!/bin/sh
# Writes a small image to stdout, as a tar archive of this machine's own programs with their libraries. No registry is needed.
# Usage: image.sh [PROGRAM…]
set -eu
programs=$(for name; do PATH=/usr/bin:/bin command -v "$name"; done)
case " $* " in *" git "*) programs="$programs $(ls /usr/lib/git-core/git-remote-http /usr/lib/git-core/git)" ;; esac
# The last ones are loaded by the programs that a container is given, and by name lookups.
libraries=$(
  # shellcheck disable=SC2086
  ldd /bin/sh $programs | grep -o '[[:space:]]/[^ ]*' | tr -d '\t '
  /sbin/ldconfig -p | sed -n 's/.*lib\(m\|dl\|rt\|pthread\|gcc_s\|nss_files\)\.so\.[0-9].* => //p'
)
root=$(mktemp -d)
trap 'rm -rf "$root"' EXIT
chmod 755 "$root"
mkdir -p "$root/usr/bin" "$root/etc" "$root/root"
ln -s usr/bin "$root/bin"
printf '%s\n' root:x:0:0::/root:/bin/sh nobody:x:65534:65534::/:/bin/sh >"$root/etc/passwd"
echo root:x:0: >"$root/etc/group"
# shellcheck disable=SC2086
printf '%s\n' $programs $libraries | sort -u | xargs cp -L --parents -t "$root"
tar -C "$root" --owner=0 --group=0 -c .
