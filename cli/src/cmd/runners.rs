//! The `runners` command (alias `ps`), which lists runners.
//!
//! After a restore from a backup, hosts can have runners that the cluster no longer knows. The cluster lists them under the
//! project `orphaned`, and the subcommand `adopt` moves such a runner into a real project. The subcommand `declare-dead` gives
//! up on a lost runner.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    AdoptRunnerRequest, DeclareRunnerDeadRequest, Epoch, Runner, RunnerFilter, RunnerState,
};
use uuid::Uuid;

use super::describe;
use crate::app::App;
use crate::args::{Output, State};
use crate::client;
use crate::cluster_reads;
use crate::complete;
use crate::errors::{OK, Result};
use crate::term::prompt::confirm_or_abort;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct RunnersArgs {
    #[command(subcommand)]
    pub(crate) command: Option<RunnersCommand>,
    #[command(flatten)]
    pub(crate) list: RunnersListArgs,
}

#[derive(Debug, Clone, Subcommand)]
pub(crate) enum RunnersCommand {
    /// Move an orphaned runner (one that the cluster has forgotten through a restore) into a project.
    #[command(after_help = "Example:\n  stratavore runners adopt orphaned-1 --project web --name web-9")]
    Adopt {
        /// Name, id or unique id prefix.
        #[arg(value_name = "RUNNER", add = complete::runners())]
        runner: String,
        /// The project to move the runner to; the runner then counts against that project's quota.
        #[arg(long, value_name = "PROJECT", add = complete::projects())]
        project: String,
        /// A new name for the runner.
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Declare a lost runner dead; it restarts on another host if its launch allowed that (--on-disconnect stop).
    #[command(after_help = "Example:\n  stratavore runners declare-dead web-1")]
    DeclareDead {
        /// Name, id or unique id prefix.
        #[arg(value_name = "RUNNER", add = complete::runners())]
        runner: String,
        /// Do not ask for confirmation.
        #[arg(short = 'y', long)]
        yes: bool,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

#[derive(Debug, Clone, Args)]
pub(crate) struct RunnersListArgs {
    /// Only runners of this project (same as --project).
    #[arg(value_name = "PROJECT", add = complete::projects())]
    pub(crate) only: Option<String>,
    /// Only runners of this project.
    #[arg(long, conflicts_with = "only", add = complete::projects())]
    pub(crate) project: Option<String>,
    /// Include runners that have ended.
    #[arg(short = 'a', long)]
    pub(crate) all: bool,
    /// Only runners in these states; `failed` also matches runners whose program exited with an error.
    #[arg(long, visible_alias = "status", value_enum, ignore_case = true, value_delimiter = ',')]
    pub(crate) state: Vec<State>,
    /// Let the contacted node answer without asking the Raft leader; the answer might be outdated.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Show more columns.
    #[arg(long)]
    pub(crate) verbose: bool,
}

/// Runs the subcommand if there is one, and otherwise lists the runners.
pub(crate) async fn run(app: &App, args: RunnersArgs) -> Result<ExitCode> {
    match args.command {
        None => print_runners(app, args.list).await,
        Some(RunnersCommand::Adopt { runner, project, name, request_id }) => {
            let name = name.unwrap_or_default();
            let request = AdoptRunnerRequest { runner, project, name, ..Default::default() };
            adopt(app, request, request_id).await
        }
        Some(RunnersCommand::DeclareDead { runner, yes, request_id }) => {
            // The runner might start again while the user is being asked, and that new start must not be declared dead. So read
            // the runner first, and send the Raft log position of that read with the request. The cluster refuses the request if
            // the runner has started since that position.
            let read_position =
                cluster_reads::observed_position(describe::fetch_runner(app, &runner).await?.info);
            confirm_or_abort(
                app,
                yes,
                &format!("Are you sure that no process of {runner} runs any more? [y/N] "),
            )?;
            declare_dead(app, &runner, read_position, request_id).await
        }
    }
}

async fn adopt(app: &App, request: AdoptRunnerRequest, request_id: Option<Uuid>) -> Result<ExitCode> {
    let answer = app
        .client()?
        .mutate(&format!("adopt {}", request.runner), request_id, async |channel, request_id| {
            let request = AdoptRunnerRequest { request_id, ..request.clone() };
            client::runners(channel).adopt_runner(request).await
        })
        .await?;
    let verbose = false;
    view::runner::print(app.output(), &answer.runner.into_iter().collect::<Vec<_>>(), verbose)?;
    OK
}

async fn declare_dead(
    app: &App,
    runner: &str,
    read_position: Option<Epoch>,
    request_id: Option<Uuid>,
) -> Result<ExitCode> {
    let answer = app
        .client()?
        .mutate(&format!("declare {runner} dead"), request_id, async |channel, request_id| {
            let request =
                DeclareRunnerDeadRequest { request_id, runner: runner.to_owned(), seen: read_position };
            client::runners(channel).declare_runner_dead(request).await
        })
        .await?;
    let verbose = false;
    view::runner::print(app.output(), &answer.runner.into_iter().collect::<Vec<_>>(), verbose)?;
    OK
}

async fn print_runners(app: &App, args: RunnersListArgs) -> Result<ExitCode> {
    let filter = RunnerFilter {
        runners: Vec::new(),
        project: args.project.or(args.only).unwrap_or_default(),
        states: args.state.iter().map(|state| state.to_proto().into()).collect(),
        include_ended: args.all || args.state.iter().copied().any(State::has_ended),
    };
    let mut runners = fetch_runners(app, filter, args.stale).await?;
    runners.sort_by(|a, b| (a.created_at_unix_ms, &a.name).cmp(&(b.created_at_unix_ms, &b.name)));
    view::runner::print(app.output(), &runners, args.verbose)?;
    if runners.is_empty() && app.output() == Output::Table {
        let hint_about_ended =
            if args.all || !args.state.is_empty() { "" } else { "to include ended runners, add --all; " };
        view::print_message(&format!(
            "no runners found; {hint_about_ended}to start a runner, run `stratavore PROJECT`"
        ));
    }
    OK
}

/// Returns a project's live runners, as candidates whose terminal the user can attach to. Runners that are running or starting
/// come before the others. Within each of these two groups, the newest runner comes first.
pub(crate) async fn list_live_runners(app: &App, project: &str) -> Result<Vec<Runner>> {
    let filter = RunnerFilter { project: project.to_owned(), ..Default::default() };
    let stale = false;
    let mut runners = fetch_runners(app, filter, stale).await?;
    runners.retain(|runner| !view::runner::is_ended(runner));
    runners.sort_by_key(|runner| {
        (
            !matches!(runner.state(), RunnerState::Running | RunnerState::Starting),
            std::cmp::Reverse(runner.created_at_unix_ms),
        )
    });
    Ok(runners)
}

/// Returns all runners that match the filter. With `stale`, the contacted node answers from its own copy of the cluster's
/// state, and this function prints the Raft index of that copy.
async fn fetch_runners(app: &App, filter: RunnerFilter, stale: bool) -> Result<Vec<Runner>> {
    let (runners, index) = cluster_reads::fetch_runners(app, &filter, stale).await?;
    if stale {
        view::print_message(&format!("stale: this is one node's copy of the state, at Raft index {index}"));
    }
    Ok(runners)
}
