//! Chooses the `TERM` and `COLORTERM` variables for a runner that is launched from a terminal, so that the command uses only
//! features that the user's terminal has.

use stratavore_proto::v1::EnvVar;

/// The `TERM` that a runner gets by default. The runner's default `COLORTERM` announces 24-bit colours.
const DEFAULT_TERM: &str = "xterm-256color";

/// The values of `TERM` that are passed on to the runner. These terminals can have fewer features than the default or encode keys
/// differently, and every host has their terminfo entries (package ncurses-base). Other names are not passed on: newer terminals
/// work with the default, and a host might lack their terminfo entries.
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

/// Returns the user's `TERM` and `COLORTERM` if they must override the runner's defaults. `read_variable` reads this process's
/// environment.
///
/// The list is empty if `TERM` is not in [`KNOWN_TERMS`]. It is also empty if `TERM` is [`DEFAULT_TERM`] and `COLORTERM` is set,
/// because the defaults suit such a terminal. If the user has no `COLORTERM`, the runner must not get the default one. The host
/// omits the default `COLORTERM` whenever a launch sets `TERM`. So for such a user, even [`DEFAULT_TERM`] is passed on.
pub(crate) fn terminal_variables(read_variable: impl Fn(&str) -> Option<String>) -> Vec<EnvVar> {
    let overrides_defaults = read_variable("TERM").is_some_and(|term| {
        KNOWN_TERMS.contains(&term.as_str()) && (term != DEFAULT_TERM || read_variable("COLORTERM").is_none())
    });
    let names = ["TERM", "COLORTERM"].into_iter().filter(|_| overrides_defaults);
    names.filter_map(|name| Some(EnvVar { name: name.into(), value: read_variable(name)? })).collect()
}
