#!/usr/bin/env bash
# check-manual.sh PROGRAMS  -- runs examples from the operator's pages on booted systems, under the shipped units and behind address
# translation. It needs root.
# shellcheck disable=SC2016
set -euo pipefail
project=$(realpath "$(dirname "$0")/../..")
if [ -z "${own:-}" ]; then
  own=$(mktemp -d /var/tmp/svm.XXXXXX)
  COMPRESSION=1 "$project/deploy/package/pack.sh" "$own/release" 1.0.1 "$(uname -m)-unknown-linux-gnu" "$1"
  exec env -i own="$own" HOME="$own/home" PATH="$own/home/.local/bin:$PATH:/usr/sbin" LANG=C.UTF-8 unshare --net bash "$0" </dev/null
fi
# shellcheck source=chaos/systems.sh
. "$project/chaos/systems.sh"
trap 'power_off_all; rm -rf "$own"' EXIT

# here PAGE WORDS: runs an example on the admin's machine, where a node's name means its public address.
here() { example "docs/guides/$1.md" "$2" | sed -E 's/node-([0-9])\.example/198.51.100.\1/g' >"$own/lines" && bash -ex "$own/lines"; }

# on MACHINE PAGE WORDS: runs an example there, as a user with sudo.
on() { example "docs/guides/$2.md" "$3" | ssh "$1" 'cat >lines && bash -ex lines'; }

give() { cp "$2" "$own/$1/home/admin/"; }
says() { "${@:2}" >"$own/said" 2>&1 || true; grep -E -- "$1" "$own/said" || { cat "$own/said" && false; }; }
is_ready() { says "^$1 .* ready " stratavore hosts; }
make_install() { inside "$1" '/var/clone/deploy/install.sh install /usr/local stratavore stratavored stratavore-agent'; }

