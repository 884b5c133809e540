//! Merges and commits beside a chat or terminal that waits for its person, or in the tree of a session that rests.

use std::io::{self, Write};
use std::path::PathBuf;
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;

use super::branch::{Branch, OVERRULED};
use super::git::{Git, names};
use super::{Steward, Work, unmask};

/// The exit code of [`commit_main`] if conflicts are left.
const CONFLICTS_LEFT: u8 = 3;

/// The argument of [`commit_main`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CommitOrder {
    pub(crate) work: Work,
    pub(crate) start: Start,
    pub(crate) carry: Vec<String>,
    /// No program has the tree open.
    #[serde(default)]
    pub(crate) is_resting: bool,
}

impl Steward<'_> {
    /// Returns the conflicts that are left, like the next.
    fn commit_beside_program(&mut self, carry: &[String]) -> io::Result<Vec<PathBuf>> {
        self.take_statement();
        self.any_branch().keep_private(carry)?;
        self.follow_merged_pull(true)?;
        let branch = Branch { is_beside_program: true, ..self.any_branch() };
        branch.merge(&|| self.commit_message(), &mut Vec::new())?;
        self.follow_stack(true)?;
        let branch = Branch { is_beside_program: true, ..self.any_branch() };
        let conflicts = branch.conflicts()?;
        if conflicts.is_empty() {
            branch.conclude(&self.commit_message())?;
            self.report.statement.commit_message = None;
        }
        self.finish_report();
        Ok(conflicts)
    }

    /// Does what a run does before and after its checks, so it also recovers from an attempt that was interrupted.
    fn commit_at_rest(&mut self, carry: &[String]) -> io::Result<Vec<PathBuf>> {
        let notes = self.begin(carry)?;
        unmask(Git(&self.start.tree))?;
        if let Some(error) = self.merge_problem.take() {
            return Err(error);
        }
        let conflicts = self.any_branch().conflicts()?;
        if !conflicts.is_empty() {
            return Ok(conflicts);
        }
        if let Some(found) = self.gather_work()?.or_else(|| self.unmerged_predecessors()) {
            return Err(io::Error::other(format!("{} {}", found.result.command, found.result.failure)));
        }
        unmask(Git(&self.start.tree))?;
        self.any_branch().conclude(&self.commit_message())?;
        self.report.statement.commit_message = None;
        for rest in notes.iter().filter_map(|note| note.strip_prefix(OVERRULED)) {
            self.report.notes.push(format!("the agent's changes to{rest}"));
        }
        self.note_left_out();
        self.finish_report();
        Ok(Vec::new())
    }
}

/// The entry point that merges and commits outside a run. It prints the conflicting files, or why it has failed.
pub fn commit_main() -> ExitCode {
    let commit = || {
        let CommitOrder { work, start, carry, is_resting } =
            serde_json::from_str(&std::env::args().nth(2).unwrap_or_default())?;
        let mut steward = Steward::new(&work, &start)?;
        if is_resting { steward.commit_at_rest(&carry) } else { steward.commit_beside_program(&carry) }
    };
    let (code, text) = match commit() {
        Ok(conflicts) if conflicts.is_empty() => return ExitCode::SUCCESS,
        Ok(conflicts) => (CONFLICTS_LEFT, names(&conflicts)),
        Err(error) => (1, error.to_string()),
    };
    writeln!(io::stdout(), "{text}").ok();
    code.into()
}
