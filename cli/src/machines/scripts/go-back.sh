# shellcheck shell=sh disable=SC2154
# Ends an upgrade whose member has started, but does not work.
[ -s "$unconfirmed" ] || fail "the earlier files are gone" "another installation has run there" "upgrade to the earlier release"
end_upgrade restore
must "systemd does not read the units" control daemon-reload
must "the earlier $program does not start" control restart "$program"
say result "$went_back"
say finished
