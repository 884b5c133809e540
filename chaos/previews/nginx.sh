#!/bin/sh
# Becomes an nginx with TLS for farm.test and *.previews.test, which sends each request to the next node.
# Usage: nginx.sh DIR PORT NODE_PORT…
set -eu
mkdir -p "$1"
cd "$1"
port=$2
shift 2
openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2 -keyout key.pem -out cert.pem \
  -subj /CN=farm.test -addext 'subjectAltName=DNS:farm.test,DNS:*.previews.test'

# Keep the location the same as in docs/guides/previews.md.
cat >nginx.conf <<END
daemon off;
master_process off;
pid nginx.pid;
events {}
http {
  $(printf '%s_temp_path temp; ' client_body fastcgi proxy scgi uwsgi)
  log_format short '\$host \$upstream_addr \$status \$uri';
  access_log access.log short;
  map \$http_upgrade \$connection_upgrade { default upgrade; "" ""; }
  upstream stratavore { $(printf 'server 127.0.0.1:%s; ' "$@") keepalive 32; }
  server {
    listen 127.0.0.1:$port ssl http2;
    server_name farm.test *.previews.test;
    ssl_certificate cert.pem;
    ssl_certificate_key key.pem;
    location / {
      proxy_pass http://stratavore;
      proxy_http_version 1.1;
      proxy_set_header Host \$http_host;
      proxy_set_header Upgrade \$http_upgrade;
      proxy_set_header Connection \$connection_upgrade;
      proxy_buffering off;
      proxy_read_timeout 1h;
      client_max_body_size 100m;
    }
  }
}
END
PATH=$PATH:/usr/sbin exec nginx -e stderr -p "$PWD" -c nginx.conf
