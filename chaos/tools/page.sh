#!/usr/bin/env bash
# The tools of the web page. Building the programs needs none of them: node/ui/dist is in the repository.
#   chaos/tools/page.sh install   fetch the versions of the lock file into ~/.cache/stratavore, and link them into node/ui
#   chaos/tools/page.sh nodejs    check that Node.js is new enough to build and test the page
#   chaos/tools/page.sh build     format the sources, and build node/ui/dist
#   chaos/tools/page.sh lint      check types and formatting
#   chaos/tools/page.sh compare   check types, build again, and fail if that differs from node/ui/dist
set -euo pipefail
cd "$(dirname "$0")/../../node/ui"

fail() { printf 'error: %s\nnext: %s\n' "$1" "$2" >&2; exit 1; }

# Debian 12 and Ubuntu 24.04 have Node.js 18.
check_nodejs() {
  local found major
  found=$(node --version 2>/dev/null) || found=
  IFS=. read -r major _ <<<"${found#v}"
  ((major >= 26)) ||
    fail "the tools of the web page need Node.js 26 or newer, and PATH has ${found:-none}" \
      "install a current Node.js from https://nodejs.org, then make again"
}

install() {
  local tools
  tools=$HOME/.cache/stratavore/page/$(sha256sum package-lock.json | cut -c 1-16)
  mkdir -p "$tools"
  exec 9>"$tools/lock"
  flock 9
  if [ ! -e "$tools/whole" ]; then
    command -v npm >/dev/null || fail "npm is missing" "chaos/tools/packages.sh npm"
    echo "Installing the tools of the web page into $tools" >&2
    cp .npmrc package.json package-lock.json "$tools"
    (cd "$tools" && npm ci --loglevel=error >&2)
    touch "$tools/whole"
  fi
  if [ "$(readlink node_modules)" != "$tools/node_modules" ]; then
    rm -rf node_modules
    ln -s "$tools/node_modules" node_modules
  fi
  exec 9>&-
}

PATH=$PWD/node_modules/.bin:$PATH
sources=(src test index.html vite.config.js)
case "${1:-}" in
  install) install ;;
  nodejs) check_nodejs ;;
  build) check_nodejs && install && prettier --log-level warn --write "${sources[@]}" && tsc && vite build --logLevel warn ;;
  lint) check_nodejs && install && tsc && prettier --log-level warn --check "${sources[@]}" ;;
  compare)
    check_nodejs
    install
    built=$(mktemp -d)
    trap 'rm -rf "$built"' EXIT
    tsc
    vite build --logLevel warn --emptyOutDir --outDir "$built"
    diff -rq dist "$built" >&2 || fail "node/ui/dist is not what its sources give" "make page, and commit the result"
    ;;
  *) fail "unknown argument '${1:-}'" "chaos/tools/page.sh install|nodejs|build|lint|compare" ;;
esac
