# shellcheck shell=sh
# What the private sshd runs for every login. A machine is the directory $1/$MACHINE. Its user is not root and has no sudo, so
# nothing is installed outside that directory.
machine=$1/${MACHINE:?}
export HOME="$machine/it's home" PATH="$machine/bin:$1/bin:/usr/bin:/bin" XDG_RUNTIME_DIR="$machine" SESSION="$PPID"
# shellcheck disable=SC1091
[ ! -e "$machine/environment" ] || . "$machine/environment"
printf '%s\n' "$SSH_ORIGINAL_COMMAND" >>"$machine/commands"
printf 'Welcome, with no end of line'
echo 'Authorised use only' >&2
exec sh -c "$SSH_ORIGINAL_COMMAND"
