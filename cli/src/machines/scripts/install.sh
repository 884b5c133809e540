# shellcheck shell=sh disable=SC2154,SC2016
# Installs, repairs or upgrades one service. Until `commit`, any failure puts back what was there.
#
# Given: the variables of `Plan::script`, its functions write_units and with_options, and the scripts before this one.
# Standard input: the contents of $files and $inputs one after the other; then, for a join, a line of servers and a line with the token.

restarts=$is_upgrade stage='' input_stage='' placed='' made='' new_data='' restarted=''

remove_if_empty() { rmdir "$1" 2>/dev/null || :; }

clean_up() {
  set +e
  [ -z "$stage" ] || rm -rf "$stage"
  [ -z "$input_stage" ] || rm -rf "$input_stage"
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

make_directory() {
  [ ! -d "$1" ] || return 0
  make_directory "$(dirname "$1")"
  must "cannot make $1" mkdir "$1"
  made=$1$newline$made
}

keep_earlier() {
  case $newline$placed in *"$newline$1$newline"*) return ;; esac
  forget "$1"
  [ ! -e "$1" ] || must "cannot keep the earlier $1" ln "$1" "$1.stratavore-old"
  placed=$1$newline$placed
}

# A package manager keeps no earlier version.
keep_packaged_files() {
  for file in "$bin/stratavore" "$bin/stratavored" "$bin/stratavore-agent" /usr/lib/systemd/system/stratavore*.service \
    /usr/lib/systemd/system/stratavore*.socket; do
    [ ! -e "$file" ] || keep_earlier "$file"
  done
  # The machine's other role may have brought the new package already.
  running=/proc/$(main_process)/exe
  case $(readlink "$running" || :) in
    "$bin/$program"*" (deleted)")
      must "cannot keep the earlier $program" cp "$running" "$bin/$program.stratavore-new"
      mv -f "$bin/$program.stratavore-new" "$bin/$program.stratavore-old" ;;
  esac
}

# place NEW TARGET: a rename, so that TARGET is whole at every moment and a running program is not disturbed.
place() {
  keep_earlier "$2"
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

# A node whose installed unit has a dynamic user needs no account.
is_missing() {
  [ ! -s "$1" ] && ! { [ "${1##*/}" = stratavore-node.conf ] && grep -qs ^DynamicUser /etc/systemd/system/stratavored.service; }
}

put_unit() { if [ -n "$replaces_units" ] || is_missing "$1"; then put_text "$1" "$2"; fi; }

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

# receive "NAME BYTES CHECKSUM" DIRECTORY
receive() {
  file=$2/${1%% *} bytes=${1#* }
  bytes=${bytes%% *}
  # Unlike head, dd never reads beyond the end of this file.
  must "cannot store ${1%% *} in ${2%/*}" dd of="$file" bs=1048576 count="$bytes" iflag=fullblock,count_bytes conv=fsync
  [ "$(checksum "$file")" = "${1##* }" ] ||
    fail "the copy of ${1%% *} is damaged" "its checksum differs from the original's; nothing was installed" "run this command again"
}

receive_input() { receive "$1" "$input_stage"; }

receive_program() {
  receive "$1" "$stage"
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
  each "$files" receive_program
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
  if id "$account" >/dev/null 2>&1; then return; fi
  # A node with a dynamic user has no fixed account.
  [ -e "/etc/sysusers.d/$account.conf" ] || [ -e "/usr/lib/sysusers.d/$account.conf" ] || return 0
  if [ "$program" = stratavored ]; then shell=/sbin/nologin; else shell=/bin/bash; fi
  if has systemd-sysusers; then
    must "cannot make the user $account" systemd-sysusers "$account.conf"
  else
    must "cannot make the user $account" useradd --system --user-group --home-dir "$data" --shell "$shell" "$account"
  fi
}

# printf is part of the shell, so the token is in no process's arguments.
join_with_token() {
  printf '%s\n' "$token" | with_options "$bin/$program" join --data-dir "$data" --server="$servers" --token-file -
}

enter_cluster() {
  make_directory "$(dirname "$data")"
  if [ ! -e "$data" ] && [ ! -L "$data" ]; then new_data=yes; fi
  [ "$program" != stratavored ] || prepare_node
  case $entry in
    init) must "cannot create the cluster" with_options "$bin/$program" init --data-dir "$data" ;;
    join) must "cannot join the cluster" join_with_token ;;
    restore)
      must "cannot restore the backup" run_restore
      each "$printed$newline" pass_on ;;
  esac
  # The cluster counts on this member now. If its service does not start, the next run repairs that.
  commit
  say changed
}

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
  if [ -n "$restarted" ] && [ -n "$placed" ]; then why="$why; $went_back"; fi
  fail "$program does not keep running" "$why" "run there: $journal"
}

[ "$scope" = system ] || prepare_user_services
[ -z "$files" ] || receive_all
if [ -n "$inputs" ]; then
  must "cannot write to /var/tmp" mktemp -d /var/tmp/.stratavore-stage.XXXXXX
  input_stage=$printed
  each "$inputs" receive_input
fi
if [ "$entry" = join ]; then
  { read -r servers && read -r token; } || fail "no token arrived" "the connection ended early" "run this command again"
fi
# Two runs must not roll back each other's files, as when one machine is named twice.
if has flock && [ -d "$bin" ]; then
  exec 9<"$bin"
  flock -w 300 9 || fail "another installation is at work" "it has locked $bin for five minutes" "run this command again later"
fi
end_upgrade forget
if [ -n "$is_upgrade" ] && [ -n "$package" ]; then keep_packaged_files; fi
each "$files" install_file
write_units
must "systemd does not read the units" control daemon-reload
[ -z "$entry" ] || enter_cluster
if [ "$scope" = system ]; then make_account; fi
if [ "$program" = stratavore-agent ]; then prepare_isolation; fi
start
[ "$program" != stratavored ] || note_node
# Written last, so that an upgrade that broke off before the restart is taken up again.
[ -z "$record" ] || put_text "$records/$program.release" "$record$newline"
if [ -n "$is_upgrade" ]; then
  must "cannot write $unconfirmed" write_text "$unconfirmed" "$placed"
  placed=
fi
commit
if [ -n "$files" ] && [ -z "$package" ]; then
  "$bin/stratavore" help --manual "$(dirname "$bin")/share/man/man1" >/dev/null 2>&1 || :
fi
say version "$("$bin/$program" --version)"
say member "$(cat "$data/$member_file")"
say finished
