#!/usr/bin/env bash
# The real Claude Code works unattended in a sandbox. Its API, an npm registry and a web site are on loopback, so this needs
# no login and nothing leaves the machine.
# With root and `chaos/tools/stacks.sh docker`, its database comes from a Compose file. Otherwise it is the machine's PostgreSQL.
# Usage: sandbox.sh STRATAVORE STUB DIRECTORY-OF-CLAUDE [CACHE]. Leaves nothing behind. Exit code 0 = every step held.
set -euo pipefail
if [ -z "${own:-}" ]; then
  # A version manager's stand-in for node would not work with another HOME.
  node_bin=$(dirname "$(node -p process.execPath)")
  own=$(mktemp -d /tmp/svs.XXXXXX)
  exec env -i own="$own" HOME="$own/home" PATH="$(dirname "$(realpath "$1")"):$(realpath "$3"):$node_bin:$PATH" LANG=C.UTF-8 \
    bash "$(realpath "$0")" "$(realpath "$2")" "$node_bin" "${4:-}"
fi
stub=$1 node_bin=$2 machine=$(dirname "$0")/../machine.sh
cache=$3 project=$(dirname "$0")/../stacks/projects/compose
key=sk-ant-made-up-for-the-demonstration
declare -A started

step=0 turn=0
held() { printf '%d. %s\n' $((++step)) "$*"; }
typed() { printf '\033[1m$ %s\033[0m\n' "$*"; }
fail() { printf 'error: %s\n' "$*" >&2; exit 1; }
quietly() { "$@" >>"$own/log" 2>&1; }
field() { sed -n "s/^ *\"$1\": *\"\{0,1\}\([^\",]*\)\"\{0,1\},\{0,1\}$/\1/p" | sed -n 1p; }
session() { stratavore sessions show shop-1 -o json | field "$1"; }
is() { [ "$(session "$1")" = "$2" ]; }
is_asked() { question=$(stratavore inbox -o json | field id) && [ -n "$question" ]; }
is_ready() { [ "$(stratavore hosts -o json | grep -c '"state": "ready"')" = 3 ]; }
is_stored() { is turn "$(session turns)"; }
is_recorded() { stratavore sessions network shop-1 | grep -E "^$site +$1 " >/dev/null; }
has_moved() { ! is host "$first" && is state idle; }
until_so() {
  local end=$((SECONDS + 180)) what=$1
  shift
  until "$@"; do
    [ $SECONDS -lt $end ] || fail "waited in vain until $what"
    sleep 0.2
  done
}
# Has the model call for a command.
begin_turn() {
  printf 'Claude Code runs: %s\n' "$1"
  quietly stratavore send shop-1 "run: ($1) >/tmp/output 2>&1 ;; say: Turn $((++turn)) is over."$'\n'
}
# Shows what that command has printed, and keeps it in $output.
end_turn() {
  until_so "turn $turn is over" is last_sentence "Turn $turn is over."
  until_so "Claude Code is idle" is state idle
  output=$(stratavore exec shop-1 -- cat /tmp/output </dev/null)
  printf '%s\n' "$output" | sed '/^$/d; s/^/    | /'
}
work() { begin_turn "$1"; end_turn; }
# serve NAME ADDRESS: serves the files in $own/NAME, and writes ADDRESS:PORT to $own/NAME.address.
serve() {
  mkdir "$own/$1"
  # shellcheck disable=SC2016
  node -e '
    const [directory, address] = process.argv.slice(1);
    const server = http.createServer(({ url }, response) =>
      fs.readFile(path.join(directory, path.basename(url)), (error, body) => response.writeHead(error ? 404 : 200).end(body)));
    server.listen(0, address, () => console.log(`${address}:${server.address().port}`));
  ' "$own/$1" "$2" >"$own/$1.address" &
  started[$1]=$!
  until_so "the $1 is served" test -s "$own/$1.address"
}
end() {
  local code=$?
  set +e
  [ "$code" -eq 0 ] || { tail -n 20 "$own/log"; stratavore logs shop-1 --tail 10; echo "next: make test"; } >&2
  quietly kill -9 "${started[@]}"
  quietly stratavore down --purge
  rm -rf "$own"
}
trap end EXIT

