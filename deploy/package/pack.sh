#!/usr/bin/env bash
# pack.sh RELEASE VERSION TARGET PROGRAMS  -- packs the programs in the directory PROGRAMS into the directory RELEASE: an archive, and
# for Linux with a node also a .deb and an .rpm. Manual pages and completions come from $STRATAVORE, which must run on this machine.
set -euo pipefail
umask 022
mkdir -p "$1"
release=$(realpath "$1") version=$2 target=$3 programs=$(realpath "$4")
cli=$(realpath "${STRATAVORE:-$programs/stratavore}")
cd "$(dirname "$0")/../.."
[[ $version =~ ^[0-9]+\.[0-9]+\.[0-9]+$ ]] || { echo "error: a version is three numbers, such as 0.3.0, and not $version" >&2; exit 2; }
arch=${target%%-*}
# The same commit gives the same files.
export SOURCE_DATE_EPOCH=${SOURCE_DATE_EPOCH:-$(git log -1 --format=%ct 2>/dev/null || date +%s)}
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
tree=$work/stratavore-$version

for program in stratavore stratavored stratavore-agent; do
  [ ! -e "$programs/$program" ] || install -D -m 0755 "$programs/$program" "$tree/bin/$program"
done
"$cli" help --manual "$tree/share/man/man1" >/dev/null
gzip -9n "$tree"/share/man/man1/*.1
for entry in bash:bash-completion/completions/stratavore zsh:zsh/site-functions/_stratavore fish:fish/vendor_completions.d/stratavore.fish; do
  # The script calls the program by the name under which it was started.
  (exec -a stratavore "$cli" completion "${entry%%:*}") | install -D -m 0644 /dev/stdin "$tree/share/${entry#*:}"
done
install -D -m 0644 -t "$tree/share/doc/stratavore" LICENSE CHANGELOG.md deploy/config/stratavore.yaml
deploy/package/licences.py "$target" >"$tree/share/doc/stratavore/THIRD-PARTY-LICENSES"
case $target in
  *-linux-*)
    system=linux
    install -D -m 0644 -t "$tree/share/stratavore/systemd" deploy/systemd/*
    install -D -m 0644 -t "$tree/share/stratavore/isolation" deploy/isolation/*.conf
    install -m 0755 deploy/isolation/setup-host.sh "$tree/bin/stratavore-setup-host"
    install -m 0644 deploy/sysctl.conf "$tree/share/stratavore/" ;;
  *) system=macos ;;
esac
tar -C "$work" --sort=name --owner=0 --group=0 --numeric-owner --mtime="@$SOURCE_DATE_EPOCH" -c "stratavore-$version" |
  gzip -n "-${COMPRESSION:-9}" >"$release/stratavore-$version-$arch-$system.tar.gz"

# The files of both packages, below $root.
lay_out() {
  root=$work/root
  mkdir "$root"
  mv "$tree" "$root/usr"
  rm -r "$root/usr/share/stratavore/systemd" "$root/usr/share/stratavore/sysctl.conf"
  for unit in deploy/systemd/*.service deploy/systemd/*.socket; do
    sed 's|/usr/local/bin/|/usr/bin/|g' "$unit" | install -D -m 0644 /dev/stdin "$root/usr/lib/systemd/system/$(basename "$unit")"
  done
  for account in stratavore-agent stratavore-node; do
    install -D -m 0644 "deploy/systemd/$account.sysusers.conf" "$root/usr/lib/sysusers.d/$account.conf"
  done
  install -D -m 0644 deploy/sysctl.conf "$root/usr/lib/sysctl.d/30-stratavore.conf"
}

summary='coding-agent sessions on a farm of machines'
description='Stratavore runs sessions of Claude Code, Codex or any other command on a cluster
of your own machines. This package has the command line, the node and the agent
of a host. Their services start only after the machine has joined a cluster.'

rpm_package() {
  cat >"$work/spec" <<SPEC
Name: stratavore
Version: $version
Release: 1
Summary: $summary
License: MIT
AutoReqProv: no
Requires: glibc >= 2.28, tzdata, ca-certificates
Recommends: git, git-lfs, bubblewrap, nftables, iproute
Suggests: podman, shadow-utils
%global __os_install_post %{nil}
%global _build_id_links none
%global _binary_payload w${COMPRESSION:-9}.gzdio
%description
$description
%install
cp -a "$root/." %{buildroot}
%post
$(cat deploy/package/after-install.sh)
%preun
if [ "\$1" = 0 ]; then
$(cat deploy/package/before-removal.sh)
fi
%postun
if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi
%files
$(cd "$root" && find . -type f -printf '"/%P"\n' | sort)
%dir /usr/share/doc/stratavore
%dir /usr/share/stratavore
%dir /usr/share/stratavore/isolation
SPEC
  rpmbuild --quiet -bb --target "$arch-linux" --define "_topdir $work/rpm" --define '_buildhost localhost' "$work/spec" >/dev/null
  mv "$work/rpm/RPMS/$arch/stratavore-$version-1.$arch.rpm" "$release/"
}

deb_package() {
  local debian_arch=${arch/x86_64/amd64}
  debian_arch=${debian_arch/aarch64/arm64}
  mv "$root/usr/share/zsh/site-functions" "$root/usr/share/zsh/vendor-completions"
  mv "$root/usr/share/doc/stratavore/LICENSE" "$root/usr/share/doc/stratavore/copyright"
  mkdir "$root/DEBIAN"
  cat >"$root/DEBIAN/control" <<CONTROL
Package: stratavore
Version: $version
Architecture: $debian_arch
Maintainer: ${MAINTAINER:-Stratavore <root@localhost>}
Installed-Size: $(du -sk --apparent-size "$root/usr" | cut -f 1)
Depends: libc6 (>= 2.28), tzdata, ca-certificates
Recommends: git, git-lfs, bubblewrap, nftables, iproute2
Suggests: podman, uidmap
Section: devel
Priority: optional
Description: $summary
 ${description//$'\n'/$'\n' }
CONTROL
  (cd "$root" && find usr -type f -exec md5sum {} + | sort -k 2 >DEBIAN/md5sums)
  script() { printf '#!/bin/sh\nset -e\nif [ "%s" = %s ]; then\n%s\nfi\n' "\$1" "$2" "$3" | install -m 0755 /dev/stdin "$root/DEBIAN/$1"; }
  script postinst configure "$(cat deploy/package/after-install.sh)"
  script prerm remove "$(cat deploy/package/before-removal.sh)"
  script postrm remove 'if [ -d /run/systemd/system ]; then systemctl daemon-reload || true; fi'
  # gzip, because the dpkg of old systems knows no zstd.
  dpkg-deb --root-owner-group -Zgzip "-z${COMPRESSION:-9}" --build "$root" "$release/stratavore_${version}_$debian_arch.deb" >/dev/null
}

if [ "$system" = linux ] && [ -e "$programs/stratavored" ]; then
  lay_out
  rpm_package
  deb_package
fi
install -m 0755 deploy/package/install.sh "$release/"
(cd "$release" && sha256sum install.sh stratavore[-_]* >SHA256SUMS)
