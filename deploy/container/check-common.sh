# shellcheck shell=bash
# What the checks of Compose and of pods share.
declare work programs
project=$(readlink -f "$(dirname "${BASH_SOURCE[0]}")/../..")
cache=$HOME/.cache/stratavore

fail() {
  printf 'error: %s\ncause: %s\nnext: %s\n' "$@" >&2
  exit 1
}

ok() { echo "ok  $*"; }
wrong() { fail "the check failed" "$1" "read the logs below"; }

eventually() {
  local deadline=$((SECONDS + 240))
  : >"$work/printed"
  until "${@:2}" >"$work/last" 2>&1; do
    ((SECONDS < deadline)) || wrong "not within four minutes: $1: $(tail --quiet "$work/last" "$work/printed")"
    sleep 1
  done
  ok "$1"
}

# prints TEXT COMMAND...: leaves the output in a file, where a failed check finds it.
prints() {
  "${@:2}" &>"$work/printed" || true
  grep --quiet --fixed-strings -- "$1" "$work/printed"
}

# The command line outside the containers.
person() { "$programs/stratavore" --timeout 60s "$@"; }
shows() { person "${@:2}" --output json | jq --exit-status "$1"; }
cluster_id() { person cluster status --output json | jq --exit-status --raw-output .cluster.id; }
compose() { docker-compose --progress quiet --env-file /dev/null "$@"; }

log_in_to_compose() {
  compose exec -T admin stratavore token create --role user --as admin 2>/dev/null | sed -n 1p |
    person login --server 127.0.0.1 --token-file - --name farm --user you
  export STRATAVORE_CLUSTER=127.0.0.1:50051,127.0.0.1:50061,127.0.0.1:50071
}

# --- Images

