//! Merges and commits beside a chat or terminal that waits for its person.

use std::io::{self, Write};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;

use super::branch::Branch;
use super::git::names;
use super::{Steward, Work};

/// The exit code of [`commit_main`] if conflicts are left.
const CONFLICTS_LEFT: u8 = 3;

/// The argument of [`commit_main`].
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CommitOrder {
    pub(crate) work: Work,
    pub(crate) start: Start,
    pub(crate) carry: Vec<String>,
}

/// The entry point that merges and commits beside an idle program. It prints the conflicting files, or why it has failed.
#[must_use]
pub fn commit_main() -> ExitCode {
    let commit = || {
        let CommitOrder { work, start, carry } =
            serde_json::from_str(&std::env::args().nth(2).unwrap_or_default())?;
        let mut steward = Steward::new(&work, &start)?;
        steward.take_statement();
        steward.any_branch().keep_private(&carry)?;
        steward.follow_merged_pull(true)?;
        let branch =
            Branch { is_beside_program: true, ..steward.branch().ok_or(io::ErrorKind::InvalidInput)? };
        branch.merge(&|| steward.commit_message(), &mut Vec::new())?;
        let conflicts = branch.conflicts()?;
        if conflicts.is_empty() {
            branch.commit(&steward.commit_message())?;
            steward.report.statement.commit_message = None;
        }
        steward.finish_report();
        io::Result::Ok(conflicts)
    };
    let (code, text) = match commit() {
        Ok(conflicts) if conflicts.is_empty() => return ExitCode::SUCCESS,
        Ok(conflicts) => (CONFLICTS_LEFT, names(&conflicts)),
        Err(error) => (1, error.to_string()),
    };
    writeln!(io::stdout(), "{text}").ok();
    code.into()
}
