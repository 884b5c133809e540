# shellcheck shell=bash
# Boots systems with real systemd and sshd, for chaos/demos/install.sh and deploy/package/check*.sh. Each is a container with a copy-on-write
# view of this machine's /usr, an empty /usr/local and an /etc of its own. The caller is root in a new network namespace, and has made $own.
declare -A init_of container_of
cgroups=$(awk '$3 == "cgroup2" { print $2; exit }' /proc/mounts)/stratavore-systems-$$

fail() { printf 'error: %s\n' "$*" >&2; exit 1; }

until_so() {
  local end=$((SECONDS + 180)) what=$1
  shift
  until "$@" >"${own:?}/attempt" 2>&1; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what: $(cat "$own/attempt")"
    sleep 0.5
  done
}

# Runs a shell line as root in a system.
inside() { nsenter --all --target "${init_of[$1]}" env -i HOME=/root PATH=/usr/local/bin:/usr/bin:/usr/sbin sh -ec "$2"; }

# The network 10.77.0.0/24, and an ssh on the PATH that knows only the booted systems.
make_network() {
  ip link set lo up
  ip link add farm type bridge
  ip address add 10.77.0.254/24 dev farm
  ip link set farm up
  mkdir -p "${own:?}/bin"
  ssh-keygen -q -t ed25519 -N '' -f "$own/key"
  printf 'IdentityFile %s\nUserKnownHostsFile %s\n' "$own/key" "$own/known_hosts" >"$own/ssh_config"
  printf '#!/bin/sh\nexec %s -F %s "$@"\n' "$(command -v ssh)" "$own/ssh_config" >"$own/bin/ssh"
  chmod +x "$own/bin/ssh"
  PATH=$own/bin:$PATH
}

# Call this after make_network, for a cloud: system N is then reached from outside its network only at 198.51.100.N. The caller is
# outside, and systems from 100 on are in a second network, 10.78.0.0/24.
translate_addresses() {
  public_prefix=198.51.100
  ip link add other type bridge
  ip address add 10.78.0.254/24 dev other
  ip link set other up
  ip route add "$public_prefix.0/24" dev farm
  echo 1 >/proc/sys/net/ipv4/ip_forward
  nft -f - <<'RULES'
table ip cloud {
  map public { type ipv4_addr : ipv4_addr; }
  chain firewall { }
  chain from_caller { type nat hook output priority -100; dnat to ip daddr map @public; }
  chain from_systems { type nat hook prerouting priority -100; dnat to ip daddr map @public; }
  chain source { type nat hook postrouting priority 100; ct status dnat masquerade; }
  chain sent { type filter hook output priority 0; jump firewall; ct status dnat accept; oifname != "lo" ct state new drop; }
  chain routed { type filter hook forward priority 0; ct status dnat accept; iifname "farm" oifname "other" drop; iifname "other" oifname "farm" drop; }
}
RULES
}

# example PAGE WORDS: the first block of a page that has these words.
example() {
  awk -v words="$2" '/^```/ { if (open && fence != "```output" && index(text, words)) { printf "%s", text; found = 1; exit }
      open = !open; fence = $0; text = ""; next }
    { text = text $0 "\n" } END { exit !found }' "${project:?}/$1" || fail "$1 has no example with '$2'"
}

# refused WORDS COMMAND...
refused() {
  local words=$1
  shift
  if "$@" >"$own/said" 2>&1; then fail "it was not refused: $*"; fi
  grep -F "$words" "$own/said" || fail "$* did not say '$words': $(cat "$own/said")"
}

# Makes a node's unit like that of release 0.3.0.
use_dynamic_user() { sed -i 's/^User=.*/DynamicUser=yes/' "$1"; }

has_fixed_account() {
  # shellcheck disable=SC2016
  inside "$1" 'test ! -L /var/lib/stratavore -a ! -e /var/lib/private/stratavore -a -e /var/lib/stratavore/node.json
    test -z "$(find /var/lib/stratavore ! -user stratavore-node)"; pgrep -u stratavore-node stratavored'
}

