#!/usr/bin/env bash
# Builds the container image from a directory that has stratavore, stratavored and stratavore-agent.
#   deploy/container/build.sh PROGRAMS_DIR [TAG [OPTION OF THE ENGINE'S build]...]
# BASE names another base image. ENGINE is podman or docker; by default the first that is installed.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")

fail() {
  printf 'error: %s\ncause: %s\nnext: %s\n' "$@" >&2
  exit 2
}

(($#)) || fail "cannot build the image" "no directory of programs is given" "run $0 PROGRAMS_DIR [TAG]"
programs=$1 tag=${2:-localhost/stratavore:latest}
options=("${@:3}")
[[ -z ${BASE:-} ]] || options+=(--build-arg "BASE=$BASE")

engine=${ENGINE:-$(command -v podman || command -v docker || echo podman)}
command -v "$engine" >/dev/null ||
  fail "cannot build the image" "$engine is not installed" "install podman or docker, or name one in ENGINE"

# A context of its own, since a build directory holds gigabytes that the engine would copy.
context=$(mktemp -d)
trap 'rm -rf "$context"' EXIT
for program in stratavore stratavored stratavore-agent; do
  [[ -f $programs/$program ]] ||
    fail "cannot build the image" "there is no $programs/$program" "run 'make build', and give the directory target/release"
  install -m 0755 "$programs/$program" "$context/"
done
install -m 0755 "$here/start.sh" "$context/"
cp "$here/Containerfile" "$context/"

"$engine" build --file "$context/Containerfile" --tag "$tag" "${options[@]}" "$context"
echo "built $tag"
