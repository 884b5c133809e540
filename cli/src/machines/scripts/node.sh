# shellcheck shell=sh disable=SC2154
# The parts of install.sh that only a node needs.

is_own_address() {
  case $1 in 127.* | ::1) return 0 ;; esac
  # Without a list of its addresses, the node finds out by itself.
  own=$(hostname -I 2>/dev/null) || own=$(ip -o address 2>/dev/null | tr / ' ') || return 0
  case " $own " in *" $1 "*) ;; *) false ;; esac
}

# A node cannot bind an address that is translated on the way to it.
listen_behind_translation() {
  everywhere=
  for address in $(getent ahosts "$advertised" | cut -d ' ' -f 1); do
    if is_own_address "$address"; then return; fi
    case $address in *:*) everywhere=:: ;; *) everywhere=${everywhere:-0.0.0.0} ;; esac
  done
  [ -n "$everywhere" ] || return 0
  "$bin/$program" config show 2>/dev/null | grep -q '^daemon.listen = null' || return 0
  file=$settings/stratavored.env
  make_directory "$settings"
  if [ -e "$file" ]; then cp -p "$file" "$file.stratavore-new"; else install -m 600 /dev/null "$file.stratavore-new"; fi
  printf '\nSTRATAVORE_DAEMON__LISTEN=%s\n' "$everywhere" >>"$file.stratavore-new"
  place "$file.stratavore-new" "$file"
  listen_note="$advertised is not its own address, so $file makes the node listen on all that it has"
}

# put_setting NAME MODE: installs a file of settings that came with a backup.
put_setting() {
  [ -e "$input_stage/$1" ] || return 0
  if [ -e "$settings/$1" ]; then
    [ "$(checksum "$settings/$1")" != "$(checksum "$input_stage/$1")" ] || return 0
    fail "it has other settings" "$settings/$1 differs from the file that you gave" "move that file away, or leave out the option to use it"
  fi
  make_directory "$settings"
  must "cannot write $settings/$1" install -m "$2" "$input_stage/$1" "$settings/$1.stratavore-new"
  place "$settings/$1.stratavore-new" "$settings/$1"
}

prepare_node() {
  if [ -n "$inputs" ]; then
    # A host agent on this machine reads the first one too.
    put_setting stratavore.yaml 644
    put_setting stratavored.env 600
  fi
  listen_behind_translation
}

run_restore() (cd "${input_stage:-/}" && with_options "$bin/$program" restore --data-dir "$data")

# The service is started for the person, so they need no command for that.
pass_on() { case $1 in "run: "* | "") ;; *) say note "$1" ;; esac }

note_node() {
  [ -z "${listen_note-}" ] || say note "$listen_note"
  if [ "$scope" = system ] && [ ! -L "$data" ] && [ -e /var/lib/private/stratavore/node.json ]; then
    say note "/var/lib/private/stratavore has the keys and secrets of an earlier node; delete it if you do not need them"
  fi
}

