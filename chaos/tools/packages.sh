#!/usr/bin/env bash
# Installs what is missing. Usage: packages.sh build|test|history|agents|bench|chaos|rocksdb|package
# build = what compiling needs; test = also the programs that the test suite drives; history = also
# Postgres and RabbitMQ; bench = also what the benchmarks compare with; chaos = also what makes hosts and networks;
# rocksdb = also the compression libraries that a prebuilt RocksDB is linked with; package = also what makes packages.
set -euo pipefail

# Programs whose presence is enough, and the Debian package of each.
build=(g++:g++ make:make ccache:ccache tzdata:tzdata)
# Sessions need git; npm fetches the coding agents; unshare makes hosts that share no files.
agents=(git:git npm:npm unshare:util-linux)
# tmux, vim and top are what the attach tests run; runuser drops privileges; systemd-analyze checks the units,
# systemd-nspawn boots a host.
test=(curl:curl git-lfs:git-lfs venv:python3-venv tmux:tmux vim:vim top:procps ip:iproute2 runuser:util-linux systemd-analyze:systemd systemd-nspawn:systemd-container)
# A login in that host.
test+=(dbus-daemon:dbus pam_systemd:libpam-systemd)
# The servers of history: their programs only, run in private directories. Debian also starts a server of each; nobody here
# uses those.
history=(initdb:postgresql rabbitmq-server:rabbitmq-server)
# What tests put before those servers: a pooler, and certificates of a private CA.
test+=(pgbouncer:pgbouncer openssl:openssl)
# Readers of the manual pages and of -o yaml that are not ours.
test+=(man:man-db pyyaml:python3-yaml)
# Installation over ssh, packages, and networks that block UDP or have a proxy.
ssh=(ssh:openssh-client sshd:openssh-server sudo:sudo)
test+=("${ssh[@]}" rpmbuild:rpm shellcheck:shellcheck nft:nftables tinyproxy:tinyproxy-bin)
# Sandboxes and containers.
sandboxes=(bwrap:bubblewrap podman:podman runc:runc)
test+=("${sandboxes[@]}")
# What makes packages, and runs those for the other processor.
packing=(venv:python3-venv npm:npm readelf:binutils rpmbuild:rpm qemu-aarch64:qemu-user arm-libc:libc6-arm64-cross)
# The browser that drives the web page.
browser=(chromium:chromium)
test+=("${browser[@]}")
tools="$HOME/.cache/stratavore/bin"

say() { printf '%s\n' "$*" >&2; }

has() {
  case "$1" in
    initdb) compgen -G '/usr/lib/postgresql/*/bin/initdb' >/dev/null ;;
    pam_systemd) compgen -G '/usr/lib/*/security/pam_systemd.so' >/dev/null ;;
    lib*.a) compgen -G "/usr/lib/*/$1" >/dev/null ;;
    tzdata) [ -e /usr/share/zoneinfo/Europe/Berlin ] ;;
    arm-libc) [ -e /usr/aarch64-linux-gnu/lib/libc.so.6 ] ;;
    venv) python3 -c 'import ensurepip' 2>/dev/null ;;
    pyyaml) python3 -c 'import yaml' 2>/dev/null ;;
    *) command -v "$1" >/dev/null || [ -x "/usr/sbin/$1" ] ;;
  esac
}

# RocksDB's bindings are made with libclang and its own C headers, which is a package of its own.
has_libclang() {
  compgen -G '/usr/lib/llvm-*/lib/libclang*.so*' >/dev/null && compgen -G '/usr/lib/llvm-*/lib/clang/*/include/stddef.h' >/dev/null
}

libclang_packages() {
  local version
  version=$(apt-cache pkgnames libclang-common- | sed -n 's/^libclang-common-\([0-9]*\)-dev$/\1/p' | sort -n | tail -n 1)
  if [ -n "$version" ]; then echo "libclang1-$version" "libclang-common-$version-dev"; else echo libclang-dev; fi
}

# Empty when root's rights can be had without asking for a password.
missing_rights() {
  if [ "$(id -u)" -ne 0 ] && ! sudo -n true 2>/dev/null; then echo yes; fi
}

as_root() {
  if [ "$(id -u)" -eq 0 ]; then env DEBIAN_FRONTEND=noninteractive "$@"; else sudo -n env DEBIAN_FRONTEND=noninteractive "$@"; fi
}

