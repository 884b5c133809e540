//! Tells the person how it goes with each machine, on stderr, and how it went, on stdout.

use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;

use super::Role;
use crate::args::Output;
use crate::errors::{Exit, Failure, Result};
use crate::view::table::{Cell, Table};
use crate::{filter, view};

pub(super) fn progress(machine: &str, text: &str) {
    view::print_message(&filter::one_line(&format!("{machine}: {text}")));
}

/// How it went with one role of one machine.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    machine: String,
    role: &'static str,
    /// A host's name or a node's id, if it has one.
    name: Option<String>,
    result: &'static str,
    notes: Vec<String>,
    error: Option<String>,
    #[serde(skip)]
    pub(super) exit: Exit,
}

impl Outcome {
    pub(super) fn new(
        machine: &str,
        role: Role,
        name: &str,
        result: &'static str,
        notes: Vec<String>,
    ) -> Self {
        for note in &notes {
            progress(machine, note);
        }
        let (machine, name) = (machine.to_owned(), view::json::non_empty(name));
        Self { machine, role: role.word(), name, result, notes, error: None, exit: Exit::Ok }
    }

    /// Prints the failure at once, since the other machines may take long.
    pub(super) fn failed(machine: &str, role: Role, failure: &Failure) -> Self {
        let text =
            failure.render().replacen("error: ", &format!("error: {}: ", filter::one_line(machine)), 1);
        anstream::stderr().lock().write_all(view::style::paint_error_labels(&text).as_bytes()).ok();
        let outcome = Self::new(machine, role, "", "failed", Vec::new());
        Self { error: Some(failure.render_one_line()), exit: failure.exit_status(), ..outcome }
    }
}

/// The exit code that all failures share, or else the general one.
pub(super) fn exit_of(outcomes: &[Outcome]) -> Exit {
    let mut exits = outcomes.iter().map(|outcome| outcome.exit).filter(|exit| *exit != Exit::Ok);
    match exits.next() {
        None => Exit::Ok,
        Some(first) if exits.all(|exit| exit == first) => first,
        Some(_) => Exit::Generic,
    }
}

pub(super) fn print(output: Output, outcomes: &[Outcome]) -> Result<ExitCode> {
    let table = || {
        let mut table = Table::new(&["MACHINE", "ROLE", "NAME", "RESULT"]);
        for outcome in outcomes {
            let cells = [
                outcome.machine.as_str(),
                outcome.role,
                outcome.name.as_deref().unwrap_or("-"),
                outcome.result,
            ];
            table.add_row(cells.into_iter().map(Cell::from).collect());
        }
        table
    };
    let printed = view::print_list(output, "MachineList", outcomes.iter().collect::<Vec<_>>(), table);
    let exit = exit_of(outcomes);
    // A closed pipe must not turn a failure into a success.
    if exit == Exit::Ok {
        printed?;
    }
    Ok(exit.into())
}