mkdir -p "$HOME" "$own/shop" "$own/package"
cd "$own/shop"
"$stub" --requests "$own/requests" >"$own/url" &
started[stub]=$!
# 127.0.0.1 would be the sandbox's own loopback.
serve registry 127.0.0.2
serve site 127.0.0.3
registry=$(cat "$own/registry.address") site=$(cat "$own/site.address")
echo "apples cost 3" >"$own/site/prices"
echo '{"name": "fruit", "version": "1.0.0"}' >"$own/package/package.json"
echo 'module.exports = "apples and pears"' >"$own/package/index.js"
tar -C "$own" -czf "$own/registry/fruit-1.0.0.tgz" package
cat >"$own/registry/fruit" <<END
{"name": "fruit", "dist-tags": {"latest": "1.0.0"},
 "versions": {"1.0.0": {"name": "fruit", "version": "1.0.0", "dist": {"tarball": "http://$registry/fruit-1.0.0.tgz"}}}}
END

allowed=$registry private=$registry,$site
cp "$project/test.sh" .
docker=$cache/stacks/docker
if [ "$(id -u)" -eq 0 ] && [ -e "$docker/installed" ]; then
  port=$((${site#*:} - 1))
  export PATH=$docker/tools/bin:$PATH:$cache/bin SSL_CERT_FILE=$docker/tools/ca.pem STRATAVORE_AGENT__SANDBOX_DOCKER=true
  echo "{version: 0.1, storage: {filesystem: {rootdirectory: $docker/server/registry}},
    http: {addr: '127.0.0.4:$port', tls: {certificate: $docker/server/cert.pem, key: $docker/server/key.pem}}}" >"$own/images.yml"
  docker-registry serve "$own/images.yml" >"$own/images.log" 2>&1 &
  started[images]=$!
  for etc in "$own"/{north,south}/etc; do
    mkdir -p "$etc"
    printf '127.0.0.1 localhost\n127.0.0.4 listed.test\n' >"$etc/hosts"
    echo root:1900000:65536 | tee "$etc/subuid" >"$etc/subgid"
  done
  sed "s/listed.test/&:$port/" "$project/compose.yaml" >compose.yaml
  printf 'workspace:\n  services: compose.yaml\n' >.stratavore.yaml
  allowed+=,@docker,listed.test:$port private+=,127.0.0.4:$port
  database="which Compose has started in the session's own Docker"
else
  PATH=$PATH$(printf ':%s' /usr/lib/postgresql/*/bin)
  printf 'workspace:\n  setup: initdb -U postgres ~/db\n  refresh: pg_ctl -D ~/db -l /tmp/db.log -o "-k /tmp" start\n' >.stratavore.yaml
  database="which runs inside the sandbox"
fi

quietly stratavore up --nodes 3 --agents 1
# That one sees the files of this machine.
quietly stratavore hosts cordon agent-1
for host in north south; do
  mkdir -p "$own/$host/home"
  echo "$key" >"$own/$host/home/key"
  stratavore token create --role host >"$own/invitation" 2>&1
  server=$(grep -o -m 1 -- '--server [^ ]*' "$own/invitation")
  grep -o -m 1 "svt1\.[^ '\"]*" "$own/invitation" |
    quietly stratavore-agent join --data-dir "$own/$host/$host" --server "${server#* }" --token-file - --name "$host"
  # The proxy reaches no private address unless the host's operator lists it, and node may be installed outside /usr.
  STRATAVORE_AGENT__EGRESS_PRIVATE="$private" STRATAVORE_AGENT__SANDBOX_PATHS="$node_bin,${node_bin%/*}/lib/node_modules" \
    "$machine" "$own/$host" "$own" stratavore-agent run --data-dir "$own/$host" >>"$own/log" 2>&1 &
  started[$host]=$!
done
disown -a
until_so "both hosts are ready (they need root, or user namespaces)" is_ready
if stratavore hosts -o json | grep -F '"no-sandbox:' >/dev/null; then
  stratavore doctor >&2 || true
  fail "this machine cannot make sandboxes"
fi
echo "$key" | quietly stratavore secrets set ANTHROPIC_API_KEY
git config --global user.name Demo
git config --global user.email demo@example.invalid
echo '{"name": "shop", "private": true}' >package.json
printf '%s\n' "registry=http://$registry/" audit=false fund=false update-notifier=false >.npmrc
echo node_modules >.gitignore
# The brackets keep the script from finding itself.
cat >find-key <<END
count() { grep -rlsa -D skip "\$1" /proc/[0-9]*/environ /workspace /home /tmp /run/stratavore/*.json $own | wc -l; }
echo "places with the variable: \$(count 'ANTHROPIC_API_KE[Y]=')"
echo "places with the key: \$(count '${key%?}[${key: -1}]')"
cat $HOME/key
END
git init -qb main && git add . && git commit -qm "A shop"
quietly stratavore new shop --path "$PWD"
held "Three nodes and two hosts run. An npm registry is at $registry, and a web site at $site."

typed "stratavore projects set shop --allow $allowed"
quietly stratavore projects set shop --allow "$allowed"
typed "stratavore launch shop --from . --isolation sandbox --unattended --chat -- claude"
quietly stratavore launch shop --from . --isolation sandbox --unattended --chat --detach --hold 20s \
  -e "ANTHROPIC_BASE_URL=$(cat "$own/url")" -- claude
until_so "Claude Code is ready" is state idle
first=$(session host)
work "pwd && npm install fruit && node -p 'require(\"fruit\")'"
[[ $output == /workspace/shop$'\n'*"apples and pears" ]] || fail "the package is not installed"
! is_asked || fail "it has asked for something"
held "Claude Code $(claude --version | cut -d ' ' -f 1) has installed a package from the listed registry on $first, and asked nobody."

work "cat .stratavore.yaml && sh test.sh"
[[ $output == *"2 tests passed" ]] || fail "the tests do not pass"
held "The project's tests pass against PostgreSQL, $database."

begin_turn "curl -sS http://$site/prices"
until_so "the inbox has a question" is_asked
typed "stratavore inbox"
stratavore inbox
echo "Nobody answers. The connection waits for a minute."
end_turn
[[ $output == *"$site is not on this sandbox's list"* ]] || fail "the site was not refused"
typed "stratavore inbox answer $question allow"
stratavore inbox answer "$question" allow
work "curl -sS http://$site/prices"
[ "$output" = "apples cost 3" ] || fail "the site is still refused"
held "The other destination was refused until it was allowed from the inbox."

work "sh find-key"
[[ $output == *"variable: "[1-9]* ]] || fail "the search does not work"
[[ $output == *"key: 0"$'\n'*"No such file"* ]] || fail "the key can be read"
grep -qF "$key" "$own/requests" || fail "the model's API has not got the key"
held "It finds a placeholder, but neither the key that its requests arrive with nor the copy in the host's home."

until_so "the last turn is in a checkpoint" is_stored
until_so "the connection to the site is recorded" is_recorded 1
typed "kill -9 every process of $first; rm -rf its disk"
died=$SECONDS
kill -9 "${started[$first]}"
unset "started[$first]"
until_so "its files are gone" quietly rm -rf "${own:?}/$first"
until_so "the session is on the other host" has_moved
took=$((SECONDS - died))
work "pwd && sh test.sh && npm ci && node -p 'require(\"fruit\")' && curl -sS http://$site/prices"
[[ $output == /workspace/shop$'\n'*$'apples and pears\napples cost 3' ]] || fail "it does not go on as before"
grep -F "npm ci" "$own/requests" | grep -F "npm install fruit" >/dev/null || fail "the conversation is not whole"
held "After $took s (--hold 20s) it went on at $(session host): at the same path, with its lock file, its conversation and what was allowed."

until_so "the second connection to the site is recorded" is_recorded 2
typed "stratavore sessions network shop-1"
stratavore sessions network shop-1 | tee "$own/network"
grep -q "^$registry " "$own/network" || fail "the record lacks the registry"
grep -q "^$site .*not answered" "$own/network" || fail "the record lacks the refusal"
held "The session's record has both destinations, and the refusal."
