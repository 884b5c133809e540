# shellcheck shell=sh disable=SC2154,SC2016
# Installs, repairs or upgrades one service. Until `commit`, any failure puts back what was there.
#
# Given: the variables of `Plan::script`, and the functions write_units and prepare_isolation.
# Standard input: the contents of $files one after the other; then, for a join, a line of servers and a line with the token.

stage='' placed='' made='' new_data='' restarted=''
newline='
'

control() { if [ "$scope" = user ]; then systemctl --user "$@"; else systemctl "$@"; fi; }

# each LINES COMMAND: runs COMMAND for every line, and keeps standard input for it.
each() {
  rest=$1
  while [ -n "$rest" ]; do
    "$2" "${rest%%"$newline"*}"
    rest=${rest#*"$newline"}
  done
}

restore() {
  rm -f "$1.stratavore-new"
  if [ -e "$1.stratavore-old" ]; then mv -f "$1.stratavore-old" "$1"; else rm -f "$1"; fi
  forget "$1"
}
forget() { rm -f "$1.stratavore-old"; }
remove_if_empty() { rmdir "$1" 2>/dev/null || :; }

clean_up() {
  set +e
  [ -z "$stage" ] || rm -rf "$stage"
  [ -z "$new_data" ] || rm -rf "$data"
  if [ -n "$placed" ]; then
    each "$placed" restore
    control daemon-reload
    [ -z "$restarted" ] || control restart "$program"
  fi
  each "$made" remove_if_empty
} >/dev/null 2>&1
trap clean_up EXIT
trap 'exit 1' INT TERM

commit() {
  kept=$placed
  placed='' made='' new_data=''
  each "$kept" forget
}

# must WHAT COMMAND...: one of our programs gives its own cause and advice.
must() {
  what=$1
  shift
  if printed=$("$@" 2>&1); then return; fi
  why=$(printf '%s\n' "$printed" | sed -n 's/^error: //p; s/^cause: /- /p')
  next=$(printf '%s\n' "$printed" | sed -n 's/^next: //p')
  fail "$what" "${why:-$(printf '%s\n' "$printed" | tail -n 5)}" "${next:-remove the cause, and run this command again}"
}

make_directory() {
  [ ! -d "$1" ] || return 0
  make_directory "$(dirname "$1")"
  must "cannot make $1" mkdir "$1"
  made=$1$newline$made
}

# place NEW TARGET: a rename, so that TARGET is whole at every moment and a running program is not disturbed.
place() {
  forget "$2"
  [ ! -e "$2" ] || must "cannot keep the earlier $2" ln "$2" "$2.stratavore-old"
  placed=$2$newline$placed
  must "cannot install $2" mv -f "$1" "$2"
  say changed
}

write_text() { printf %s "$2" >"$1" || { rm -f "$1" && false; }; }

# put_text FILE TEXT
put_text() {
  if [ -e "$1" ] && [ "$(cat "$1")" = "$(printf %s "$2")" ]; then return; fi
  make_directory "$(dirname "$1")"
  must "cannot write $1" write_text "$1.stratavore-new" "$2"
  place "$1.stratavore-new" "$1"
}

put_unit() { if [ -n "$replaces_units" ] || [ ! -s "$1" ]; then put_text "$1" "$2"; fi; }

prepare_user_services() {
  if [ "$(loginctl show-user "$(id -u)" --property=Linger 2>/dev/null)" != Linger=yes ]; then
    loginctl --no-ask-password enable-linger "$(id -un)" >/dev/null 2>&1 || say no_linger
  fi
  for _ in 1 2 3 4 5 6 7 8 9 10; do
    if control show-environment >/dev/null 2>&1; then return; fi
    sleep 1
  done
  fail "cannot install a service" "$(id -un) has no sudo without a password, and systemd runs no services for this user" \
    "connect as root, allow sudo, or have root run there: loginctl enable-linger $(id -un)"
}

# receive "NAME BYTES CHECKSUM"
receive() {
  file=$stage/${1%% *} bytes=${1#* }
  bytes=${bytes%% *}
  # Unlike head, dd never reads beyond the end of this file.
  must "cannot store the programs in $staging" dd of="$file" bs=1048576 count="$bytes" iflag=fullblock,count_bytes conv=fsync
  [ "$(checksum "$file")" = "${1##* }" ] ||
    fail "the copy of ${1%% *} is damaged" "its checksum differs from the original's; nothing was installed" "run this command again"
  [ -z "$package" ] || return 0
  chmod 755 "$file"
  printed=$("$file" --version 2>&1) ||
    fail "${1%% *} does not run on this machine" "$printed" "give --release with programs that are built for this system"
}

receive_all() {
  make_directory "$staging"
  free=$(df -Pk "$staging" | sed -n '2s/.* \([0-9][0-9]*\)  *[0-9][0-9]*%.*/\1/p')
  if [ -n "$free" ] && [ "$free" -lt "$needed_kib" ]; then
    fail "the disk is full" "$staging has $((free / 1024)) MiB free, and $((needed_kib / 1024)) MiB are needed" \
      "free some space there, and run this command again"
  fi
  # What a loss of power has left behind.
  find "$staging" -maxdepth 1 -name '.stratavore-stage.*' -mmin +1440 -exec rm -rf {} + 2>/dev/null || :
  must "cannot write to $staging" mktemp -d "$staging/.stratavore-stage.XXXXXX"
  stage=$printed
  each "$files" receive
}

install_file() {
  file=${1%% *}
  case $package in
    deb) must "cannot install $file" env DEBIAN_FRONTEND=noninteractive dpkg -i "$stage/$file" ;;
    rpm) must "cannot install $file" rpm -U --oldpackage --replacepkgs "$stage/$file" ;;
    *) place "$stage/$file" "$bin/$file" ;;
  esac
  say changed
}

