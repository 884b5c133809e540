#!/usr/bin/env bash
# Copies packages from conda-forge into a channel that tests serve themselves. Usage: channel.sh languages|servers|more-servers
# languages = one version each of Node.js, Python, Go and Java; servers = the database servers, and an index with py-rattler;
# more-servers = PostGIS, and later versions of MySQL and Redis.
set -euo pipefail
case "${1:-}" in
  languages) packages=(nodejs=18.18.2 python=3.12.4 go-nocgo=1.23 openjdk=21) ;;
  servers) packages=("postgresql=16 pgvector" redis-server=7.2 valkey-server=9.0 "mysql-server=8.0 mysql-client=8.0 tzdata tzcode") ;;
  more-servers) packages=("postgresql=16 postgis" redis-server=8 "mysql-server=8.4 mysql-client=8.4 tzdata tzcode") ;;
  *) echo "usage: $0 languages|servers|more-servers" >&2; exit 2 ;;
esac
dir=$HOME/.cache/stratavore/$1

[ "$(cat "$dir/installed" 2>/dev/null)" != "${packages[*]}" ] || exit 0
if ! command -v micromamba >/dev/null; then
  echo "error: micromamba is missing" >&2
  echo "next: install it from https://mamba.readthedocs.io" >&2
  exit 2
fi
echo "downloading ${packages[*]} into $dir" >&2
rm -rf "$dir"
for package in "${packages[@]}"; do
  read -ra specs <<<"$package"
  CONDA_PKGS_DIRS=$dir/work/pkgs micromamba create -y -q -r "$dir/work" -n "${package%%=*}" --override-channels -c conda-forge "${specs[@]}" >&2
done
if [ "$1" = servers ]; then
  python3 -m venv "$dir/work/venv"
  "$dir/work/venv/bin/pip" download --quiet --disable-pip-version-check --no-deps --dest "$dir/simple/py-rattler" py-rattler==0.30.2 >&2
  (cd "$dir/simple/py-rattler" && for wheel in *.whl; do echo "<a href=\"$wheel\">$wheel</a>"; done >index.html)
fi
python3 - "$dir" <<'END'
import json, pathlib, sys

top = pathlib.Path(sys.argv[1])
indexes = {}
for path in top.glob("work/pkgs/**/info/repodata_record.json"):
    record = json.loads(path.read_text())
    target = top / "conda-forge" / record["subdir"] / record["fn"]
    target.parent.mkdir(parents=True, exist_ok=True)
    (path.parents[2] / record["fn"]).rename(target)
    del record["url"], record["channel"]
    kind = "packages.conda" if target.suffix == ".conda" else "packages"
    indexes.setdefault(target.parent, {}).setdefault(kind, {})[record["fn"]] = record
for subdir, index in indexes.items():
    (subdir / "repodata.json").write_text(json.dumps(index))
END
rm -rf "$dir/work"
echo "${packages[*]}" >"$dir/installed"
