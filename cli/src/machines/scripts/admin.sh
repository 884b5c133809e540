# shellcheck shell=sh disable=SC2154
# Reports the first admin's login, line by line. Given: data, the node's data directory.
[ -r "$data/admin.yaml" ] || fail "cannot log in to the cluster of this node" "it has no $data/admin.yaml" \
  "name the cluster's first node first, or run \`stratavore login\` with an admin's token"
while IFS= read -r line || [ -n "$line" ]; do say line "$line"; done <"$data/admin.yaml"
say finished