make_account() {
  if id stratavore-agent >/dev/null 2>&1; then return; fi
  if has systemd-sysusers; then
    must "cannot make the user stratavore-agent" systemd-sysusers stratavore-agent.conf
  else
    must "cannot make the user stratavore-agent" useradd --system --home-dir "$data" --shell /bin/bash stratavore-agent
  fi
}

# printf is part of the shell, so the token is in no process's arguments.
join_with_token() {
  printf '%s\n' "$token" | "$bin/$program" join --data-dir "$data" --server="$servers" --token-file - "$option"
}

enter_cluster() {
  make_directory "$(dirname "$data")"
  if [ ! -e "$data" ] && [ ! -L "$data" ]; then new_data=yes; fi
  if [ "$entry" = init ]; then
    must "cannot create the cluster" "$bin/$program" init --data-dir "$data" "$option"
  else
    must "cannot join the cluster" join_with_token
  fi
  # The cluster counts on this member now. If its service does not start, the next run repairs that.
  commit
  say changed
}

main_process() { control show --property=MainPID "$program"; }

start() {
  if ! control is-enabled --quiet "$program" 2>/dev/null; then
    must "cannot enable $program" control enable "$program"
    say changed
  fi
  if [ -z "$restarts" ] && control is-active --quiet "$program"; then return; fi
  say changed
  say restarted
  restarted=$restarts
  control reset-failed "$program" >/dev/null 2>&1 || :
  if refusal=$(control restart "$program" 2>&1); then
    first=$(main_process)
    sleep 2
    if control is-active --quiet "$program" && [ "$(main_process)" = "$first" ]; then return; fi
  fi
  # shellcheck disable=SC2086
  why=$($journal --lines 20 --output cat --no-pager 2>/dev/null | grep -E '^(error|cause): ' | tail -n 2 || :)
  why=${why:-${refusal:-it ended at once}}
  if [ -n "$restarted" ] && [ -n "$placed" ]; then why="$why; the earlier programs were put back"; fi
  fail "$program does not keep running" "$why" "run there: $journal"
}

[ "$scope" = system ] || prepare_user_services
[ -z "$files" ] || receive_all
if [ "$entry" = join ]; then
  { read -r servers && read -r token; } || fail "no token arrived" "the connection ended early" "run this command again"
fi
# Two runs must not roll back each other's files, as when one machine is named twice.
if has flock && [ -d "$bin" ]; then
  exec 9<"$bin"
  flock -w 300 9 || fail "another installation is at work" "it has locked $bin for five minutes" "run this command again later"
fi
each "$files" install_file
write_units
must "systemd does not read the units" control daemon-reload
[ -z "$entry" ] || enter_cluster
if [ "$scope.$program" = system.stratavore-agent ]; then make_account; fi
if [ "$program" = stratavore-agent ]; then prepare_isolation; fi
start
# Written last, so that an upgrade that broke off before the restart is taken up again.
[ -z "$record" ] || put_text "$records/$program.release" "$record$newline"
commit
if [ -n "$files" ] && [ -z "$package" ]; then
  "$bin/stratavore" help --manual "$(dirname "$bin")/share/man/man1" >/dev/null 2>&1 || :
fi
say version "$("$bin/$program" --version)"
say member "$(cat "$data/$member_file")"
say finished