# Besides root there are two accounts: `admin` may use sudo, and `person` may not.
write_etc() {
  local etc=$1 user
  mkdir -p "$etc"/{ssh/keys,pam.d,sysusers.d,tmpfiles.d,systemd/system}
  cp -a /etc/alternatives /etc/os-release "$etc/"
  install -D -m 0644 /etc/ssl/certs/ca-certificates.crt "$etc/ssl/certs/ca-certificates.crt"
  printf '%s: files systemd\n' passwd group shadow >"$etc/nsswitch.conf"
  printf 'u root 0 - /root /bin/sh\nu sshd - - /run/sshd\nu admin 1000 - /home/admin /bin/bash\nu person 1001 - /home/person /bin/sh\n' >"$etc/sysusers.d/basic-users.conf"
  printf 'd /run/sshd\nd /home 0755\nd /home/admin 0700 admin admin\nd /home/person 0700 person person\n' >"$etc/tmpfiles.d/homes.conf"
  printf '%s required pam_permit.so\n' auth account session | tee "$etc/pam.d/"{other,sshd,systemd-user} >/dev/null
  echo 'session optional pam_systemd.so' | tee -a "$etc/pam.d/"{sshd,systemd-user} >/dev/null
  printf 'Defaults !fqdn\nDefaults secure_path=/usr/local/bin:/usr/sbin:/usr/bin\nadmin ALL=(ALL) NOPASSWD: ALL\n' | install -m 0440 /dev/stdin "$etc/sudoers"
  for user in root admin person; do install -m 0644 "$own/key.pub" "$etc/ssh/keys/$user"; done
  ssh-keygen -q -t ed25519 -N '' -f "$etc/ssh/ssh_host_ed25519_key"
  printf 'HostKey /etc/ssh/ssh_host_ed25519_key\nAuthorizedKeysFile /etc/ssh/keys/%%u\nUsePAM yes\nKbdInteractiveAuthentication no\n' >"$etc/ssh/sshd_config"
  printf '[Service]\nExecStart=/usr/sbin/sshd -D -e\n' >"$etc/systemd/system/ssh.service"
  printf '[Unit]\nRequires=basic.target\nAfter=basic.target\nWants=ssh.service dbus.service systemd-logind.service\n' >"$etc/systemd/system/machine.target"
  # There is no network manager to wait for.
  ln -s /dev/null "$etc/systemd/system/systemd-networkd-wait-online.service"
}

find_init() {
  local pid
  for pid in $(pgrep -P "${container_of[$1]}"); do
    if grep -qE '^NSpid:.*[0-9]\s+1$' "/proc/$pid/status" 2>/dev/null; then init_of[$1]=$pid && return; fi
  done
  cat "$own/$1/console"
  return 1
}

# boot NAME NUMBER USER: `ssh NAME` then logs in as USER at 10.77.0.NUMBER, or at its public address.
boot() {
  local name=$1 network=10.77.0 bridge=farm files=$own/$1
  if [ "$2" -ge 100 ]; then network=10.78.0 bridge=other; fi
  local address=$network.$2
  mkdir -p "$files"/{usr,local/bin,var,home} "$cgroups/$name"
  write_etc "$files/etc"
  printf '127.0.0.1 localhost\n127.0.1.1 %s\n' "$name" >"$files/etc/hosts"
  echo "$name" >"$files/etc/hostname"
  (
    echo $BASHPID >"$cgroups/$name/cgroup.procs"
    SYSTEMD_NSPAWN_UNIFIED_HIERARCHY=1 exec systemd-nspawn --quiet --directory=/ --volatile=yes --boot --private-network --register=no \
      --keep-unit --console=pipe --machine="$name-$$" --overlay="/usr:$files/usr:/usr" --bind="$files/local:/usr/local" \
      --bind="$files/etc:/etc" --bind="$files/var:/var" --bind="$files/home:/home" -- --unit=machine.target
  ) </dev/null >"$files/console" 2>&1 &
  container_of[$name]=$!
  disown
  until_so "$name has an init" find_init "$name"
  ip link add "to-$name" master "$bridge" up type veth peer name eth0 netns "${init_of[$name]}"
  nsenter --net --target "${init_of[$name]}" sh -ec "ip address add $address/24 dev eth0; ip link set eth0 up"
  if [ -n "${public_prefix:-}" ]; then
    nsenter --net --target "${init_of[$name]}" ip route add default via "$network.254"
    nft add element ip cloud public "{ $public_prefix.$2 : $address }"
    address=$public_prefix.$2
  fi
  printf 'Host %s\n  HostName %s\n  User %s\n' "$name" "$address" "$3" >>"$own/ssh_config"
  echo "$address $(cat "$files/etc/ssh/ssh_host_ed25519_key.pub")" >>"$own/known_hosts"
}

# Gives a system's dpkg a database that has what the .deb depends on.
list_base_packages() {
  local package
  mkdir -p "$own/$1/var/lib/dpkg/"{info,updates}
  for package in libc6 tzdata ca-certificates; do
    dpkg -s "$package" | grep -E '^(Package|Status|Version|Architecture|Maintainer|Description):' && echo
  done >"$own/$1/var/lib/dpkg/status"
}

answers() { ssh -n -o BatchMode=yes "$1" true; }

power_off_all() {
  local name
  for name in "${!container_of[@]}"; do kill -KILL "${init_of[$name]:-${container_of[$name]}}" 2>/dev/null || true; done
  for name in "${!container_of[@]}"; do tail --pid="${container_of[$name]}" -s 0.1 -f /dev/null; done
  find "$cgroups" -depth -type d -delete 2>/dev/null || true
  init_of=() container_of=()
}