is_empty() {
  local left
  left=$(inside "$1" 'find /usr/local /etc /var/lib /var/tmp -name "*stratavore*" -not -path "/etc/stratavore*"
    grep -s stratavore /etc/passwd /etc/group /etc/subuid || true; pgrep -a ^stratavore || pgrep -ax sleep || true
    systemctl list-units --no-legend --type=service,socket "stratavore*"')
  [ -z "$left" ] || fail "$1 still has: $left"
}

prepare() {
  local name
  cd "$own"
  sh release/install.sh release "$HOME/.local"
  make_network
  translate_addresses
  for name in node-1:1 node-2:2 node-3:3 node-4:4 big-1:101; do boot "${name%:*}" "${name#*:}" admin; done
  for name in "${!init_of[@]}"; do
    until_so "$name answers" answers "$name"
    mkdir -p "$name/var/clone/target/release"
    cp -r "$project/deploy" "$name/var/clone/"
    ln "$HOME"/.local/bin/* "$name/var/clone/target/release/"
  done
  for name in node-?; do printf '10.77.0.%s node-%s.example\n' 1 1 2 2 >>"$name/etc/hosts"; done
  printf '198.51.100.%s node-%s.example\n' 1 1 2 2 4 5 >>big-1/etc/hosts
}

install_by_hand() {
  local name
  for name in node-1 node-2 big-1; do make_install "$name"; done
  use_dynamic_user node-1/etc/systemd/system/stratavored.service
  inside node-1 'userdel stratavore-node'
  on node-1 install 'stratavored init'
  until_so "the node answers" on node-1 install 'stratavore status'
  inside node-1 'test -L /var/lib/stratavore'
  make_install node-1
  inside node-1 'systemctl restart stratavored'
  until_so "make install has given the node its account" has_fixed_account node-1

  on node-1 install '--role user'
  cp node-1/home/admin/token .
  here install 'stratavore login'
  here install '--role node'
  give node-2 token
  on node-2 install 'stratavored join'
  here install '--role host'
  give big-1 token
  on big-1 install 'stratavore-agent join'
  until_so "the host is ready" is_ready big-1
  stratavore cluster create node-1 node-2 node-3
  here install 'doctor --sessions'
}

link_a_private_coding_agent() {
  ssh big-1 'install -D /bin/true .local/bin/claude && sudo ln -s ~/.local/bin/claude /usr/local/bin'
  says 'the service cannot run /home/admin/.local/bin/claude' stratavore hosts add big-1
  here install '--install claude'
  says 'ok .*sandboxed session started git, claude' stratavore doctor --sessions
}

serve_phones() {
  local fetch=(curl -fsS -o /dev/null --cacert fullchain.pem --resolve farm.example.com:443:198.51.100.1 https://farm.example.com/)
  openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=farm.example.com -keyout privkey.pem -out fullchain.pem 2>/dev/null
  install -D -m 0600 -t node-1/etc/stratavore/web privkey.pem fullchain.pem
  example docs/guides/web.md key_file | sed s/8443/443/ >node-1/etc/stratavore/stratavore.yaml
  says 'cannot read /etc/stratavore/web/privkey.pem' inside node-1 'stratavored --config-check; systemctl restart stratavored'
  until_so "there is an alarm" says 'node 1: the web port is closed' stratavore status
  give node-1 privkey.pem
  give node-1 fullchain.pem
  on node-1 web 'stratavore-node'
  until_so "port 443 is served" "${fetch[@]}"
}

call_a_pool_command_with_a_jit() {
  [ -x /usr/bin/node ] || { echo "not tested: a pool's command in Node.js, which is not in /usr/bin" && return; }
  stratavore pools set jit --min 1 --max 1 -- /usr/bin/node -e 'require("fs").writeFileSync(process.env.HOME + "/called", "")'
  until_so "the pool's command has run" sh -c 'ls node-?/var/lib/stratavore/called'
}

lose_nodes() {
  here lost-node 'transfer-leader'
  here lost-node 'maintenance --for'
  inside node-2 'systemctl stop stratavored'
  inside node-3 'systemctl stop stratavored'
  on node-1 lost-quorum 'stratavored recover'
  until_so "the survivor has all its files" has_fixed_account node-1
  stratavore cluster uninstall node-3 --delete-data --yes
  is_empty node-3
}

# The service and the commands have to read the same password from this.
back_up() {
  printf '%s\r\n' '# The password' 'export IGNORED=1' "STRATAVORE_BACKUP__PASSWORD = 'a \$b' \"c\\\$\\d\"e#f\\ g'h-long-enough " 'PLACE=/var/backups' |
    install -m 0600 /dev/stdin stratavored.env
  echo 'backup: {to: "${PLACE:?}"}' >stratavore.yaml
  cp -p stratavored.env stratavore.yaml node-1/etc/stratavore/
  inside node-1 'install -d -o stratavore-node /var/backups; mkdir /etc/systemd/system/stratavored.service.d
    printf "[Service]\nReadWritePaths=/var/backups\n" >/etc/systemd/system/stratavored.service.d/backups.conf
    systemctl daemon-reload; systemctl restart stratavored'
  until_so "there is a backup" ssh node-1 sudo stratavored backup verify
  inside node-1 'tr "\0" "\n" <"/proc/$(pgrep -x stratavored)/environ" | sed -n s/^STRATAVORE_BACKUP__PASSWORD=//p >/home/admin/password'
  on node-1 backup 'stratavored backup list'
}

restore_elsewhere() {
  inside node-1 'systemctl stop stratavored'
  cp -r node-1/var/backups node-4/var/
  here backup '--from newest'
  on big-1 moved-nodes 'stratavore-agent trust'
  until_so "the host has found the node" says 'ok .*sandboxed session' stratavore doctor --sessions
  # Now it has been told the private address.
  inside big-1 'systemctl restart stratavore-agent'
  until_so "the host has found it again" says 'ok .*sandboxed session' stratavore doctor --sessions
  example docs/guides/install.md 'cluster uninstall' | sed '/uninstall/s/$/ --yes/' | bash -ex
  is_empty big-1
}

reuse_an_emptied_machine() {
  local data
  for data in '/var/lib/stratavore/*' /var/lib/stratavore; do
    inside node-2 "systemctl stop stratavored; rm -rf $data"
    stratavore cluster create node-2
  done
}

# In the first release here, the node's unit has a dynamic user.
span_two_networks_and_upgrade() {
  local units=stratavore-1.0.0/share/stratavore/systemd archive
  archive=stratavore-1.0.0-$(uname -m)-linux.tar.gz
  cp -r "$HOME/.local" stratavore-1.0.0
  use_dynamic_user "$units/stratavored.service"
  rm "$units/stratavore-node.sysusers.conf"
  mkdir earlier
  tar -c stratavore-1.0.0 | gzip -1 >"earlier/$archive"
  (cd earlier && sha256sum "$archive" >SHA256SUMS)

  nft add rule ip cloud firewall tcp dport 50051 drop
  refused "cannot reach the node's port" stratavore cluster create node-3
  nft flush chain ip cloud firewall
  is_empty node-3
  stratavore cluster create node-3 big-1 --hosts node-3 --release earlier
  says '198.51.100.101:50051 .* yes ' stratavore cluster status
  inside node-3 'test -L /var/lib/stratavore'
  says '^node-3 .* unchanged' stratavore cluster create node-3
  here upgrade 'cluster upgrade'
  has_fixed_account node-3
  stratavore cluster upgrade --release earlier
  inside node-3 'test -L /var/lib/stratavore'

  stratavore new demo --path /
  stratavore launch demo --name last -- sleep 100000
  stratavore wait last --for running --timeout 3m
  stratavore cluster uninstall node-3 big-1 --force --delete-data --yes
  is_empty node-3
}

for step in prepare install_by_hand link_a_private_coding_agent serve_phones call_a_pool_command_with_a_jit lose_nodes back_up \
  restore_elsewhere reuse_an_emptied_machine span_two_networks_and_upgrade; do
  echo "== $step"
  "$step"
done
echo "the operator's pages work under the shipped units"
