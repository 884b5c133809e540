# shellcheck shell=sh disable=SC2154,SC2016
# Reports at which addresses this machine reaches another. Given: own and public, the other's addresses, and port.

# No node listens there yet, so a refusal is an answer too.
reaches() {
  printed=$(timeout 5 bash -c ': <>"/dev/tcp/$0/$1"' "$1" "$port" 2>&1) || printf %s "$printed" | grep -q refused
}

if ! reaches "$own" && reaches "$public"; then say only_public; fi
say finished
