# shellcheck shell=sh
# Part of the .deb and the .rpm. It restarts nothing: a package manager would restart all nodes at once.
if command -v systemd-sysusers >/dev/null; then systemd-sysusers stratavore-agent.conf stratavore-node.conf; fi
# All else works without sandboxes and containers.
/usr/bin/stratavore-setup-host || echo 'next: for sandboxes and containers, remove the cause and run: stratavore hosts setup'
if [ -d /run/systemd/system ]; then
  systemctl daemon-reload || true
  for unit in stratavored stratavore-agent; do
    if systemctl is-active --quiet "$unit"; then
      echo "$unit still runs the earlier program; next, one machine at a time: systemctl restart $unit"
    fi
  done
fi
