//! Chooses the `TERM` and `COLORTERM` variables for a runner that is launched from a terminal, so that its program uses only features
//! that the user's terminal has.

use stratavore_proto::v1::EnvVar;

/// The `TERM` that a runner gets by default, together with a `COLORTERM` that announces 24-bit colours.
const DEFAULT_TERM: &str = "xterm-256color";

/// The values of `TERM` that are passed on. These terminals have fewer features than the default or send other keys, and every host has
/// their terminfo entries (package ncurses-base). Newer terminals understand the default, and a host may not know their names.
const KNOWN_TERMS: [&str; 11] = [
    DEFAULT_TERM,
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

/// Returns the user's `TERM` and `COLORTERM`, or nothing if the default suits the terminal. Also returns nothing if `TERM` is not in
/// [`KNOWN_TERMS`]. `read_variable` reads this process's environment.
pub(crate) fn variables(read_variable: impl Fn(&str) -> Option<String>) -> Vec<EnvVar> {
    let needs_own_values = read_variable("TERM").is_some_and(|term| {
        KNOWN_TERMS.contains(&term.as_str()) && (term != DEFAULT_TERM || read_variable("COLORTERM").is_none())
    });
    let names = ["TERM", "COLORTERM"].into_iter().filter(|_| needs_own_values);
    names.filter_map(|name| Some(EnvVar { name: name.into(), value: read_variable(name)? })).collect()
}
