//! `stratavore sessions check --turn`, which has a check run try the files of one turn, and leaves the session as it is.

use std::process::ExitCode;
use std::time::Duration;

use clap::Args;
use stratavore_proto::CheckStatus;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{CheckRun, ContinueTaskRequest, Session};

use super::update::{self, CheckArgs};
use crate::app::App;
use crate::cmd::run::CHECKS_FAILED;
use crate::cmd::shared::{chat, preflight};
use crate::errors::{Exit, Failure, OK, Result};
use crate::{client, view};

const POLL_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Clone, Args)]
pub(super) struct CheckCommand {
    #[command(flatten)]
    run: CheckArgs,
    /// Check the files as they were after this turn, or before the first with 0. The session is left as it is, and may be running.
    #[arg(long, value_name = "N")]
    turn: Option<u32>,
}

pub(super) async fn check(app: &App, CheckCommand { run: args, turn }: CheckCommand) -> Result<ExitCode> {
    match turn {
        Some(turn) => Box::pin(run(app, &args.session, turn, args.detach)).await,
        None => Box::pin(update::check(app, args)).await,
    }
}

async fn run(app: &App, session: &str, turn: u32, detach: bool) -> Result<ExitCode> {
    preflight::offer_local_cluster(app).await?;
    let call = async |channel, request_id| {
        let purpose = Some(Purpose::CheckTurn(turn));
        let request = ContinueTaskRequest { request_id, task: session.into(), purpose, ..Default::default() };
        client::tasks(channel).continue_task(request).await
    };
    let response = Box::pin(app.client()?.mutate(&format!("check {session}"), None, call)).await?;
    let runner = response.check_run.unwrap_or_default();
    let task = response.task.unwrap_or_default();
    let subject = format!("turn {turn} of {}", task.name);
    view::print_message(&format!("checking {subject}; `stratavore logs {runner}` shows the output"));
    let run = if detach {
        find(&task, &runner)?
    } else {
        let timed_out = |_| {
            Failure::new(Exit::Timeout, format!("timed out: the checks of {subject} have not ended"))
                .cause("--timeout has passed")
                .advise(format!("stratavore explain {runner}"))
        };
        let ended = Box::pin(await_end(app, &task.id, &runner));
        tokio::time::timeout(app.globals.timeout.unwrap_or(Duration::MAX), ended)
            .await
            .map_err(timed_out)??
    };
    let code = match CheckStatus::parse(&run.checks) {
        CheckStatus::Passed | CheckStatus::FailsOnBase | CheckStatus::Running => OK,
        CheckStatus::Failed => Ok(CHECKS_FAILED.into()),
        CheckStatus::NotNeeded => {
            return Err(Failure::new(Exit::Conflict, format!("{} has no checks", task.name))
                .cause("its base has none in .stratavore.yaml, and it was started without --check")
                .advise("run `stratavore init`, and commit the file"));
        }
        _ => {
            return Err(Failure::new(Exit::Generic, format!("the checks of {subject} have no result"))
                .cause("their setup has failed, or their run was stopped")
                .advise(format!("stratavore logs {runner}")));
        }
    };
    view::check_run::print(app.output(), &task, turn, run)?;
    code
}

async fn await_end(app: &App, task: &str, runner: &str) -> Result<CheckRun> {
    loop {
        let run = find(&chat::get_with_retries(app, task).await?, runner)?;
        if CheckStatus::parse(&run.checks) != CheckStatus::Running {
            return Ok(run);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn find(task: &Session, runner: &str) -> Result<CheckRun> {
    let mut runs = task.change.iter().flat_map(|change| &change.check_runs);
    runs.find(|run| run.runner == runner).cloned().ok_or_else(|| {
        Failure::new(Exit::Generic, format!("{} no longer has the result of that check run", task.name))
            .cause("later checks have taken its place")
            .advise(format!("stratavore logs {runner}"))
    })
}
