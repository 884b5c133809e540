#!/bin/sh
set -eu
sql() { psql -h localhost -U postgres -Atqc "$1"; }
sql 'create or replace function twice(n int) returns int return n * 2'
[ "$(sql 'select twice(21)')" = 42 ]
[ "$(sql 'select twice(-1)')" = -2 ]
echo '2 tests passed'
