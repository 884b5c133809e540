# shellcheck shell=sh disable=SC2154
# Reports what a machine is and has, and changes nothing. Given: ssh_host, the name that ssh connected to.
say system "$(uname -s)"
say architecture "$(uname -m)"
say hostname "$(uname -n)"
say user "$(id -un 2>/dev/null || :)"
say home "$HOME"
say connection "${SSH_CONNECTION-}"
say addresses "$(hostname -I 2>/dev/null || :)"
say resolved "$(getent ahosts "$ssh_host" 2>/dev/null | cut -d ' ' -f 1)"
if [ -d /run/systemd/system ] || systemctl --user show-environment >/dev/null 2>&1; then say systemd; fi

rights=user
if [ "$(id -u)" = 0 ]; then
  rights=root
elif sudo -n sh -c : >/dev/null 2>&1; then
  rights=sudo
fi
say rights "$rights"

settings() {
  env
  cat /etc/stratavore/* "$HOME"/.config/stratavore/stratavore* || :
  [ "$rights" != sudo ] || sudo -n cat /etc/stratavore/stratavored.env
} 2>/dev/null
if settings | grep -qi grpc_port; then say sets_port; fi

package=
if dpkg-query -W -f '${Status}' stratavore 2>/dev/null | grep -Eq ' (installed|unpacked|half-[a-z]*)$'; then
  package=deb
elif rpm -q stratavore >/dev/null 2>&1; then
  package=rpm
fi
say package "$package"

# report SCOPE BIN NODE-DATA HOST-DATA RECORDS
report() {
  say "$1.bin" "$2"
  for program in stratavore stratavored stratavore-agent; do
    # A program that does not run counts as missing, and so is repaired.
    if "$2/$program" --version >/dev/null 2>&1; then say "$1.$program.sum" "$(checksum "$2/$program")"; fi
    say "$1.$program.record" "$(cat "$5/$program.release" 2>/dev/null || :)"
  done
  member "$1" stratavored "$3" node.json
  member "$1" stratavore-agent "$4" agent.json
}

# member SCOPE PROGRAM DATA FILE
member() {
  if [ "$1.$rights" = system.sudo ]; then
    say "$1.$2.member" "$(sudo -n cat "$3/$4" 2>/dev/null || :)"
  elif [ -r "$3/$4" ]; then
    say "$1.$2.member" "$(cat "$3/$4")"
  elif { [ -e "$3" ] || [ -L "$3" ]; } && [ "$1.$rights" = system.user ]; then
    say "$1.$2.locked"
  fi
}

# An earlier installation may have another prefix, which its units name.
bin=$(sed -n 's|^ExecStart=\(/.*\)/stratavore[-a-z]* run .*|\1|p' /etc/systemd/system/stratavored.service \
  /etc/systemd/system/stratavore-agent.service 2>/dev/null | head -n 1)
if [ -z "$bin" ]; then
  if [ -n "$package" ]; then bin=/usr/bin; else bin=/usr/local/bin; fi
fi
report system "$bin" /var/lib/stratavore /var/lib/stratavore-agent /usr/local/share/stratavore

bin=$HOME/.local/bin
if [ -n "$package" ] && [ ! -e "$bin/stratavored" ] && [ ! -e "$bin/stratavore-agent" ]; then bin=/usr/bin; fi
state=$HOME/.local/state/stratavore
report user "$bin" "$state/node" "$state/host" "$HOME/.local/share/stratavore"
say finished
