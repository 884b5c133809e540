#!/bin/sh
# The command of the tests' PostgreSQL image. Like the usual images it starts as root, and gives /data to a user of its own.
set -eu
if [ "$(id -u)" -eq 0 ]; then
  install -d -m 0700 -o postgres -g postgres /data
  exec setpriv --reuid postgres --regid postgres --init-groups "$0"
fi
PATH=$(echo /usr/lib/postgresql/*/bin):$PATH
if [ ! -e /data/PG_VERSION ]; then
  initdb --no-sync --auth trust /data
  echo 'host all all all trust' >>/data/pg_hba.conf
fi
exec postgres -D /data -k /tmp -h 0.0.0.0 -c jit=off
