#!/usr/bin/env bash
# Installs Python packages for the tests into an environment of their own, ~/.cache/stratavore/NAME. Does nothing when they are there.
# Usage: venv.sh generator|embedder|django|python-gitlab|recordings|ruff|mypy
# generator = what makes a client from the OpenAPI document; embedder = what runs a model of embeddings, and that model.
set -euo pipefail

case "${1:-}" in
  generator) packages=(openapi-python-client==0.29.1) ;;
  embedder) packages=(onnxruntime==1.31.1 tokenizers==0.23.3) ;;
  python-gitlab) packages=(python-gitlab==7.1.0) ;;
  recordings) packages=(pip==25.2 pyyaml==6.0.3) ;;
  # It runs in sandboxes, which have the system's Python.
  django) packages=(django==5.2.20 psycopg==3.2.10 psycopg-binary==3.2.10) PATH=/usr/bin:$PATH ;;
  ruff) packages=(ruff==0.14.0) ;;
  mypy) packages=(mypy==1.18.2) ;;
  *) echo "usage: $0 generator|embedder|django|python-gitlab|recordings|ruff|mypy" >&2; exit 2 ;;
esac
home=$HOME/.cache/stratavore/$1

is_installed() { [[ -x $home/bin/python && -f $home/installed && $(<"$home/installed") == "${packages[*]}" ]]; }

is_installed && exit
mkdir -p "${home%/*}"
exec 9>"$home.lock"
flock 9
# Whoever held the lock may have done it.
is_installed && exit

echo "Installing ${packages[*]} into $home" >&2
python3 -m venv --clear "$home" || {
  echo "Cannot make a Python environment in $home. Install python3-venv and try again." >&2
  exit 1
}
"$home/bin/pip" install --quiet --disable-pip-version-check --no-compile "${packages[@]}"
if [ "$1" = embedder ]; then
  # Asked for several files at once, the client fails if HF_HUB_ETAG_TIMEOUT is very large.
  for file in tokenizer.json onnx/model.onnx; do
    "$home/bin/hf" download --quiet Xenova/all-MiniLM-L6-v2 "$file" --local-dir "$home/model" >/dev/null
  done
fi
echo "${packages[*]}" >"$home/installed"
