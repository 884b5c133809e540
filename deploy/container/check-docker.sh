#!/usr/bin/env bash
# Runs compose.sandboxes.yaml with Docker Engine, whose security options differ from podman's. Needs root and Debian 12, and no registry.
#   deploy/container/check-docker.sh PROGRAMS_DIR
# Root only builds the image. Docker runs as an unprivileged user, in a user namespace whose network has no way out.
set -euo pipefail
here=$(dirname "$(readlink -f "$0")")
# shellcheck source=deploy/container/check-common.sh
source "$here/check-common.sh"

start_docker() {
  mount -t tmpfs tmpfs /run
  ip link set lo up
  # It would write this key into /etc.
  echo "{\"deprecated-key-path\": \"$work/key.json\"}" >daemon.json
  XDG_RUNTIME_DIR=/run dockerd --rootless --userland-proxy-path "$(command -v docker-proxy)" --data-root "$work/docker" --group 0 \
    --config-file daemon.json --host unix:///run/docker.sock &>docker.log &
  eventually "Docker has the image" docker load --input images.tar
}

# fails_with TEXT SECURITY_OPTION
fails_with() {
  prints "$1" docker run --rm --cap-drop ALL --security-opt "$2" "$STRATAVORE_IMAGE" "${empty_sandbox[@]}" ||
    wrong "with only $2, a sandbox should fail with '$1': $(<"$work/printed")"
  ok "$2 alone is not enough"
}

check_sandboxes() {
  export COMPOSE_FILE=$here/compose.yaml STRATAVORE_IMAGE=localhost/agents:1
  fails_with 'new namespace' systempaths=unconfined
  fails_with 'mount proc' "seccomp=$here/seccomp.json"
  must compose up --detach --wait --wait-timeout 240
  log_in_to_compose
  eventually "the hosts of compose.yaml offer no sandboxes" hosts_have no-sandbox:namespaces
  COMPOSE_FILE+=:$here/compose.sandboxes.yaml
  must compose up --detach
  serve_model "$(docker network inspect --format '{{(index .IPAM.Config 0).Gateway}}' stratavore_default)"
  check_sandbox
  expect_confined compose exec -T host-1
}

case ${1:-} in
  --build)
    work=$2 programs=$2/programs
    build_images
    podman save --quiet --output "$work/images.tar" localhost/agents:1
    run_unprivileged container/check-docker.sh --run "$cache/stacks/docker/tools"
    ;;
  --run)
    work=$2 programs=$2/programs
    trap '(($? == 0)) || { tail docker.log; compose logs --tail 15; } >&2 || true' EXIT
    trap 'exit 130' INT TERM
    start_docker
    check_sandboxes
    ;;
  *)
    prepare "$@"
    "$project/chaos/tools/stacks.sh" docker
    # Every process and mount ends with these namespaces, however the check ends.
    unshare --pid --mount-proc --fork --kill-child "$0" --build "$work"
    ;;
esac
