//! Shows what a check run has found on the files of one turn.

use serde::Serialize;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::{CheckRun, Session};

use super::json::{self, Object};
use super::work::{ChecksJson, check_state};
use crate::args::Output;
use crate::errors::Result;
use crate::filter::one_line;

#[derive(Serialize)]
struct CheckRunJson<'a> {
    session: &'a str,
    turn: u32,
    runner: String,
    tree: String,
    base: Option<String>,
    checks: String,
    report: Option<ChecksJson>,
}

pub(crate) fn print(output: Output, task: &Session, turn: u32, run: CheckRun) -> Result<()> {
    let CheckRun { runner, tree, base, checks, report } = run;
    if output == Output::Json {
        let report = report.map(ChecksJson::from);
        let run = CheckRunJson { session: &task.name, turn, runner, tree, base, checks, report };
        return json::print(&Object::new("CheckRun", run));
    }
    let mut text =
        format!("turn {turn} of {}: checks {}\n", task.name, check_state(CheckStatus::parse(&checks)));
    for result in report.iter().flat_map(|report| &report.results) {
        let outcome = if result.failure.is_empty() { "passed" } else { &result.failure };
        let excuse = if result.fails_on_base { ", also on the base" } else { "" };
        text += &format!("  {}: {}{excuse}\n", one_line(&result.command), one_line(outcome));
    }
    super::print(&text)
}
