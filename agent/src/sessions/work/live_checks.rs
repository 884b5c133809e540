//! Runs the checks beside a chat or terminal whose work is published. The program has the tree open, so the base is not tried.

use std::io::{self, Write};
use std::process::ExitCode;

use serde::{Deserialize, Serialize};
use stratavore_adapter::Start;
use stratavore_journal::Verdict;
use stratavore_test_report::TestHistory;

use super::{Steward, Work};
use crate::isolation::say;
use crate::sessions::core::evidence::FreshRun;
use crate::sessions::core::verdict;

/// What [`check_main`] prints.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LiveResult {
    pub(crate) verdict: Verdict,
    pub(crate) tests: TestHistory,
}

/// The entry point that reads a [`Work`] and a [`Start`] from its input, and runs their checks once.
pub fn check_main() -> ExitCode {
    let check = || {
        let (work, start): (Work, Start) = serde_json::from_reader(io::stdin().lock())?;
        let mut steward = Steward { is_beside_program: true, ..Steward::new(&work, &start)? };
        let mut findings = steward.check_in_session(FreshRun::default(), 0)?;
        steward.find_named_failures(&mut findings);
        steward.find_gaps(&findings);
        steward.observe_tests(&findings);
        let verdict = steward.complete(&verdict::judge(&findings, 0, 0).0);
        io::stdout().write_all(&serde_json::to_vec(&LiveResult { verdict, tests: steward.test_history })?)
    };
    check().map_or_else(
        |error| {
            say(&format!("the checks cannot run: {error}"));
            ExitCode::FAILURE
        },
        |()| ExitCode::SUCCESS,
    )
}
