# shellcheck shell=sh disable=SC2154
# A file that is replaced is kept under another name, until the new one is known to work.

restore() {
  rm -f "$1.stratavore-new"
  if [ ! -e "$1.stratavore-old" ]; then
    rm -f "$1"
  # mv refuses two links to one file.
  elif [ "$(stat -c %i "$1.stratavore-old")" != "$(stat -c %i "$1" 2>/dev/null)" ]; then
    mv -f "$1.stratavore-old" "$1"
  fi
  forget "$1"
}
forget() { rm -f "$1.stratavore-old"; }

# The files of an upgrade whose member the cluster has not seen at work yet.
unconfirmed=$records/$program.unconfirmed

# end_upgrade restore|forget
end_upgrade() {
  [ -s "$unconfirmed" ] || return 0
  replaced=$(cat "$unconfirmed")$newline
  rm "$unconfirmed"
  each "$replaced" "$1"
}

went_back='the earlier programs and units were put back'
[ -z "$package" ] || went_back="$went_back, but the package manager lists the new version until you install a release again"

