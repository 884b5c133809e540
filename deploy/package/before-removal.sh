# shellcheck shell=sh
# Part of the .deb and the .rpm. Runners end as at a shutdown, so their sessions are saved and continue on other hosts.
units='stratavore-shutdown.service stratavore-agent.service stratavore-runners.socket stratavored.service'
for unit in $units; do
  if [ -d /run/systemd/system ]; then systemctl stop "$unit" || true; fi
  rm -f /etc/systemd/system/*.wants/"$unit"
done
/usr/bin/stratavore-setup-host --undo || true
for data in /var/lib/stratavore /var/lib/stratavore-agent; do
  if [ -e "$data" ]; then echo "the data in $data is kept"; fi
done
