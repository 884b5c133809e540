//! Access to the user's terminal: raw mode, input, prompts, and the display of a runner's screen.

pub(crate) mod answers;
pub(crate) mod detach;
pub(crate) mod display;
pub(crate) mod input;
pub(crate) mod kind;
pub(crate) mod prompt;
mod queries;
pub(crate) mod raw;
pub(crate) mod visible;

use std::io::IsTerminal;

/// Whether stdin and stderr are both terminals. Commands may prompt the user only then.
pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}
