# shellcheck shell=sh
# Installs a package with the machine's own package manager.

# A mirror that does not answer must not hold up the installation.
briefly() { timeout -k 10 "${download_seconds:-90}" "$@"; }

# Only the download has a time limit, since an interrupted dpkg needs repair. needrestart would restart other services.
install_with_apt() {
  set -- env DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 apt-get install -y --no-install-recommends --no-remove \
    -o DPkg::Lock::Timeout=60 "$1"
  # A new machine may have no lists of packages, or stale ones.
  { briefly "$@" --download-only || { briefly apt-get update && briefly "$@" --download-only; }; } && "$@"
}

run_package_manager() {
  if has apt-get; then
    install_with_apt "$1"
  elif has dnf; then
    briefly dnf install -y "$1"
  elif has zypper; then
    briefly zypper --non-interactive install "$1"
  elif has pacman; then
    briefly pacman -S --noconfirm "$1"
  else
    echo "there is none of apt-get, dnf, zypper and pacman" && false
  fi
}

install_package() { run_package_manager "$1"; } </dev/null >/dev/null 2>&1 9<&-