# fetch PROGRAM PACKAGE: only the program out of a package that would also start a server.
fetch() {
  local dir
  dir=$(mktemp -d)
  # apt drops to an unprivileged user for downloads, who must be able to write here.
  chmod 0777 "$dir"
  (cd "$dir" && apt-get download -qq "$2" && dpkg-deb -x "$2"_*.deb tree) >&2 &&
    # Debian's Alertmanager does not start without its templates.
    { [ "$1" != prometheus-alertmanager ] || install -D -m 0644 -t "$tools/../alertmanager" "$dir"/tree/usr/share/prometheus/alertmanager/*.tmpl; } &&
    install -D -m 0755 "$dir/tree/usr/bin/$1" "$tools/$1"
  local result=$?
  rm -rf "$dir"
  return $result
}

case "${1:-}" in
  build) wanted=("${build[@]}") ;;
  test) wanted=("${build[@]}" "${test[@]}" "${agents[@]}" "${history[@]}") ;;
  history) wanted=("${build[@]}" "${history[@]}") ;;
  agents) wanted=("${build[@]}" "${agents[@]}" tmux:tmux curl:curl bwrap:bubblewrap) ;;
  bench) wanted=("${build[@]}" "${browser[@]}" "${agents[@]}" "${history[@]}" "${sandboxes[@]}" curl:curl) ;;
  chaos) wanted=("${build[@]}" git:git unshare:util-linux ip:iproute2 bwrap:bubblewrap) ;;
  package) wanted=("${build[@]}" "${packing[@]}") ;;
  rocksdb) wanted=("${build[@]}" libsnappy.a:libsnappy-dev libz.a:zlib1g-dev liblz4.a:liblz4-dev) ;;
  *) say "usage: $0 build|test|history|agents|bench|chaos|rocksdb|package"; exit 2 ;;
esac

missing=()
for entry in "${wanted[@]}"; do has "${entry%%:*}" || missing+=("${entry#*:}"); done
if ! has_libclang; then missing+=(libclang); fi
# A checker of metrics and rules, Alertmanager and a registry of images (test), and the peer of the benchmarks.
case "$1" in
  test) servers=(promtool:prometheus prometheus-alertmanager:prometheus-alertmanager docker-registry:docker-registry) ;;
  bench) servers=(etcd:etcd-server) ;;
  *) servers=() ;;
esac
unfetched=()
for entry in "${servers[@]}"; do
  command -v "${entry%%:*}" >/dev/null || [ -x "$tools/${entry%%:*}" ] || unfetched+=("$entry")
done
[ "${#missing[@]}" -gt 0 ] || [ "${#unfetched[@]}" -gt 0 ] || exit 0

if ! command -v apt-get >/dev/null; then
  say "error: missing: ${missing[*]} ${unfetched[*]%%:*}, and this is no Debian"
  say "next: install them with your own package manager, then make again"
  exit 2
fi

if [ "${#missing[@]}" -gt 0 ]; then
  if [ -n "$(missing_rights)" ]; then
    names=${missing[*]}
    say "error: packages are missing, and installing them needs root"
    say "next: run the line below, then make again"
    say "run: sudo apt-get update && sudo apt-get install -y --no-install-recommends ${names/%libclang/$(libclang_packages)}"
    exit 2
  fi
  say "installing: ${missing[*]}"
  as_root apt-get update -qq >&2
  names=()
  for name in "${missing[@]}"; do
    if [ "$name" = libclang ]; then read -r -a found <<<"$(libclang_packages)"; names+=("${found[@]}"); else names+=("$name"); fi
  done
  as_root apt-get install -y -qq --no-install-recommends "${names[@]}" >&2
fi

for entry in "${unfetched[@]}"; do
  program=${entry%%:*} package=${entry#*:}
  say "fetching: $program into $tools"
  if ! fetch "$program" "$package"; then
    # The package lists may be missing or old.
    if [ -z "$(missing_rights)" ] && as_root apt-get update -qq >&2 && fetch "$program" "$package"; then continue; fi
    say "error: the package $package cannot be downloaded"
    say "next: put $program on PATH, or run the line below, then make again"
    say "run: sudo apt-get update"
    exit 2
  fi
done
