# shellcheck shell=sh disable=SC2154
# Removes one role. Given: the role's variables; files, a line for each of its units and the like; setup; login_home; and deletes_data.

if [ "$program" = stratavored ]; then
  other=stratavore-agent
  set -- stratavored.service
else
  other=stratavored
  # The first one ends the runners as at a shutdown, while the agent can still store their work.
  set -- stratavore-shutdown.service stratavore-agent.service stratavore-runners.socket
fi
if [ "$scope" = user ]; then units=$HOME/.config/systemd/user; else units=/etc/systemd/system; fi

remove() {
  [ -e "$1" ] || [ -L "$1" ] || return 0
  must "cannot remove $1" rm -rf --one-file-system "$1"
  say changed
}

remove_programs() {
  remove "$bin/$program"
  # From `make install`.
  [ "$scope.$program" != system.stratavored ] || remove /etc/sysctl.d/30-stratavore.conf
  [ ! -e "$units/$other.service" ] || return 0
  if [ -e "$records/systemd" ] || [ -e "$login_home/.config/stratavore/contexts.yaml" ]; then
    say note "kept: the command line in $bin, which a person has installed or uses there"
    return
  fi
  for file in "$bin/stratavore" "${bin%/*}"/share/man/man1/stratavore.1 "${bin%/*}"/share/man/man1/stratavore-*.1; do remove "$file"; done
}

delete_data() {
  # Where a unit with a dynamic user has it.
  [ "$scope.$program" != system.stratavored ] || remove /var/lib/private/stratavore
  if [ -d "$data" ]; then
    # Caches such as Go's have read-only directories.
    [ "$scope" = system ] || chmod -R u+rwX "$data" 2>/dev/null || :
    # The directory itself may be a mount point, or a link to another disk.
    must "cannot delete the data in $data" find "$data/" -xdev -mindepth 1 -delete
    [ "$scope" = user ] || chown 0:0 "$data/"
  fi
  mountpoint -q "$data" || remove "$data"
  if [ "$scope" = system ] && [ -z "$package" ] && id "$account" >/dev/null 2>&1; then
    printed=$(userdel "$account" 2>&1) || say note "kept: the user $account: $printed"
    groupdel "$account" >/dev/null 2>&1 || :
  fi
}

was_installed=
if [ -e "$units/$program.service" ] || control is-enabled --quiet "$program" 2>/dev/null; then was_installed=yes && say changed; fi
for unit; do
  if ! printed=$(control stop "$unit" 2>&1) && control is-active --quiet "$unit"; then
    fail "cannot stop $unit" "$printed" "stop it there, and run this command again"
  fi
  control disable "$unit" >/dev/null 2>&1 || :
  control reset-failed "$unit" >/dev/null 2>&1 || :
done
if [ "$program" = stratavore-agent ]; then
  # Runners outlive their agent, which may have ended before.
  control kill --signal=KILL 'stratavore-runners@*' >/dev/null 2>&1 || :
  if [ "$scope" = system ] && [ -z "$package" ] && [ -n "$was_installed" ] && [ -f "$setup" ]; then
    must "cannot undo stratavore-setup-host" sh "$setup" --undo
    remove /run/stratavore-agent
    remove /run/stratavore-runners.sock
  fi
fi
end_upgrade forget
if [ -n "$was_installed" ]; then
  if [ -n "$package" ]; then say note "kept: the package stratavore, which the package manager removes"; else remove_programs; fi
  each "$files" remove
  remove "$records/$program.release"
  rmdir "$records" 2>/dev/null || :
  must "systemd does not read the units" control daemon-reload
  for kept in "$settings/stratavore.yaml" "$settings/stratavored.env" "$units/$program.service.d"; do
    [ ! -e "$kept" ] || say note "kept: the settings in $kept, which can hold passwords"
  done
fi
if [ -n "$deletes_data" ]; then
  delete_data
elif [ -e "$data" ]; then
  say note "kept: the data and keys in $data; --delete-data deletes them"
fi
say finished
