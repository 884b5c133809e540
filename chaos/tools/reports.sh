#!/usr/bin/env bash
# Installs the test runners whose reports we read into ~/.cache/stratavore/reports. Does nothing when they are there.
#   bin/           Go, just and the current Node.js
#   node20/bin/    the last Node.js that writes TAP to a pipe
#   python/bin/    pytest, Django, tox, Ruff and pre-commit
#   node_modules/  Jest, Vitest, Mocha, tape, TypeScript, Turborepo and the usual wrappers
#   pnpm*/bin/     pnpm 12, and pnpm 10, which is a different program
set -euo pipefail

conda=(go-nocgo=1.26.3 nodejs=24.16.0 just=1.48.1)
old_node=nodejs=20.20.2
python=(pytest==9.2.0 pytest-cov==7.1.0 pytest-xdist==3.9.0 django==5.2.20 tox==4.71.1 ruff==0.14.0 pre-commit==4.3.0)
node=(jest@30.5.2 vitest@5.1.2 mocha@12.0.3 tape@5.12.0 c8@10.1.3 cross-env@7.0.3
  @vitest/coverage-v8@5.1.2 nyc@17.1.0 turbo@2.11.19 typescript@5.9.3)
pnpm=(10.34.11 12.31.0)
prefix=$HOME/.cache/stratavore/reports
stamp="${conda[*]} $old_node ${python[*]} ${node[*]} ${pnpm[*]}"

mkdir -p "${prefix%/*}"
exec >&2 9>"$prefix.lock"
flock 9
[[ ! -f $prefix/installed || $(<"$prefix/installed") != "$stamp" ]] || exit 0

if ! command -v micromamba >/dev/null; then
  echo "error: micromamba is missing"
  echo "next: install it (https://mamba.readthedocs.io), then make again"
  exit 2
fi
echo "installing $stamp into $prefix"
rm -rf "$prefix"
micromamba create -y -q -p "$prefix" --override-channels -c conda-forge "${conda[@]}"
micromamba create -y -q -p "$prefix/node20" --override-channels -c conda-forge "$old_node"
python3 -m venv "$prefix/python"
"$prefix/python/bin/pip" install --quiet --disable-pip-version-check "${python[@]}"
PATH=$prefix/bin:$PATH npm install --prefix "$prefix" --ignore-scripts --loglevel=error --no-audit --no-fund "${node[@]}"
for version in "${pnpm[@]}"; do
  PATH=$prefix/bin:$PATH npm install --global --prefix "$prefix/pnpm${version%%.*}" --loglevel=error --no-audit --no-fund "pnpm@$version"
done
echo "$stamp" >"$prefix/installed"
