#!/usr/bin/env bash
# check-fleet.sh PROGRAMS  -- a cluster of unlike systems with real systemd: one has the .deb, one the .rpm, one joins by the real
# cloud-init, and one has a full disk. The releases come from a web server. It needs root.
# shellcheck disable=SC2016
set -euo pipefail
project=$(realpath "$(dirname "$0")/../..")
cloud_init=$HOME/.cache/stratavore/cloud-init

# Only unpacked: an installed cloud-init would configure this machine at its next boot.
fetch_cloud_init() {
  local work names
  work=$(mktemp -d)
  mapfile -t names < <(apt-get install --simulate --no-install-recommends cloud-init | awk '$1 == "Inst" && $2 ~ /^python3-/ { print $2 }')
  (cd "$work" && apt-get download -qq cloud-init "${names[@]}" 2>/dev/null)
  for file in "$work"/*.deb; do dpkg-deb -x "$file" "$work/tree"; done
  mv "$work/tree" "$cloud_init"
  rm -r "$work"
}

if [ -z "${own:-}" ]; then
  [ -d "$cloud_init" ] || fetch_cloud_init
  own=$(mktemp -d /var/tmp/svf.XXXXXX)
  for version in 1.0.0 1.0.1; do
    COMPRESSION=1 "$project/deploy/package/pack.sh" "$own/www/$version" "$version" "$(uname -m)-unknown-linux-gnu" "$1"
  done
  for program in stratavore stratavored stratavore-agent; do
    printf '#!/bin/sh\n[ "$1" = --version ]\n' | install -D /dev/stdin "$own/broken/$program"
  done
  STRATAVORE=$1/stratavore "$project/deploy/package/pack.sh" "$own/www/1.0.2" 1.0.2 "$(uname -m)-unknown-linux-gnu" "$own/broken"
  exec env -i own="$own" HOME="$own/home" PATH="$own/home/.local/bin:$PATH:/usr/sbin" LANG=C.UTF-8 unshare --net bash "$0" "$cloud_init"
fi
cloud_init=$1
# shellcheck source=chaos/systems.sh
. "$project/chaos/systems.sh"
# shellcheck source=chaos/mirror.sh
. "$project/chaos/mirror.sh"
server=''
trap 'kill $server 2>/dev/null; power_off_all; rm -rf "$own"' EXIT

is_ready() { stratavore hosts | grep -E "^$1.* ready "; }

mkdir -p "$HOME" "$own/cloud/usr"
cp -a "$cloud_init/usr/bin" "$cloud_init/usr/lib" "$own/cloud/usr/"
make_network
fill_mirror /bin/true
python3 -m http.server --bind 10.77.0.254 --directory "$own/www" 8000 >/dev/null 2>&1 &
server=$!
boot with-deb 1 root
boot with-rpm 2 admin
boot cloud 3 root
boot small 4 admin
for name in "${!init_of[@]}"; do until_so "$name answers" answers "$name"; done
sh "$own/www/1.0.0/install.sh" "$web/1.0.0" "$HOME/.local"

list_base_packages with-deb
cp "$own"/www/1.0.0/*.deb "$own/with-deb/var/"
inside with-deb 'dpkg -i /var/*.deb'
# Debian's rpm keeps a database for each user, which does not know the C library.
inside with-rpm 'mkdir /etc/rpm; echo "%_dbpath /var/lib/rpm" >/etc/rpm/macros'
printf 'Name: base\nVersion: 1\nRelease: 1\nSummary: -\nLicense: MIT\nProvides: glibc = 2.28, tzdata, ca-certificates, /bin/sh\n%%description\n%%files\n' >"$own/with-rpm/var/spec"
cp "$own"/www/1.0.0/*.rpm "$own/with-rpm/var/"
inside with-rpm 'rpmbuild --quiet -bb --define "_topdir /var/base" /var/spec; rpm -i /var/base/RPMS/*/*.rpm /var/*.rpm'
stratavore cluster create with-deb --hosts with-rpm
for name in with-deb with-rpm; do inside "$name" 'test -z "$(ls /usr/local/bin)"' || fail "$name has got a second installation"; done

inside small 'mount -t tmpfs -o size=4m none /usr/local'
refused "the disk is full" stratavore hosts add small --release "$web/1.0.0"
left=$(inside small 'find /usr/local /etc /var/lib -name "*stratavore*"; umount /usr/local')
[ -z "$left" ] || fail "a full disk has left: $left"
stratavore hosts add small --release "$web/1.0.0"

token=$(stratavore token create --role host --uses 2 --label pool=spot | sed -n 1p)
use_mirror cloud
seed=$own/cloud/var/lib/cloud/seed/nocloud
mkdir -p "$seed" "$own/cloud/etc/cloud"
echo 'instance-id: one' >"$seed/meta-data"
sed "s|REPLACE-WITH-THE-TOKEN|$token|; s|REPLACE-WITH-THE-ADDRESS-OF-THE-RELEASE|$web/1.0.0|; s|REPLACE-WITH-THE-NODES|10.77.0.1|" \
  "$project/deploy/cloud-init.yaml" >"$seed/user-data"
# No other source of data is asked. The mirror has only a few packages, so the module for packages is left out.
printf '%s\n' 'datasource_list: [NoCloud]' 'network: {config: disabled}' 'system_info: {distro: debian}' \
  'cloud_init_modules: [write-files]' 'cloud_config_modules: [runcmd]' 'cloud_final_modules: [scripts-user]' >"$own/cloud/etc/cloud/cloud.cfg"
inside cloud 'cloud-init schema --config-file /var/lib/cloud/seed/nocloud/user-data
  { cloud-init init && cloud-init modules --mode config && cloud-init modules --mode final; } >/var/said 2>&1 || { cat /var/said; false; }'
until_so "the cloud machine is a host" is_ready cloud-
stratavore doctor --sessions | grep "session on cloud-.*claude"

# As docs/guides/backup.md has it.
inside with-deb 'groupadd --system stratavore-backup; install -d -m 2770 -g stratavore-backup /mnt/backups
  mkdir -p /etc/stratavore /etc/systemd/system/stratavored.service.d
  printf "[Service]\nSupplementaryGroups=stratavore-backup\nReadWritePaths=-/mnt/backups\n" >/etc/systemd/system/stratavored.service.d/backups.conf
  echo "backup: {to: /mnt/backups}" >/etc/stratavore/stratavore.yaml
  echo a-password-of-some-length >/var/password; echo "STRATAVORE_BACKUP__PASSWORD=$(cat /var/password)" >/etc/stratavore/stratavored.env
  systemctl daemon-reload'

stratavore new demo --path /
stratavore launch demo --name kept --host with-rpm -- sleep 100000
stratavore wait kept --for running --timeout 3m
pid() { stratavore describe kept -o json | grep '"pid"'; }
before=$(pid)
refused "were put back" stratavore cluster upgrade --release "$web/1.0.2" cloud
until_so "the earlier node is back" is_ready with-rpm
stratavore cluster upgrade --release "$web/1.0.1" cloud
[ "$(inside with-deb 'dpkg-query -W stratavore' | cut -f 2) $(inside with-rpm 'rpm -q --qf %{version} stratavore')" = "1.0.1 1.0.1" ] ||
  fail "a package manager does not have the new version"
[ "$(pid)" = "$before" ] || fail "the runner did not outlive the upgrade"
until_so "the node has taken a backup" inside with-deb 'stratavored backup verify --password-file /var/password'
inside with-deb 'stratavored backup list; stratavored backup verify --password-file /var/password'

stratavore cluster uninstall cloud --force --yes
inside cloud '! pgrep ^stratavore'
inside with-rpm 'rpm -e stratavore'
left=$(inside with-rpm 'find /usr /etc -name "*stratavore*" -not -path "/usr/local/*"; pgrep -a ^stratavore || pgrep -ax sleep || true')
[ -z "$left" ] || fail "the removal of the .rpm has left: $left"
stratavore cluster uninstall with-deb --force --yes --delete-data
inside with-deb 'test -x /usr/bin/stratavored -a ! -e /var/lib/stratavore; ! systemctl is-enabled stratavored'
echo "a .deb, an .rpm, cloud-init and an archive made one cluster, which was upgraded under a runner and backed itself up"
