#!/usr/bin/env bash
# Publishes the package `tiny`, which doubles a number, as the files of a registry. Then it becomes the nginx that serves them as listed.test.
# Usage: registry.sh apt|crates|gems|go|images|maven|npm|pypi DIR ADDRESS SERVER_FILES
# SERVER_FILES is from chaos/tools/stacks.sh. DIR/access.log has a line "STATUS PATH" for each request.
# While DIR/private exists, a request needs the token `mirror-token-1234`, or that as the password of `me`.
set -euo pipefail
umask 022
kind=$1
dir=$2
address=$3
server_files=$4
site=$dir/site/$kind
url=https://listed.test/$kind

digest() { "$1sum" <"$2" | cut -d ' ' -f 1; }

publish_apt() {
  mkdir -p DEBIAN usr/bin
  printf '%s\n' 'Package: tiny' 'Version: 1.0.0' 'Architecture: all' 'Maintainer: Tester <tester@example.invalid>' \
    'Description: doubles a number' >DEBIAN/control
  # shellcheck disable=SC2016
  printf '#!/bin/sh\necho $(($1 * 2))\n' >usr/bin/twice
  chmod +x usr/bin/twice
  local deb=$site/tiny.deb
  dpkg-deb --root-owner-group --build . "$deb"
  printf '%s\n' "$(<DEBIAN/control)" 'Filename: tiny.deb' "Size: $(stat -c %s "$deb")" "SHA256: $(digest sha256 "$deb")" >"$site/Packages"
}

# The devcontainer feature listed.test/features/tiny:1.
# shellcheck disable=SC2016
publish_feature() {
  local api=http://$address:5000/v2/features/tiny
  upload() {
    local place
    place=$(curl -fsi --noproxy '*' -X POST "$api/blobs/uploads/" | tr -d '\r' | sed -n 's|^Location: .*/tiny||p')
    curl -fs --noproxy '*' -T "$1" "$api$place&digest=sha256:$(digest sha256 "$1")"
    echo "{\"mediaType\": \"application/vnd.devcontainers$2\", \"size\": $(stat -c %s "$1"), \"digest\": \"sha256:$(digest sha256 "$1")\"}"
  }
  echo '{"id": "tiny", "version": "1.0.0", "options": {"word": {"type": "string", "default": "none"}}, "containerEnv": {"TINY": "set"},
    "entrypoint": "touch /run/entered", "postCreateCommand": "echo feature >>~/order", "privileged": true}' >devcontainer-feature.json
  printf '#!/bin/sh\napt-get update && apt-get install -y tiny && echo $WORD for $_REMOTE_USER >/etc/tiny\n' >install.sh
  tar -cf layer ./devcontainer-feature.json ./install.sh
  echo '{}' >config
  echo "{\"schemaVersion\": 2, \"config\": $(upload config ''), \"layers\": [$(upload layer .layer.v1+tar)]}" >manifest
  curl -fs --noproxy '*' -T manifest -H 'Content-Type: application/vnd.oci.image.manifest.v1+json' "$api/manifests/{1,latest}"
}

# nginx passes /v2/ on to a real registry.
publish_images() {
  cp -Rs "$server_files/registry" "$dir/images"
  echo "{version: 0.1, storage: {filesystem: {rootdirectory: $dir/images}}, http: {addr: '$address:5000', host: 'https://listed.test'}}" >registry.yml
  docker-registry serve registry.yml >"$dir/registry.log" 2>&1 &
  until curl -s --noproxy '*' "$address:5000"; do kill -0 $! && sleep 0.05 || exit; done
  publish_feature
  rm ./*
  site=$dir/site/apt
  mkdir "$site"
  publish_apt
}

publish_crates() {
  mkdir -p tiny-1.0.0/src "$site/ti/ny"
  printf '[package]\nname = "tiny"\nversion = "1.0.0"\n' >tiny-1.0.0/Cargo.toml
  echo 'pub fn twice(n: i32) -> i32 { n * 2 }' >tiny-1.0.0/src/lib.rs
  tar -czf "$site/tiny.crate" tiny-1.0.0
  printf '{"dl": "%s/{crate}.crate"}\n' "$url" >"$site/config.json"
  printf '{"name": "tiny", "vers": "1.0.0", "deps": [], "features": {}, "cksum": "%s"}\n' "$(digest sha256 "$site/tiny.crate")" >"$site/ti/ny/tiny"
}

# Bundler hides the gems that come with Ruby, so minitest is published too.
publish_gems() {
  mkdir -p tiny/lib minitest/lib "$site"/{gems,info}
  echo 'module Tiny; def self.twice(n) = n * 2; end' >tiny/lib/tiny.rb
  cp -R "$(dirname "$(gem which minitest)")"/minitest* minitest/lib
  echo --- >"$site/versions"
  for name in minitest tiny; do
    local gem=$site/gems/$name-1.0.0.gem
    echo "Gem::Specification.new('$name', '1.0.0') { |s| s.summary = s.author = 'test'; s.files = Dir['lib/**/*.rb'] }" >"$name/$name.gemspec"
    (cd "$name" && gem build --silent --output "$gem")
    printf -- '---\n1.0.0 |checksum:%s\n' "$(digest sha256 "$gem")" >"$site/info/$name"
    echo "$name 1.0.0 $(digest md5 "$site/info/$name")" >>"$site/versions"
  done
}

