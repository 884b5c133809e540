#!/usr/bin/env bash
# Installs what checks the tests' fake GitHub into ~/.cache/stratavore/github: GitHub's description of its REST API.
set -euo pipefail
description=24.0.0
prefix=$HOME/.cache/stratavore/github
# The paths that the fake serves, and some more. Every test reads the file, and the whole description has 13 MB.
paths='^/(user|users/[^/]+(/ssh_signing_keys)?|markdown|meta|app|app/installations/[^/]+/access_tokens|repos/[^/]+/[^/]+(/(installation|labels.*|collaborators/.*|git/(ref/.*|refs|blobs|trees|commits)|rules/branches/.*|branches/[^/]+(/protection)?|check-runs/[^/]+/annotations|issues.*|pulls.*|statuses/.*|commits/[^/]+/(status|check-runs)|actions/runs(/[^/]+/(jobs|pending_deployments|rerun-failed-jobs))?|actions/jobs/[^/]+/logs))?)$'
wanted="$description $paths"

mkdir -p "${prefix%/*}"
exec 9>"$prefix.lock"
flock 9
[[ -f $prefix/installed && $(<"$prefix/installed") == "$wanted" ]] && exit

"$(dirname "$0")/packages.sh" --no-sudo npm
echo "installing GitHub's API description $description into $prefix" >&2
rm -rf "$prefix"
mkdir -p "$prefix/download"
cd "$prefix/download"
archive=$(npm pack --silent --cache cache "@octokit/openapi@$description")
tar -xzf "$archive" package/generated/api.github.com.json
node - "$paths" >../openapi.json <<'END'
const all = require("./package/generated/api.github.com.json");
const components = {};
function cut(value, isNames) {
  if (Array.isArray(value)) return value.map((item) => cut(item));
  if (value === null || typeof value !== "object") return value;
  if (value.$ref) {
    const [, , kind, name] = value.$ref.split("/");
    const kept = (components[kind] ??= {});
    if (!(name in kept)) {
      kept[name] = null;
      kept[name] = cut(all.components[kind][name]);
    }
  }
  const entries = Object.entries(value).filter(([key]) => isNames || !/^(description|title|summary|examples?|externalDocs|x-.*)$/.test(key));
  return Object.fromEntries(entries.map(([key, item]) => [key, cut(item, !isNames && key === "properties")]));
}
const paths = cut(Object.fromEntries(Object.entries(all.paths).filter(([path]) => new RegExp(process.argv[2]).test(path))));
console.log(JSON.stringify({ paths, components }));
END
cd ..
rm -rf download
echo "$wanted" >installed
