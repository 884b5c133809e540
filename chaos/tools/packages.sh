#!/usr/bin/env bash
# Makes sure that the system has what a job needs. Usage: packages.sh [--no-sudo] JOB, with the jobs listed below.
# Root installs what is missing. Anybody else is asked on a terminal whether sudo may do it. Otherwise the command is printed, and
# the exit code is 2.
set -euo pipefail
table=$(dirname "$0")/packages.txt
# Lets tests lay out the files of another distribution.
system=${STRATAVORE_TEST_SYSTEM_ROOT:-}

say() { printf '%s\n' "$*" >&2; }

may_ask=true
if [ "${1:-}" = --no-sudo ]; then
  may_ask=false
  shift
fi

wanted=(g++ make ccache libclang git tzdata)
history=(initdb rabbitmq-server)
sandboxes=(unshare bwrap podman runc)
case "${1:-}" in
  build) ;;
  npm) wanted+=(npm) ;;
  demos) wanted+=(npm unshare tmux curl bwrap ssh) ;;
  history) wanted+=("${history[@]}") ;;
  postgres) wanted+=(initdb) ;;
  chaos) wanted+=(unshare ip bwrap) ;;
  bench) wanted+=(npm curl chromium strace "${history[@]}" "${sandboxes[@]}") ;;
  package) wanted+=(venv npm readelf rpmbuild qemu-aarch64 arm-libc) ;;
  # What a prebuilt RocksDB is linked with.
  rocksdb) wanted+=(libsnappy.a libz.a liblz4.a) ;;
  # Debian images for rootless podman.
  images) wanted+=(npm openssl mmdebstrap newuidmap iptables ip nft venv curl "${sandboxes[@]}") ;;
  stacks) wanted+=(system-venv go javac mvn bundle) ;;
  # The checks of Compose and of pods.
  containers) wanted+=(npm unshare podman runc netavark aardvark-dns cni iptables ip mmdebstrap newuidmap jq socat openssl) ;;
  test)
    wanted+=(npm curl xz git-lfs venv pyyaml man shellcheck chromium tmux vim top "${sandboxes[@]}")
    wanted+=("${history[@]}" pgbouncer openssl)
    # Hosts that boot, and networks between them.
    wanted+=(runuser systemd-analyze systemd-nspawn dbus-daemon pam_systemd ssh sshd sudo rpmbuild ip nft tinyproxy)
    ;;
  *) say "usage: $0 [--no-sudo] build|npm|demos|history|postgres|chaos|bench|package|rocksdb|images|stacks|containers|test"; exit 2 ;;
esac

any_exists() {
  local file
  for file; do [ ! -e "$file" ] || return 0; done
  return 1
}

has_program() { command -v "$1" >/dev/null || [ -x "$system/usr/sbin/$1" ]; }

holds_libclang() { any_exists "$1"/libclang.so* "$1"/libclang-[0-9]*.so*; }

