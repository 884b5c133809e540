//! Access to the user's terminal: raw mode, input, prompts, and showing the screen of a command that runs on the cluster.

mod clipboard;
pub(crate) mod detach;
pub(crate) mod display;
pub(crate) mod input;
pub(crate) mod prompt;
mod queries;
pub(crate) mod query_answers;
pub(crate) mod raw;
pub(crate) mod term_variables;
pub(crate) mod visible;

use std::io::IsTerminal;

/// Whether stdin and stderr are both terminals. A command must not prompt the user unless they are.
pub(crate) fn is_interactive() -> bool {
    std::io::stdin().is_terminal() && std::io::stderr().is_terminal()
}
