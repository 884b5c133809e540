# shellcheck shell=sh disable=SC2154,SC2034,SC2016
# Installs the tools in $wanted that the service lacks, and reports those that it can use.
# Given: the role's variables; login_home; and agents, a line "PROGRAM NPM-PACKAGE" for each coding agent.

# npm comes with hundreds of packages.
download_seconds=600
if [ "$scope" = user ]; then prefix=$HOME/.local; else prefix=/usr/local; fi
process=/proc/$(main_process)
service_variable() { tr '\0' '\n' 2>/dev/null <"$process/environ" | sed -n "s/^$1=//p"; }
service_path=$(service_variable PATH)
[ -n "$service_path" ] || fail "cannot look for its tools" "$program does not run" "run this command again"
service_home=$(service_variable HOME)

as_service() {
  set -- timeout 60 env -i PATH="$service_path" HOME="$service_home" "$@"
  if [ "$scope" = system ] && id "$account" >/dev/null 2>&1; then runuser -u "$account" -- "$@"; else "$@"; fi
} </dev/null

works() { as_service "$1" --version >/dev/null 2>&1; }
is_wanted() { case " $wanted " in *" $1 "*) ;; *) false ;; esac }

add_package() {
  if [ "$scope" = user ]; then
    say failed "only root can install the package $1"
  elif install_package "$1"; then
    say installed "$1"
    return
  else
    say failed "the package manager could not install $1"
  fi
  false
}

# provide PACKAGE TEST...
provide() {
  name=$1
  shift
  "$@" || { [ -n "$wanted" ] && add_package "$name"; } || say missing "$name"
}

has_certificates() { [ -s /etc/ssl/certs/ca-certificates.crt ] || [ -s /etc/pki/tls/cert.pem ] || [ -s /etc/ssl/ca-bundle.pem ]; }

# Where installers put a program for the person who has logged in.
find_personal() {
  for directory in "$login_home/.local/bin" "$login_home/.$1/bin" "$login_home/.$1/local" "$login_home/.npm-global/bin" \
    "$login_home/.bun/bin" "$login_home"/.nvm/versions/node/*/bin "$prefix/bin"; do
    if [ -x "$directory/$1" ]; then printf %s "$directory/$1" && return; fi
  done
}

# A script needs the files around it, so only a compiled program can be copied.
copy_personal() {
  [ -n "$personal" ] && [ "$(head -c 4 "$personal" 2>/dev/null | tail -c 3)" = ELF ] && [ ! -e "$target" ] || return 1
  if install -D -m 755 "$personal" "$target" && works "$1"; then
    say installed "$target, a copy of $personal"
  else
    rm -f "$target" && false
  fi
}

install_with_npm() {
  has npm || add_package npm || return 1
  if printed=$(briefly npm install --global --prefix "$prefix" "$2" </dev/null 2>&1) && printed=$(as_service "$1" --version 2>&1); then
    say installed "$2 in $prefix, with npm"
  else
    say failed "npm has not installed a working $1: $(printf '%s\n' "$printed" | head -n 4)" && false
  fi
}

# install_agent PROGRAM NPM-PACKAGE
install_agent() {
  target=$prefix/bin/$1 link=
  [ -z "$personal" ] || personal=$(readlink -f "$personal")
  if [ -L "$target" ]; then link=$(readlink "$target") && rm "$target"; fi
  if copy_personal "$1" || install_with_npm "$1" "$2"; then
    [ -z "$link" ] || say installed "$target in place of a link to $link, which the service could not run"
    has_new_agent=yes
  else
    [ -z "$link" ] || ln -sfn "$link" "$target"
    false
  fi
}

provide_agent() {
  agent=${1%% *}
  personal=$(find_personal "$agent")
  if works "$agent" || { is_wanted "$agent" && install_agent "$agent" "${1#* }"; }; then
    say agent "$agent"
  elif [ -n "$personal" ]; then
    say unusable "$agent $personal"
  fi
}

provide ca-certificates has_certificates
provide git works git
# Only some repositories need it, and not every distribution has it.
if [ -n "$wanted" ] && [ "$scope" != user ] && ! works git-lfs && install_package git-lfs; then say installed git-lfs; fi
say git "$(as_service git --version 2>/dev/null || :)"
if [ "$program" = stratavored ]; then provide tzdata test -d /usr/share/zoneinfo; else each "$agents" provide_agent; fi
# The host agent decides at its start which directories a sandbox sees. Its runners keep running.
if [ -n "${has_new_agent-}" ]; then
  must "cannot restart $program" control restart "$program"
  sleep 2
fi
say finished
