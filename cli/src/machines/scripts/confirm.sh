# shellcheck shell=sh disable=SC2154
# Ends an upgrade whose member works.
end_upgrade forget
say finished