make_base() {
  local file sources=()
  [[ ! -e $cache/containers/base-bookworm.tar ]] || return 0
  for file in /etc/apt/sources.list /etc/apt/sources.list.d/debian.sources; do [[ ! -s $file ]] || sources+=("$file"); done
  ((${#sources[@]})) || fail "cannot make the base image" "this machine has no apt sources for Debian" "run the check on Debian 12"
  apt-config dump | sed -En '/^Acquire::(Check-|https?::Proxy)/p' >"$work/apt.conf"
  mmdebstrap --quiet --mode=root --variant=apt --format=tar --aptopt="$work/apt.conf" bookworm "$work/base.tar" "${sources[@]}"
  mkdir -p "$cache/containers"
  mv "$work/base.tar" "$cache/containers/base.$$"
  mv "$cache/containers/base.$$" "$cache/containers/base-bookworm.tar"
}

configure_podman() {
  export CONTAINERS_CONF=$work/containers.conf CONTAINERS_STORAGE_CONF=$work/storage.conf
  # The limits and runc make it work inside a container, and with cgroups of both versions.
  cat >"$CONTAINERS_CONF" <<CONF
[containers]
default_ulimits = ["nofile=4096:4096", "nproc=4096:4096"]
log_driver = "k8s-file"
[network]
network_backend = "netavark"
network_config_dir = "$work/networks"
[engine]
runtime = "runc"
cgroup_manager = "cgroupfs"
events_logger = "file"
tmp_dir = "$work/tmp"
CONF
  printf '[storage]\ndriver = "overlay"\ngraphroot = "%s"\nrunroot = "%s"\n' "$work/storage" "$work/run" >"$CONTAINERS_STORAGE_CONF"
  # podman keeps locks and namespaces in these, wherever its storage is. The resolver's file may be a link into /run.
  local resolver
  resolver=$(readlink -f /etc/resolv.conf)
  cp "$resolver" "$work/resolv.conf"
  mount -t tmpfs tmpfs /run
  mount -t tmpfs tmpfs /dev/shm
  [[ -e $resolver ]] || install -D -m 0644 "$work/resolv.conf" "$resolver"
}

# build NAME DIRECTORY [OPTION]...
build() { podman build --network host --pull-never --quiet --tag "localhost/$1" "${@:3}" "$2" >/dev/null; }

# Makes localhost/base:1, localhost/stratavore:latest, and localhost/agents:1, which adds Claude Code.
build_images() {
  make_base
  configure_podman
  podman import --quiet "$cache/containers/base-bookworm.tar" localhost/base:1 >/dev/null
  BASE=localhost/base:1 ENGINE=podman "$project/deploy/container/build.sh" "$programs" localhost/stratavore:latest \
    --network host --pull-never --quiet
  install -D "$cache/agents/bin/claude" "$work/agents/claude"
  printf 'FROM localhost/stratavore:latest\nCOPY claude /usr/local/bin/\n' >"$work/agents/Containerfile"
  build agents:1 "$work/agents"
}

# prepare PROGRAMS_DIR: installs the common tools, and sets `work` and `programs`.
prepare() {
  local program
  (($# == 1)) || fail "cannot run the check" "no directory of programs is given" "run $0 PROGRAMS_DIR"
  ((EUID == 0)) || fail "cannot run the check" "namespaces need root" "run it with sudo"
  umask 022
  # Short, because podman's sockets are below it.
  work=$(mktemp -d /var/tmp/farm.XXXXXX)
  trap 'rm -rf "$work"' EXIT
  programs=$work/programs
  "$project/chaos/tools/packages.sh" containers
  for program in stratavore stratavored stratavore-agent stratavore-stub; do
    [[ -x $1/$program ]] || fail "cannot run the check" "there is no $1/$program" "run 'make test-build', and give the directory of its programs"
    # Symbols would be copied and hashed with every image.
    install -D --strip "$1/$program" "$programs/$program"
  done
  "$project/chaos/tools/agents.sh" claude
}

# run_unprivileged SCRIPT STAGE TOOLS...: runs a script of deploy/ as the root of new namespaces, who has no rights on the machine.
# It gets `work`, with its images.tar, and the programs in each TOOLS/bin.
run_unprivileged() {
  # Far above the ids of accounts. A kubelet takes 65536 for each of its 110 pods.
  local first=1900000000 count=$((111 * 65536)) holder tools path=$programs
  cd "$work" || return
  # That user may be unable to reach the clone and the cache.
  cp -r "$project/deploy" .
  for tools in "${@:3}"; do
    mount --mkdir --bind --read-only "$tools" "${tools##*/}"
    path+=:$work/${tools##*/}/bin
  done
  setpriv --reuid $first --regid $first --clear-groups unshare --user sleep infinity &
  holder=$!
  eventually "a user namespace is made" grep --quiet sleep "/proc/$holder/comm"
  echo "0 $first $count" | tee "/proc/$holder/uid_map" >"/proc/$holder/gid_map"
  chown $first:$first .
  chown --recursive $first:$first deploy images.tar last printed
  env -i HOME="$work" PATH="$path:/usr/sbin:/usr/bin" nsenter --target $holder --user \
    unshare --net --uts --ipc --pid --mount-proc --fork --kill-child "deploy/$1" "$2" "$work"
}

# --- Sessions of the real Claude Code, whose model is a stub

# must COMMAND...: shows the output only after a failure.
must() { "$@" &>"$work/last" || wrong "$*: $(<"$work/last")"; }

# serve_model ADDRESS: also makes the repository that sessions start from.
serve_model() {
  "$programs/stratavore-stub" --requests "$work/requests" >"$work/model" &
  eventually "the model's stub listens" test -s "$work/model"
  socat "TCP-LISTEN:8080,bind=$1,fork,reuseaddr" "TCP:$(sed 's|http://||' "$work/model")" &
  must person secrets set ANTHROPIC_BASE_URL <<<"http://$1:8080"
  must person secrets set ANTHROPIC_API_KEY <<<sk-ant-made-up-for-the-check
  git init --quiet --initial-branch main "$work/shop"
  git -C "$work/shop" -c user.name=Check -c user.email=check@example.invalid commit --quiet --allow-empty --message Begin
  must person new shop --path /data/home
}

session_is() { shows ".items[0] | $2" sessions show "$1"; }

# start_session NAME [OPTION OF launch]...
start_session() {
  must person launch shop --name "$1" --from "$work/shop" --chat --detach -e CLAUDE_CODE_DISABLE_NONESSENTIAL_TRAFFIC=1 "${@:2}" \
    -- claude --allowedTools=Bash
  eventually "Claude Code is ready in the session $1" session_is "$1" '.state == "idle"'
}

# turn SESSION WORD: Claude Code adds the word to a file. The file, the transcript and the model must have all words so far.
turn() {
  local word request
  echo "$2" >>"$work/words.$1"
  must person send "$1" "run: echo $2 >>words ;; say: Noted $2."$'\n'
  eventually "$1 takes the turn '$2'" session_is "$1" ".state == \"idle\" and .last_sentence == \"Noted $2.\""
  [[ $(person exec "$1" -- cat words </dev/null) == "$(<"$work/words.$1")" ]] || wrong "the file of $1 lacks a turn, or has one twice"
  request=$(grep --fixed-strings "Noted $2." "$work/requests")
  eventually "the cluster has that turn" prints "Noted $2." person sessions export "$1" >/dev/null
  while read -r word; do
    grep --quiet --fixed-strings "Noted $word." "$work/printed" || wrong "the transcript of $1 lacks the turn '$word'"
    [[ $request == *"Noted $word."* ]] || wrong "the model was not told of the turn '$word' of $1"
  done <"$work/words.$1"
}

# hosts_have FEATURE
hosts_have() { shows "[.items[] | .state == \"ready\" and any(.features[]; startswith(\"$1\"))] == [true, true]" hosts; }

# Leaves the session `boxed` running.
check_sandbox() {
  eventually "both hosts offer sandboxes" hosts_have isolation:sandbox
  must person projects set shop --network none
  start_session boxed --isolation sandbox --unattended
  turn boxed sandboxed
  # shellcheck disable=SC2016 # The inner shell expands it.
  must person exec boxed -- sh -exc 'test "$PWD" = /workspace/shop; test ! -e /data/host; test "$(cat /proc/1/comm)" != tini' </dev/null
  # Only the rules of nftables lead a program that ignores the proxy to this answer.
  prints 403 person exec boxed -- curl --silent --show-error --fail --noproxy '*' http://unlisted.test </dev/null ||
    wrong "the egress proxy has not answered: $(<"$work/printed")"
  ok "the sandbox has its own files and processes, and its network ends at the egress proxy"
}

# Succeeds where a sandbox can be made.
# shellcheck disable=SC2034 # The checks use it.
empty_sandbox=(bwrap --unshare-all --ro-bind / / --proc /proc true)

# expect_confined COMMAND...: the command runs a program in a host's container.
expect_confined() {
  [[ $("$@" grep --count -E '^(Uid:(.10001){4}|CapBnd:.0+|NoNewPrivs:.1|Seccomp:.2)$' /proc/1/status) == 4 ]] ||
    wrong "a host has too many privileges: $("$@" cat /proc/1/status)"
  ok "the host is not root, has no capability, can gain none, and has a seccomp filter"
}
