#!/usr/bin/env bash
# check.sh PROGRAMS  -- packs these programs twice, and installs, upgrades and removes the .deb under a real systemd. It needs root.
set -euo pipefail
if [ -z "${own:-}" ]; then own=$(mktemp -d /var/tmp/svp.XXXXXX) exec unshare --net bash "$0" "$@"; fi
project=$(realpath "$(dirname "$0")/../..")
# shellcheck source=chaos/systems.sh
. "$project/chaos/systems.sh"
trap 'power_off_all; rm -rf "$own"' EXIT

make_network
boot box 1 root
for version in 1.0.0 1.0.1; do
  COMPRESSION=1 "$project/deploy/package/pack.sh" "$own/box/var/$version" "$version" "$(uname -m)-unknown-linux-gnu" "$1"
done
rpm -qpl "$own"/box/var/1.0.0/*.rpm | grep -x /usr/lib/systemd/system/stratavored.service >/dev/null
list_base_packages box
until_so "the system is up" answers box
cli='stratavore --context /var/lib/stratavore/admin.yaml'
pid() { inside box "$cli describe kept -o json | grep '\"pid\"'"; }

inside box 'dpkg -i /var/1.0.0/*.deb; id stratavore-agent; stratavore-setup-host | grep ^unchanged; test -s /usr/share/man/man1/stratavore.1.gz'
inside box "$(declare -f use_dynamic_user); use_dynamic_user /usr/lib/systemd/system/stratavored.service; userdel stratavore-node"
inside box 'stratavored init --data-dir /var/lib/stratavore --advertise 10.77.0.1; systemctl enable --now stratavored'
until_so "the node answers" inside box "$cli status"
inside box "$cli token create --role host | head -n 1 |
  stratavore-agent join --data-dir /var/lib/stratavore-agent --server 10.77.0.1 --token-file -
  systemctl enable --now stratavore-agent
  $cli new demo --path /; $cli launch demo --name kept -- sleep 100000; $cli wait kept --for running --timeout 3m"
before=$(pid)

inside box 'test -L /var/lib/stratavore; dpkg -i /var/1.0.1/*.deb' | grep 'stratavored still runs the earlier program'
inside box 'systemctl restart stratavored stratavore-agent'
until_so "the runner is taken over" inside box "$cli send kept still-here && $cli logs kept | grep still-here"
[ "$(pid)" = "$before" ] || fail "the runner did not outlive the upgrade"
has_fixed_account box || fail "the node has not moved to its fixed account"

inside box 'dpkg --purge stratavore'
left=$(inside box 'find /usr /etc -name "*stratavore*"; grep -s stratavore /etc/subuid /etc/subgid || true; pgrep -a ^stratavore || pgrep -ax sleep || true')
[ -z "$left" ] || fail "the removal has left: $left"
inside box 'test -e /var/lib/stratavore/node.json -a -e /var/lib/stratavore-agent/agent.json' || fail "the removal has taken the data"
echo "the .deb was installed, upgraded under a runner, and removed"