publish_go() {
  local module=listed.test/tiny@v1.0.0
  local versions=$site/listed.test/tiny/@v
  mkdir -p "$module" "$versions"
  echo 'module listed.test/tiny' | tee "$module/go.mod" >"$versions/v1.0.0.mod"
  printf 'package tiny\n\nfunc Twice(n int) int { return n * 2 }\n' >"$module/tiny.go"
  jar --create --no-manifest --file "$versions/v1.0.0.zip" "$module"/*
  echo '{"Version": "v1.0.0"}' >"$versions/v1.0.0.info"
  echo v1.0.0 >"$versions/list"
}

# write_pom ARTIFACT [ELEMENTS]
write_pom() {
  mkdir -p "$site/test/listed/$1/1.0.0"
  echo "<project><modelVersion>4.0.0</modelVersion><groupId>test.listed</groupId><artifactId>$1</artifactId>
    <version>1.0.0</version>${2:-}</project>" >"$site/test/listed/$1/1.0.0/$1-1.0.0.pom"
}

# JUnit and Maven's plugins are the distribution's. A parent POM names the plugins' versions, which differ between releases.
publish_maven() {
  cp -Rs "$server_files"/maven-repo/* "$site"
  local plugins=() versions
  for name in maven-{compiler,resources,surefire}-plugin; do
    versions=("$site/org/apache/maven/plugins/$name"/[0-9]*)
    plugins+=("<plugin><artifactId>$name</artifactId><version>${versions[0]##*/}</version></plugin>")
  done
  write_pom parent "<packaging>pom</packaging><build><plugins>${plugins[*]}</plugins></build>"
  write_pom tiny
  echo 'package tiny; public class Tiny { public static int twice(int n) { return n * 2; } }' >Tiny.java
  javac --release 11 -d . Tiny.java
  jar --create --file "$site/test/listed/tiny/1.0.0/tiny-1.0.0.jar" tiny
  find "$site" -name '*.jar' -print0 -o -name '*.pom' -print0 | xargs -0 sha1sum | while read -r sum file; do echo "$sum" >"$file.sha1"; done
}

publish_npm() {
  mkdir package
  echo '{"name": "tiny", "version": "1.0.0"}' >package/package.json
  echo 'exports.twice = (n) => n * 2;' >package/index.js
  tar -czf "$site/tiny.tgz" package
  cat >"$site/tiny" <<END
{"name": "tiny", "dist-tags": {"latest": "1.0.0"}, "time": {"1.0.0": "2020-01-01T00:00:00.000Z"},
 "versions": {"1.0.0": {"name": "tiny", "version": "1.0.0",
   "dist": {"tarball": "$url/tiny.tgz", "integrity": "sha512-$(openssl sha512 -binary "$site/tiny.tgz" | base64 -w 0)"}}}}
END
}

publish_pypi() {
  local info=tiny-1.0.0.dist-info
  local wheel=tiny-1.0.0-py3-none-any.whl
  mkdir "$info" "$site/tiny"
  echo 'def twice(n): return n * 2' >tiny.py
  printf 'Metadata-Version: 2.1\nName: tiny\nVersion: 1.0.0\n' >"$info/METADATA"
  printf 'Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n' >"$info/WHEEL"
  printf '%s,,\n' tiny.py "$info"/{METADATA,WHEEL,RECORD} >"$info/RECORD"
  /usr/bin/python3 -m zipfile -c "$site/tiny/$wheel" tiny.py "$info"
  echo "<!DOCTYPE html><a href=\"$wheel#sha256=$(digest sha256 "$site/tiny/$wheel")\">$wheel</a>" >"$site/tiny/index.html"
}

mkdir -p "$site" "$dir/source"
cd "$dir/source"
"publish_$kind"

cat >"$dir/nginx.conf" <<END
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
  log_format short '\$status \$uri';
  access_log access.log short;
  log_not_found off;
  $(printf '%s_temp_path temp; ' client_body fastcgi proxy scgi uwsgi)
  # Bundler takes an ETag for the file's MD5.
  etag off;
  map \$http_authorization \$stranger {
    default 1;
    "~mirror-token-1234" 0;
    "~$(printf me:mirror-token-1234 | base64)" 0;
  }
  server {
    listen $address:80;
    listen $address:443 ssl;
    ssl_certificate "$server_files/cert.pem";
    ssl_certificate_key "$server_files/key.pem";
    root site;
    location /v2/ { proxy_pass http://$address:5000; proxy_buffering off; }
    if (\$host != listed.test) { return 421; }
    set \$refused 0;
    if (-f "$dir/private") { set \$refused \$stranger; }
    if (\$refused) { return 401; }
  }
}
END
PATH=$PATH:/usr/sbin exec nginx -e stderr -p "$dir" -c nginx.conf
