#!/bin/sh
# remedies.sh PROGRAMS PLACE MANAGER MAKEFILE  -- is the first process of new namespaces, and makes them look like a fresh machine.
#
# AppArmor restricts user namespaces as on Ubuntu 24.04, the programs of Stratavore are in PLACE, and MANAGER installs packages.
# Everything that could change a machine is a stand-in, and all that those write to is in memory.
set -eu
umask 022
programs=$1 place=$2 manager=$3 makefile=$4
real=/usr/local/.real
ip link set lo up
mount -t tmpfs tmpfs /run
mkdir -p /run/proc /run/kernel /run/etc /run/bin /run/local/bin /run/local/.real/bin /run/home/person/stratavore /run/programs
cp "$makefile" /run/home/person/stratavore/Makefile
for name in stratavore stratavored stratavore-agent; do
  touch /run/programs/$name && mount --bind "$programs/$name" /run/programs/$name
done

# A sandbox can mount a new /proc only while an uncovered one exists.
mount -t proc proc /run/proc
ln -s /run/proc/sys/kernel/* /run/kernel
rm -f /run/kernel/apparmor_restrict_unprivileged_userns
echo 1 >/run/kernel/apparmor_restrict_unprivileged_userns

cp /etc/ld.so.cache /etc/os-release /run/etc
printf '%s\n' root:x:0:0::/root:/bin/sh person:x:1000:1000::/run/home/person:/bin/sh stratavore-agent:x:990:990::/:/bin/sh >/run/etc/passwd
printf '%s\n' root:x:0: person:x:1000: >/run/etc/group
printf '%s\n' person:100000:65536 stratavore-agent:200000:65536 | tee /run/etc/subuid >/run/etc/subgid
echo '127.0.0.1 localhost' >/run/etc/hosts
ln -s ../run/systemd/resolve/stub-resolv.conf /run/etc/resolv.conf
mkdir /run/etc/apparmor.d

for name in sh awk cat chmod cp cut env git grep head id ln ls mkdir mount mv rm rmdir sed sleep sort tail tee timeout touch tr true unshare; do
  file=$(readlink -f "/usr/bin/$name")
  ln -s "$real/bin/${file##*/}" "/run/bin/$name"
done
touch /run/local/.real/bwrap && mount --bind "$(command -v bwrap)" /run/local/.real/bwrap

# stand_in FILE: reads the script.
stand_in() { mkdir -p "${1%/*}" && { echo '#!/bin/sh' && cat; } >"$1" && chmod 755 "$1"; }
# shellcheck disable=SC2016
needs_root='[ "$(id -u)" = 0 ] || { echo "$0: permission denied" >&2; exit 1; }'

# With the secure_path of RHEL, which is the narrowest.
stand_in /run/bin/sudo <<'SCRIPT'
exec unshare --map-root-user env -i PATH=/sbin:/bin:/usr/sbin:/usr/bin SUDO_USER=person "$@"
SCRIPT
stand_in /run/bin/systemctl <<SCRIPT
case "\$*" in
  --user\ is-*) exit 3 ;;
  is-*) test -e /run/has-service; exit ;;
  show*) echo stratavore-agent; exit ;;
  --user*) ;;
  *) $needs_root ;;
esac
echo "\$*" >>/run/systemctl.log
SCRIPT
stand_in /run/bin/systemd-run <<'SCRIPT'
shift 2; exec "$@"
SCRIPT
stand_in /run/bin/make <<'SCRIPT'
for target; do grep -q "^$target:" Makefile || exit 2; done
SCRIPT
for name in loginctl journalctl; do stand_in /run/bin/$name </dev/null; done
echo "$needs_root" | stand_in /run/sbin/modprobe
stand_in /run/sbin/apparmor_parser <<SCRIPT
$needs_root
for file; do :; done
grep -q '^profile bwrap /usr/bin/bwrap ' "\$file" && grep -q userns "\$file" && touch /run/bwrap-has-profile
SCRIPT

# The packages, by the names that Ubuntu or Fedora has for them.
if [ "$manager" = apt-get ]; then
  packages='iproute2/ip uidmap/newuidmap docker.io/dockerd docker.io/docker docker-compose-v2/docker-compose'
else
  packages='iproute/ip shadow-utils/newuidmap moby-engine/dockerd docker-cli/docker docker-compose/docker-compose'
fi
for file in $packages nftables/nft iptables/iptables podman/podman git-lfs/git-lfs; do
  case $file in */docker) echo 'exec docker-compose' ;; esac | stand_in "/run/packages/$file"
done
stand_in /run/packages/bubblewrap/bwrap <<SCRIPT
[ "\$1" = --version ] || [ -e /run/bwrap-has-profile ] || { echo 'bwrap: setting up uid map: Permission denied' >&2; exit 1; }
exec $real/bwrap "\$@"
SCRIPT
stand_in /run/packages/npm/npm <<SCRIPT
$needs_root
case "\$*" in
  'install --global --prefix /usr/local @anthropic-ai/claude-code') cp /run/bin/loginctl /usr/local/bin/claude ;;
  'install --global --prefix /usr/local @devcontainers/cli') cp /run/bin/loginctl /usr/local/bin/devcontainer ;;
  *) exit 1 ;;
esac
SCRIPT
stand_in "/run/bin/$manager" <<SCRIPT
$needs_root
[ "\$1" != update ] || exit 0
for word; do case \$word in -* | *=* | install) ;; *) package=\$word ;; esac; done
[ -d "/run/packages/\$package" ] || { echo "there is no package \$package" >&2; exit 100; }
cp "/run/packages/\$package"/* /usr/bin
SCRIPT

# Without a merged /usr, the machine's own programs would still be in reach.
[ -L /bin ] && [ -L /sbin ] || exit 1
mount --rbind /usr/bin /run/local/.real/bin
mount --rbind /run/local /usr/local
if [ -L /usr/sbin ]; then cp /run/sbin/* /run/bin; else mount --bind /run/sbin /usr/sbin; fi
mount --bind /run/bin /usr/bin
PATH=/usr/bin
mount --bind /run/etc /etc
mount --bind /run/kernel /proc/sys/kernel
mount -t tmpfs tmpfs /sys/fs/cgroup
mount -t tmpfs tmpfs /var
mkdir -p "$place"
for name in stratavore stratavored stratavore-agent; do
  touch "$place/$name" && mount --bind /run/programs/$name "$place/$name"
done
mount -t tmpfs tmpfs /tmp

echo ready
# It ends with its input, and reaps orphans until then.
exec 3<&0
cat <&3 &
wait
