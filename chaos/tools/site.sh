#!/usr/bin/env bash
# Builds the manual as a site, and checks the links and anchors of the result. No link to another site is followed.
set -euo pipefail
cd "$(dirname "$0")/../.."
site=$PWD/target/site

for program in mdbook lychee; do
  chaos/tools/conda.sh "$program"
  PATH=$HOME/.cache/stratavore/$program/bin:$PATH
done
book=$(mktemp -d)
trap 'rm -rf "$book"' EXIT

fail() {
  cat "$book/log" >&2
  printf 'error: %s\nnext: correct the Markdown of the pages above, then make site\n' "$1" >&2
  exit 1
}

cp chaos/tools/site/{book.toml,manual.css} "$book"
python3 chaos/tools/site/chapters.py "$book/src"
# mdBook exits with 0 after a warning.
if ! MDBOOK_LOG=warn mdbook build "$book" --dest-dir "$site" 2>"$book/log" || [ -s "$book/log" ]; then
  fail "mdBook has found a fault"
fi
find "$site" -name '*.html' |
  lychee --offline --include-fragments --no-progress --files-from - >"$book/log" 2>&1 ||
  fail "the site has a broken link"
echo "the manual is in target/site/index.html"