# Looks where bindgen does when it makes RocksDB's bindings. It also needs clang's own C headers, which may be packaged apart.
has_libclang() {
  if [ -n "${LIBCLANG_PATH:-}" ]; then
    { [ -f "$LIBCLANG_PATH" ] || holds_libclang "$LIBCLANG_PATH"; } && return
    say "error: LIBCLANG_PATH is $LIBCLANG_PATH, which has no libclang, and the build would look nowhere else"
    say "next: correct or unset LIBCLANG_PATH, then make again"
    exit 2
  fi
  local dirs dir llvm
  IFS=: read -r -a dirs <<<"${LD_LIBRARY_PATH:-}:${LIBRARY_PATH:-}"
  if llvm=$("${LLVM_CONFIG_PATH:-llvm-config}" --prefix 2>/dev/null); then dirs+=("$llvm"/lib{,64}); fi
  for dir in "${dirs[@]}" "$system"/usr/local/llvm*/lib* "$system"/usr{,/local}/lib*/{,*/,*/*/}; do
    if holds_libclang "$dir" && any_exists "$dir"/{.,../lib,../../../lib}/clang/*/include/stddef.h; then return 0; fi
  done
  return 1
}

has() {
  case "$1" in
    libclang) has_libclang ;;
    initdb) has_program initdb || any_exists "$system"/usr/lib/postgresql/*/bin/initdb ;;
    chromium) has_program chromium || has_program chromium-browser ;;
    pam_systemd) any_exists "$system"/usr/lib*/{,*/}security/pam_systemd.so ;;
    netavark | aardvark-dns) any_exists "$system"/usr/lib*/podman/"$1" ;;
    cni) any_exists "$system/usr/lib/cni/bridge" ;;
    lib*.a) [[ $(g++ -print-file-name="$1" 2>/dev/null) == /* ]] ;;
    tzdata) any_exists "${TZDIR:-$system/usr/share/zoneinfo}/Europe/Berlin" ;;
    arm-libc) any_exists "$system/usr/aarch64-linux-gnu/lib/libc.so.6" ;;
    venv) python3 -c 'import ensurepip' 2>/dev/null ;;
    system-venv) "$system/usr/bin/python3" -c 'import ensurepip' 2>/dev/null ;;
    pyyaml) python3 -c 'import yaml' 2>/dev/null ;;
    *) has_program "$1" ;;
  esac
}

find_missing() {
  missing=()
  for name in "${wanted[@]}"; do has "$name" || missing+=("$name"); done
}

give_up() {
  say "error: $1"
  say "next: install that in another way, then make again"
  exit 2
}

find_missing
[ "${#missing[@]}" -gt 0 ] || exit 0

# Distributions offer each other's package managers, as tools for building images.
package_manager() {
  local candidates=(pacman zypper dnf apt-get) name
  [ ! -e "$system/etc/debian_version" ] || candidates=(apt-get)
  [ ! -e "$system/etc/redhat-release" ] || candidates=(dnf)
  for name in "${candidates[@]}"; do has_program "$name" && echo "$name" && return; done
}

refresh=()
case $(package_manager) in
  apt-get) column=1 install=(apt-get install -y --no-install-recommends) refresh=(apt-get update) ;;
  dnf) column=2 install=(dnf install -y) ;;
  pacman) column=3 install=(pacman -S --needed --noconfirm) ;;
  zypper) column=4 install=(zypper --non-interactive install) ;;
  *) give_up "missing: ${missing[*]}; and there is no apt, dnf, pacman or zypper" ;;
esac

while read -r -a row; do
  [[ " ${missing[*]} " == *" ${row[0]} "* ]] || continue
  package=${row[column]}
  [ "$package" != - ] || give_up "${row[0]} is missing, and ${install[0]} has no package of it"
  [[ " ${install[*]} " == *" $package "* ]] || install+=("$package")
done <"$table"
line="${refresh[*]:+sudo ${refresh[*]} && }sudo ${install[*]}"

allows_sudo() {
  $may_ask && [ -t 0 ] && [ -t 2 ] && command -v sudo >/dev/null || return
  say "Missing: ${missing[*]}. This installs it:"
  say "  $line"
  case " ${missing[*]} " in *" sshd "* | *" initdb "* | *" rabbitmq-server "*)
    say "Your system may start the servers among these. Stratavore needs only their programs." ;;
  esac
  local answer
  read -r -p "Run it now? [y/N] " answer && [[ ${answer,,} =~ ^y(es)?$ ]] && { sudo -n true 2>/dev/null || sudo -v; }
}

as_root=(env DEBIAN_FRONTEND=noninteractive)
if [ "$(id -u)" -ne 0 ]; then
  if ! allows_sudo; then
    say "error: missing: ${missing[*]}; installing needs root"
    say "next: run the line below, then make again"
    say "run: $line"
    exit 2
  fi
  as_root=(sudo -n "${as_root[@]}")
fi

say "installing: ${missing[*]}"
# One broken source fails the refresh, although the others may have all that is needed.
[ "${#refresh[@]}" -eq 0 ] || "${as_root[@]}" "${refresh[@]}" >&2 || true
"${as_root[@]}" "${install[@]}" >&2 || give_up "${install[0]} could not install: ${missing[*]}"
find_missing
[ "${#missing[@]}" -eq 0 ] || give_up "still missing after the installation: ${missing[*]}"
