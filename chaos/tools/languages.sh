#!/usr/bin/env bash
# Copies one version each of Node.js, Python, Go and Java from conda-forge into a channel that tests serve themselves.
set -euo pipefail
packages=(nodejs=18.18.2 python=3.12.4 go-nocgo=1.23 openjdk=21)
dir=$HOME/.cache/stratavore/languages

[ "$(cat "$dir/installed" 2>/dev/null)" != "${packages[*]}" ] || exit 0
if ! command -v micromamba >/dev/null; then
  echo "error: micromamba is missing" >&2
  echo "next: install it from https://mamba.readthedocs.io" >&2
  exit 2
fi
echo "downloading ${packages[*]} into $dir" >&2
rm -rf "$dir"
for package in "${packages[@]}"; do
  CONDA_PKGS_DIRS=$dir/work/pkgs micromamba create -y -q -r "$dir/work" -n "${package%=*}" --override-channels -c conda-forge "$package" >&2
done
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
