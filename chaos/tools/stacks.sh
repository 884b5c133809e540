#!/usr/bin/env bash
# Installs what the tests of real stacks need into ~/.cache/stratavore/stacks/NAME. Does nothing when it is there. It needs root and apt.
# Usage: stacks.sh node|docker|languages
# node = npm, pnpm and Yarn, and docker = Docker, devcontainers and PostgreSQL, which the gate needs; languages = Python, Rust, Go, Java and Ruby.
#   images/   a store of rootless podman with localhost/NAME:1, an image of this machine's distribution with a user and sudo
#   tools/    the programs that are not from apt, and the certificate of the tests' CA: /opt/tools on hosts and in the image
#   server/   the certificate of listed.test, the distribution's Maven repository, and the files of an image registry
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
  docker)
    pinned=(testcontainers==4.15.0 @devcontainers/cli@0.91.0)
    packages+=(postgresql)
    ;;
  languages)
    pinned=(uv==0.13.8)
    packages+=(python3-venv golang-go ruby-bundler default-jdk-headless maven)
    packages+=(junit4 libmaven-compiler-plugin-java libmaven-resources-plugin-java libsurefire-java)
    ;;
  *) echo "usage: $0 node|docker|languages" >&2; exit 2 ;;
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

# Installing these packages would start an engine with root's rights.
install_docker() {
  local debs=(docker.io containerd tini busybox-static) deb
  ! apt-cache show docker-cli 2>/dev/null | grep -q '^Version:' || debs+=(docker-cli)
  (cd work && apt-get download -qq -o APT::Sandbox::User=root "${debs[@]}")
  for deb in work/*.deb; do dpkg-deb -x "$deb" work/unpacked; done
  for program in docker dockerd docker-init docker-proxy containerd containerd-shim-runc-v2; do
    cp -L "$(find work/unpacked/usr/{bin,sbin} -name "$program" -print -quit)" tools/bin
  done
  cp -L "$(PATH=$cache/docker-compose/bin:$PATH command -v docker-compose)" tools/bin
  python3 -m venv work/venv
  work/venv/bin/pip install --quiet --disable-pip-version-check --no-compile --target tools/python "${pinned[0]}"
  npm install --global --prefix "$PWD/tools" --loglevel=error --no-audit --no-fund "${pinned[1]}"
  install -D "$(find work/unpacked -path '*bin/busybox' -print -quit)" work/box/bin/busybox
  for program in $(work/box/bin/busybox --list | grep -vx busybox); do ln -s busybox "work/box/bin/$program"; done
  install -d -m 1777 work/box/tmp
  tar -cf work/box.tar -C work/box .
}

# publish NAME ARCHIVE SETTINGS: makes the archive the only layer of NAME:1, in the layout in which a registry keeps its files.
publish() {
  local root=server/registry/docker/registry/v2 name=$1 type=application/vnd.docker
  # store FILE LINKS MEDIA_TYPE: prints the descriptor.
  store() {
    local digest
    digest=$(sha256sum <"$1" | cut -c -64)
    install -Dm 644 "$1" "$root/blobs/sha256/${digest:0:2}/$digest/data"
    printf 'sha256:%s' "$digest" | install -Dm 644 /dev/stdin "$root/repositories/$name/$2/sha256/$digest/link"
    printf '{"mediaType":"%s","size":%s,"digest":"sha256:%s"}' "$3" "$(stat -c %s "$1")" "$digest"
  }
  gzip -1 <"$2" >work/layer
  printf '{"architecture":"%s","os":"linux","config":%s,"history":[{}],"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$(dpkg --print-architecture)" "$3" "$(sha256sum <"$2" | cut -c -64)" >work/config
  printf '{"schemaVersion":2,"mediaType":"%s","config":%s,"layers":[%s]}' "$type.distribution.manifest.v2+json" \
    "$(store work/config _layers "$type.container.image.v1+json")" "$(store work/layer _layers "$type.image.rootfs.diff.tar.gzip")" >work/manifest
  store work/manifest _manifests/revisions "" >/dev/null
  install -Dm 644 "$root/repositories/$name"/_manifests/revisions/sha256/*/link "$root/repositories/$name/_manifests/tags/1/current/link"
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
[ "$name" != docker ] || "$scripts/conda.sh" docker-compose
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
elif [ "$name" = docker ]; then
  # The image gets no Docker, as most have none. PostgreSQL's compiler of queries would double its size.
  # shellcheck disable=SC2016
  make_archive --dpkgopt='path-exclude=/usr/lib/*/libLLVM*' --dpkgopt='path-exclude=/usr/lib/*/libz3*' --dpkgopt='path-exclude=*/bitcode/*' \
    --essential-hook='mkdir "$1/etc/postgresql-common" && echo create_main_cluster=false >"$1/etc/postgresql-common/createcluster.conf"' \
    --customize-hook="install '$scripts/../stacks/postgres.sh' \"\$1/usr/local/bin/start-postgres\""
  install_docker
  publish postgres work/image.tar '{"Cmd":["start-postgres"],"Volumes":{"/data":{}},"StopSignal":"SIGINT"}'
  publish box work/box.tar '{"Cmd":["sh"]}'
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
