//! Tells the person how it goes with each machine, on stderr, and how it went, on stdout.

use std::io::Write;
use std::process::ExitCode;

use serde::Serialize;

use super::Role;
use super::machine::Machine;
use crate::args::Output;
use crate::errors::{Exit, Failure, Result};
use crate::test_session::Verdict;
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
    /// How a host's test session went.
    pub(super) session: Option<Verdict>,
    /// The machine, if its member is at work.
    #[serde(skip)]
    working: Option<Box<Machine>>,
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
        Self {
            machine,
            role: role.word(),
            name,
            result,
            notes,
            error: None,
            session: None,
            working: None,
            exit: Exit::Ok,
        }
    }

    /// Records that the member is at work on `machine`.
    pub(super) fn on(self, machine: &Machine) -> Self {
        Self { working: Some(Box::new(machine.clone())), ..self }
    }

    /// The name and the machine of a member that is at work in this role.
    pub(super) fn ready(&self, role: Role) -> Option<(&str, &Machine)> {
        self.name.as_deref().zip(self.working.as_deref()).filter(|_| self.role == role.word())
    }

    pub(super) fn note(&mut self, note: String) {
        progress(&self.machine, &note);
        self.notes.push(note);
    }

    pub(super) fn mark_changed(&mut self) {
        if self.result == "unchanged" {
            self.result = "repaired";
        }
    }

    /// Records a failure that leaves the member installed.
    pub(super) fn add_failure(&mut self, role: Role, failure: &Failure) {
        let failed = Self::failed(&self.machine, role, failure);
        self.error = self.error.take().or(failed.error);
        self.exit = failed.exit;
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
        let has_sessions = outcomes.iter().any(|outcome| outcome.session.is_some());
        let headings: &[&str] = if has_sessions {
            &["MACHINE", "ROLE", "NAME", "RESULT", "SESSION"]
        } else {
            &["MACHINE", "ROLE", "NAME", "RESULT"]
        };
        let mut table = Table::new(headings);
        for outcome in outcomes {
            let cells = [
                outcome.machine.as_str(),
                outcome.role,
                outcome.name.as_deref().unwrap_or("-"),
                outcome.result,
                outcome.session.map_or("-", Verdict::words),
            ];
            table.add_row(cells.into_iter().take(headings.len()).map(Cell::from).collect());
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
