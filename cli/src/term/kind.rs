//! What a launched program is told about the terminal that it is launched from.

use stratavore_proto::v1::EnvVar;

/// A runner's by default, with 24-bit colours.
const DEFAULT: &str = "xterm-256color";

/// Terminals that can do less than that or send other keys, and whose descriptions every host has (ncurses-base). Newer
/// ones understand the default, and a host would not know their names.
const KNOWN: [&str; 11] = [
    DEFAULT,
    "xterm",
    "screen",
    "screen-256color",
    "screen.xterm-256color",
    "tmux",
    "tmux-256color",
    "linux",
    "vt100",
    "vt220",
    "dumb",
];

/// TERM and COLORTERM, where the default would be wrong.
pub(crate) fn variables(own: impl Fn(&str) -> Option<String>) -> Vec<EnvVar> {
    let differs = own("TERM").is_some_and(|term| {
        KNOWN.contains(&term.as_str()) && (term != DEFAULT || own("COLORTERM").is_none())
    });
    let names = ["TERM", "COLORTERM"].into_iter().filter(|_| differs);
    names.filter_map(|name| Some(EnvVar { name: name.into(), value: own(name)? })).collect()
}
