#!/usr/bin/env bash
# Installs what the tests of real stacks need into ~/.cache/stratavore/stacks/NAME. Does nothing when it is there. It needs root and apt.
# Usage: stacks.sh node|languages
# node = npm, pnpm and Yarn, which the gate needs; languages = Python, Rust, Go, Java and Ruby.
#   images/   a store of rootless podman with localhost/NAME:1, an image of this machine's distribution with a user and sudo
#   tools/    the programs that are not from apt, and the certificate of the tests' CA: /opt/tools on hosts and in the image
#   server/   the certificate of listed.test, and the distribution's Maven repository
set -euo pipefail
scripts=$(realpath "$(dirname "$0")")
umask 022

# Raise it when a change of the steps must reach the caches.
revision=1
packages=(ca-certificates git sudo)
case "${1:-}" in
  node)
    pinned=(npm@10.9.11 pnpm@12.31.0 @yarnpkg/cli-dist@4.19.0)
    packages+=(nodejs)
    ;;
  languages)
    pinned=(uv==0.13.8)
    packages+=(python3-venv golang-go ruby-bundler default-jdk-headless maven)
    packages+=(junit4 libmaven-compiler-plugin-java libmaven-resources-plugin-java libsurefire-java)
    ;;
  *) echo "usage: $0 node|languages" >&2; exit 2 ;;
esac
name=$1
cache=$HOME/.cache/stratavore
prefix=$cache/stacks/$name

if [ "$(id -u)" -ne 0 ] || [ ! -e /etc/debian_version ]; then
  echo "leaving out the image '$name': the tests of real stacks need root, on Debian or Ubuntu" >&2
  exit
fi
# An image of the same release has a C library that can run the programs built here.
suite=$(sed -n 's/^VERSION_CODENAME=//p' /etc/os-release)
stamp="$revision $suite ${pinned[*]} ${packages[*]}"

make_certificates() {
  local new=(openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 36500)
  "${new[@]}" -keyout work/ca.key -out tools/ca.pem -subj /CN=ca -addext keyUsage=keyCertSign
  "${new[@]}" -keyout server/key.pem -out server/cert.pem -subj /CN=listed.test -CA tools/ca.pem -CAkey work/ca.key \
    -addext subjectAltName=DNS:listed.test -addext basicConstraints=CA:FALSE
}

install_languages() {
  python3 -m venv work/venv
  work/venv/bin/pip install --quiet --disable-pip-version-check "${pinned[@]}"
  cp work/venv/bin/uv tools/bin
  cp -RL "${gradle%/bin/gradle}" tools/gradle
  ln -s ../gradle/bin/gradle tools/bin
  keytool -importcert -noprompt -file tools/ca.pem -storetype JKS -keystore tools/ca.jks -storepass changeit
}

# The image gets packages as this machine does, and keeps none of those settings. Its only source is the tests' nginx.
# shellcheck disable=SC2016
make_archive() {
  local sources
  mapfile -t sources < <(grep -lsw "$suite" /etc/apt/sources.list /etc/apt/sources.list.d/*.{list,sources})
  apt-config dump | grep -iE '^Acquire::(https?::|Check-|Retries)' >work/apt.conf || true
  TMPDIR=$PWD/work unshare --mount mmdebstrap --quiet --mode=root --variant=apt --include="${packages[*]}" --aptopt="$PWD/work/apt.conf" \
    --dpkgopt=force-unsafe-io --dpkgopt='path-exclude=/usr/share/doc/*' --dpkgopt='path-exclude=/usr/share/locale/*' \
    --customize-hook='chroot "$1" useradd --create-home --shell /bin/bash dev' \
    --customize-hook='echo "dev ALL=(ALL) NOPASSWD: ALL" >"$1/etc/sudoers.d/dev"' \
    --customize-hook='cp -a tools "$1/opt"' \
    --customize-hook='cd "$1/etc" && rm -f hostname resolv.conf apt/apt.conf.d/99mmdebstrap apt/sources.list.d/*' \
    --customize-hook='echo "deb [trusted=yes] http://listed.test/apt ./" >"$1/etc/apt/sources.list"' \
    "$@" "$suite" work/image.tar "${sources[@]}"
}

import_archive() {
  "$scripts/../stacks/host.sh" "$PWD/work" "$PWD/work/image.tar=/opt/image.tar" -- \
    podman --storage-driver overlay import --quiet --change 'USER dev' \
    --change 'ENV PATH=/opt/tools/bin:/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin' /opt/image.tar "localhost/$name:1"
  mv work/home/tester/.local/share/containers/storage images
}

"$scripts/packages.sh" images
if [ "$name" = languages ]; then
  "$scripts/packages.sh" stacks
  "$scripts/conda.sh" gradle
  gradle=$(realpath "$(PATH=$cache/gradle/bin:$PATH command -v gradle)")
  stamp+=" $gradle"
fi

mkdir -p "${prefix%/*}"
exec >&2 9>"$prefix.lock"
flock 9
[[ ! -f $prefix/installed || $(<"$prefix/installed") != "$stamp" ]] || exit 0

echo "making the image '$name' in $prefix, which takes some minutes"
rm -rf "$prefix"
mkdir -p "$prefix"/{tools/bin,server,work}
cd "$prefix"
make_certificates
if [ "$name" = node ]; then
  npm install --global --prefix "$PWD/tools" --loglevel=error --no-audit --no-fund "${pinned[@]}"
  make_archive
else
  install_languages
  # The plain cargo of Debian 12 is too old for a registry of files.
  if [ "$suite" = bookworm ]; then packages+=(cargo-web); else packages+=(cargo); fi
  # shellcheck disable=SC2016
  make_archive --customize-hook='chroot "$1" tar -chC /usr/share maven-repo | tar -xC server'
fi
import_archive
rm -rf work
echo "$stamp" >installed
