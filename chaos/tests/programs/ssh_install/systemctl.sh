#!/bin/sh
# Stands in for a user's systemd: it starts what a unit's ExecStart says.
[ "$1" = --user ] || exit 1
for unit; do :; done
unit=${unit%.service}
state=$XDG_RUNTIME_DIR/$unit
is_active() { pid=$(cat "$state.pid" 2>/dev/null) && grep -Eq '^State:.[^Z]' "/proc/$pid/status" 2>/dev/null; }
case $2 in
  enable) : >"$state.enabled" ;;
  disable) rm -f "$state.enabled" ;;
  is-enabled) [ -e "$state.enabled" ] ;;
  is-active) is_active ;;
  show) cat "$state.pid" ;;
  stop | restart)
    if is_active; then kill "$pid"; fi
    while is_active; do sleep 0.1; done
    [ "$2" = restart ] || exit 0
    # shellcheck disable=SC2016
    line=$(sed -n 's/%h/"$HOME"/g; s/^ExecStart=//p' "$HOME/.config/systemd/user/$unit.service")
    PATH=$HOME/.local/bin:$PATH setsid sh -c "exec $line" </dev/null >>"$state.log" 2>&1 9<&- &
    echo $! >"$state.pid" ;;
esac
