//! Prints the results of commands. Data goes to stdout, as tables for people or as versioned JSON for programs. Messages go to
//! stderr.

mod assessment;
pub(crate) mod attempt;
pub(crate) mod audit;
pub(crate) mod change;
pub(crate) mod channel;
pub(crate) mod check_run;
pub(crate) mod cluster;
pub(crate) mod device;
pub(crate) mod environment;
pub(crate) mod event;
pub(crate) mod fold;
pub(crate) mod forge;
pub(crate) mod format;
pub(crate) mod health;
pub(crate) mod host;
pub(crate) mod inbox;
pub(crate) mod json;
pub(crate) mod metrics;
pub(crate) mod outcomes;
pub(crate) mod pool;
pub(crate) mod preview;
pub(crate) mod prices;
pub(crate) mod profile;
pub(crate) mod project;
pub(crate) mod quota;
pub(crate) mod report;
pub(crate) mod result;
pub(crate) mod runner;
pub(crate) mod schedule;
pub(crate) mod session;
pub(crate) mod session_cost;
pub(crate) mod setup;
pub(crate) mod spending;
mod start;
pub(crate) mod store;
pub(crate) mod style;
pub(crate) mod table;
pub(crate) mod test_summary;
pub(crate) mod time;
pub(crate) mod token;
pub(crate) mod user;
pub(crate) mod work;

use std::borrow::Borrow;
use std::io::Write;

use serde::Serialize;

use crate::args::Output;
use crate::errors::Result;
use crate::suggested_commands;
use table::Table;

/// Prints `text` to stdout. Colours are removed unless stdout is a terminal that should show them.
pub(crate) fn print(text: &str) -> Result<()> {
    let mut stdout = anstream::stdout().lock();
    stdout.write_all(text.as_bytes())?;
    stdout.flush()?;
    Ok(())
}

/// Prints a one-line message for the user to stderr. If the message suggests a `stratavore` command, that command is adapted so
/// that the user can copy it: `stratavore` becomes the program path that the user typed, and any options with which the user
/// selected the cluster are added.
pub(crate) fn print_message(text: &str) {
    print_verbatim(&suggested_commands::adapt_suggestions(text));
}

/// Prints text to stderr as it is, such as a quoted file.
pub(crate) fn print_verbatim(text: &str) {
    // A write error is ignored: the program should not fail just because a message cannot be shown.
    let mut stderr = anstream::stderr().lock();
    drop(writeln!(stderr, "{text}"));
}

/// The first `count` of `names`, and how many others there are.
pub(crate) fn name_first(names: &[impl Borrow<str>], count: usize) -> String {
    name_first_of(names, count, names.len())
}

/// Like [`name_first`], if `names` is only the beginning of a list of length `total`.
pub(crate) fn name_first_of(names: &[impl Borrow<str>], count: usize, total: usize) -> String {
    let first = names.get(..count).unwrap_or(names);
    match total.saturating_sub(first.len()) {
        0 => first.join(", "),
        more => format!("{} and {more} more", first.join(", ")),
    }
}

/// Prints a list in the format that `output` selects: a table, or a JSON object with the fields `apiVersion`, `kind` and `items`.
/// `kind` names the type of the list, such as `ProjectList`.
pub(crate) fn print_list<T: Serialize>(
    output: Output,
    kind: &'static str,
    items: Vec<T>,
    build_table: impl FnOnce() -> Table,
) -> Result<()> {
    match output {
        Output::Table => print(&build_table().render(table::stdout_width())),
        Output::Json => json::print(&json::List::new(kind, items)),
    }
}
