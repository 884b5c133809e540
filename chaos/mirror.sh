# shellcheck shell=bash
# Stands in for apt's and npm's servers, for the systems of systems.sh. The caller serves $own/www at $web.
web=http://10.77.0.254:8000
declare -A mirrored=([git]=bin/git [bubblewrap]=bin/bwrap [nftables]=sbin/nft)

# fill_mirror CLAUDE: the packages hold this machine's programs.
fill_mirror() {
  local name file work=${own:?}/packing claude=@anthropic-ai/claude-code
  mkdir -p "$own/www/apt" "$own/www/npm/${claude%/*}"
  for name in "${!mirrored[@]}"; do
    file=$own/www/apt/$name.deb
    install -D "/usr/${mirrored[$name]}" "$work/$name/usr/${mirrored[$name]}"
    printf 'Package: %s\nVersion: 1\nArchitecture: all\nMaintainer: none\nDescription: a stand-in\n' "$name" |
      install -D -m 0644 /dev/stdin "$work/$name/DEBIAN/control"
    dpkg-deb -Znone --build "$work/$name" "$file" >/dev/null
    cat "$work/$name/DEBIAN/control"
    printf 'Filename: %s.deb\nSize: %s\nSHA256: %s\n\n' "$name" "$(stat -c %s "$file")" "$(sha256sum <"$file" | cut -c 1-64)"
  done >"$own/www/apt/Packages"
  local manifest='"name": "'$claude'", "version": "1.0.0", "bin": {"claude": "bin/claude.exe"}'
  install -D "$1" "$work/package/bin/claude.exe"
  echo "{$manifest}" >"$work/package/package.json"
  tar -cf "$own/www/npm/claude.tar" -C "$work" package
  printf '{"name": "%s", "dist-tags": {"latest": "1.0.0"}, "versions": {"1.0.0": {%s, "dist": {"tarball": "%s"}}}}' \
    "$claude" "$manifest" "$web/npm/claude.tar" >"$own/www/npm/$claude"
  rm -r "$work"
}

# Takes git, bubblewrap and nftables away from a booted system.
make_bare() { inside "$1" "cd /usr; rm ${mirrored[*]}"; }

use_mirror() {
  list_base_packages "$1"
  inside "$1" "mkdir -p /root /etc/apt/apt.conf.d /etc/apt/preferences.d /var/lib/apt/lists/partial /var/cache/apt/archives/partial /var/log/apt
    echo 'deb [trusted=yes] $web/apt ./' >/etc/apt/sources.list
    printf 'registry=$web/npm\naudit=false\nupdate-notifier=false\n' | tee /root/.npmrc >/home/person/.npmrc"
}
