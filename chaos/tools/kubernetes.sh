#!/usr/bin/env bash
# Installs Helm, Kubernetes and etcd into ~/.cache/stratavore/kubernetes. Usage: kubernetes.sh [pods]
# With `pods`, it also installs what runs pods into ~/.cache/stratavore/pods. That needs Debian.
set -euo pipefail
cache=$HOME/.cache/stratavore
umask 022

fail() {
  printf 'error: %s\ncause: %s\nnext: %s\n' "$@" >&2
  exit 2
}

# from_conda PREFIX PACKAGE=VERSION...
from_conda() {
  [[ ! -f $1/installed || $(<"$1/installed") != "${*:2}" ]] || return 0
  command -v micromamba >/dev/null || fail "cannot install ${*:2}" "micromamba is missing" "install it"
  echo "installing ${*:2} into $1" >&2
  rm -rf "$1"
  micromamba create -y -q -p "$1" --override-channels -c conda-forge "${@:2}" >&2
  echo "${*:2}" >"$1/installed"
}

# Pods with user namespaces need containerd 2, which Debian has from release 14 on. Its archive keeps only the newest build, so only
# the major version is pinned. The package is unpacked, and the machine's own sources and lists stay as they are.
unpack_containerd() {
  local suite=forky version='2.*' mirror
  [[ ! -x $1/bin/containerd ]] || return 0
  # shellcheck disable=SC2016 # apt expands it.
  mirror=$(apt-get indextargets --format '$(REPO_URI)' 'Label: Debian' | sed -n 1p)
  [[ $mirror ]] || fail "cannot install containerd" "apt knows no mirror of Debian" "on Debian, run: sudo apt-get update"
  echo "unpacking containerd $version of Debian $suite into $1" >&2
  dir=$(mktemp -d)
  trap 'rm -rf "$dir"' EXIT
  cd "$dir"
  mkdir -p lists/partial
  echo "deb [target=Packages signed-by=/usr/share/keyrings/debian-archive-keyring.gpg] $mirror $suite main" >sources.list
  local apt=(apt-get -qq -o "Dir::Etc::SourceList=$dir/sources.list" -o Dir::Etc::SourceParts=- -o "Dir::State::Lists=$dir/lists"
    -o "Dir::Cache=$dir" -o "APT::Sandbox::User=$(id -un)")
  { "${apt[@]}" update && "${apt[@]}" download "containerd=$version" && dpkg-deb -x containerd_*.deb . && usr/bin/containerd --version; } >&2 ||
    fail "cannot install containerd" "Debian $suite gave no version $version that runs here" \
      "put containerd 2, containerd-shim-runc-v2 and ctr into $1/bin"
  install usr/bin/{ctr,containerd-shim-runc-v2,containerd} "$1/bin"
}

[[ $* == '' || $* == pods ]] || fail "cannot install Kubernetes" "'$*' is unknown" "run $0 [pods]"
from_conda "$cache/kubernetes" kubernetes-helm=4.2.0 kubernetes-server=1.34.3 kubernetes-client=1.34.3 etcd=3.4.16
if (($#)); then
  from_conda "$cache/pods" coredns=1.8.4 runc=1.4.1
  unpack_containerd "$cache/pods"
fi
