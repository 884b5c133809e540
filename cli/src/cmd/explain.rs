//! The `explain` command. It shows why the scheduler put a runner on a particular host, or why the runner is still queued. It
//! also lists the scheduler's verdict on each host.

use std::process::ExitCode;

use serde::Serialize;
use stratavore_proto::v1::{ExplainRunnerRequest, ExplainRunnerResponse, HostVerdict};

use super::describe::RunnerArg;
use crate::app::App;
use crate::args::Output;
use crate::client;
use crate::errors::{OK, Result};
use crate::filter;
use crate::session;
use crate::view;
use crate::view::json::{self, Object};
use crate::view::runner::RunnerJson;
use crate::view::style::{BAD, GOOD};
use crate::view::table::{Cell, Table, stdout_width};

#[derive(Debug, Serialize)]
struct ExplanationJson {
    runner: RunnerJson,
    summary: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    advice: String,
    /// The first runner in the queue has position 1. The value is 0 if the runner is not queued.
    queue_position: u32,
    hosts: Vec<VerdictJson>,
}

#[derive(Debug, Serialize)]
pub(super) struct VerdictJson {
    host: String,
    /// Whether the runner fits on this host.
    feasible: bool,
    score: i64,
    reasons: Vec<String>,
}

/// Prints the explanation.
///
/// # Errors
/// Fails when the runner is unknown, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: RunnerArg) -> Result<ExitCode> {
    let answer = fetch_explanation(app, &args.runner).await?;
    if let Some(runner) = &answer.runner {
        Box::pin(session::announce_attempt(app, &args.runner, &runner.name)).await;
    }
    match app.output() {
        Output::Json => json::print(&Object::new("Explanation", to_json(&answer)))?,
        Output::Table => view::print(&format_explanation(&answer))?,
    }
    if let Some(runner) = answer.runner.as_ref().filter(|_| answer.lacks_program) {
        print_install_hint(runner);
    }
    OK
}

/// Fetches the explanation for the runner with this name or id.
pub(super) async fn fetch_explanation(app: &App, runner: &str) -> Result<ExplainRunnerResponse> {
    let call = async |channel| {
        client::runners(channel).explain_runner(ExplainRunnerRequest { runner: runner.into() }).await
    };
    app.client()?.read(&format!("explain {runner}"), call).await
}

/// If the runner needs a known coding agent, such as `claude`, prints how to install that program.
pub(crate) fn print_install_hint(runner: &stratavore_proto::v1::Runner) {
    let program =
        runner.spec.as_ref().and_then(|spec| spec.session.as_ref()).map_or("", |session| &session.program);
    if let Some(instructions) = stratavore_adapter::how_to_install(program) {
        view::print_message(&format!("if no host has {program}, this installs it: {instructions}"));
    }
}

fn to_json(answer: &ExplainRunnerResponse) -> ExplanationJson {
    ExplanationJson {
        runner: RunnerJson::from(&answer.runner.clone().unwrap_or_default()),
        summary: answer.summary.clone(),
        advice: answer.advice.clone(),
        queue_position: answer.queue_position,
        hosts: verdicts_to_json(&answer.hosts),
    }
}

pub(super) fn verdicts_to_json(hosts: &[HostVerdict]) -> Vec<VerdictJson> {
    let verdict_to_json =
        |HostVerdict { host, feasible, score, reasons }| VerdictJson { host, feasible, score, reasons };
    hosts.iter().cloned().map(verdict_to_json).collect()
}

/// Formats the explanation for a terminal.
pub(super) fn format_explanation(answer: &ExplainRunnerResponse) -> String {
    let runner = answer.runner.clone().unwrap_or_default();
    let state = view::runner::state_word(runner.state());
    // `adapt_suggestions` rewrites suggested `stratavore` commands to match how the user invoked this program.
    let mut text = format!(
        "{} ({}) is {state}: {}",
        runner.name,
        runner.id,
        crate::suggested_commands::adapt_suggestions(&answer.summary)
    );
    if answer.queue_position > 0 {
        text.push_str(&format!(" (number {} in the queue)", answer.queue_position));
    }
    filter::one_line(&text) + "\n" + &format_details(&answer.advice, &answer.hosts)
}

/// Formats the advice and the table of hosts, which are shown below the one-line summary. The advice has the form
/// "for HOST: STEPS", and says how to make the runner fit on that host.
pub(super) fn format_details(advice: &str, hosts: &[HostVerdict]) -> String {
    let mut text = match advice {
        "" => String::new(),
        advice => {
            filter::one_line(&format!("advice {}", crate::suggested_commands::adapt_suggestions(advice)))
                + "\n"
        }
    };
    if hosts.is_empty() {
        return text;
    }
    let mut table = Table::new(&["HOST", "FITS", "SCORE", "BECAUSE"]).wrap_last_column();
    for verdict in hosts {
        let fits = if verdict.feasible { Cell::styled(GOOD, "yes") } else { Cell::styled(BAD, "no") };
        let score = if verdict.feasible { verdict.score.to_string() } else { "-".to_owned() };
        table.add_row(vec![
            verdict.host.as_str().into(),
            fits,
            score.into(),
            verdict.reasons.join("; ").into(),
        ]);
    }
    text.push('\n');
    text.push_str(&table.render(stdout_width()));
    text
}

#[cfg(test)]
mod tests {
    use stratavore_proto::v1::Runner;

    use super::*;

    #[test]
    fn an_explanation_as_json() {
        let answer = ExplainRunnerResponse {
            runner: Some(Runner { id: "r".to_owned(), ..Default::default() }),
            summary: "no host fits".to_owned(),
            hosts: vec![HostVerdict {
                host: "alpha".to_owned(),
                feasible: false,
                reasons: vec!["cordoned".to_owned()],
                score: 0,
            }],
            queue_position: 2,
            advice: String::new(),
            lacks_program: false,
        };
        let text = serde_json::to_string(&Object::new("Explanation", to_json(&answer))).unwrap();
        assert!(
            text.starts_with(r#"{"apiVersion":"stratavore.v1","kind":"Explanation","runner":{"id":"r","#),
            "{text}"
        );
        assert!(
            text.ends_with(
                r#""summary":"no host fits","queue_position":2,"hosts":[{"host":"alpha","feasible":false,"score":0,"reasons":["cordoned"]}]}"#
            ),
            "{text}"
        );
    }

    #[test]
    fn an_explanation_has_a_summary_the_place_in_the_queue_and_advice() {
        let runner = Runner {
            id: "abcdefghjk".to_owned(),
            name: "web-1".to_owned(),
            state: stratavore_proto::v1::RunnerState::Pending.into(),
            ..Default::default()
        };
        let answer = ExplainRunnerResponse {
            runner: Some(runner),
            summary: "no host fits".to_owned(),
            // The table of hosts is left out, because its layout depends on the terminal's width.
            hosts: Vec::new(),
            queue_position: 2,
            advice: "for alpha: stratavore hosts uncordon alpha".to_owned(),
            lacks_program: false,
        };
        insta::assert_snapshot!("pending_runner", format_explanation(&answer));
    }
}
