//! The `runners` command (alias `ps`), which lists runners. Its subcommand `adopt` takes in a runner that the cluster has forgotten
//! through a restore from a backup. `declare-dead` gives up on a *lost* runner, one whose host does not answer.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_proto::v1::{
    AdoptRunnerRequest, DeclareRunnerDeadRequest, Epoch, Runner, RunnerFilter, RunnerState,
};
use uuid::Uuid;

use super::{OK, confirm_or_abort, describe, observed_position};
use crate::app::App;
use crate::args::{Output, State};
use crate::client;
use crate::complete;
use crate::errors::Result;
use crate::read;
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
    /// Move a runner out of project `orphaned` (found on a host, unknown to the cluster) into a project.
    #[command(after_help = "Example:\n  stratavore runners adopt orphaned-1 --project web --name web-9")]
    Adopt {
        /// Name, id or unique id prefix.
        #[arg(value_name = "RUNNER", add = complete::runners())]
        runner: String,
        /// The project to move it to; it counts against that project's quota.
        #[arg(long, value_name = "PROJECT", add = complete::projects())]
        project: String,
        /// A new name for the runner.
        #[arg(long, value_name = "NAME")]
        name: Option<String>,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
    /// Declare a lost runner dead: it ends, or starts elsewhere (--on-disconnect stop).
    #[command(after_help = "Example:\n  stratavore runners declare-dead web-1")]
    DeclareDead {
        /// Name, id or unique id prefix.
        #[arg(value_name = "RUNNER", add = complete::runners())]
        runner: String,
        /// Do not ask.
        #[arg(short = 'y', long)]
        yes: bool,
        /// Idempotency key.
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
    /// Only those in these states; `failed` also finds commands that ended with an error.
    #[arg(long, visible_alias = "status", value_enum, ignore_case = true, value_delimiter = ',')]
    pub(crate) state: Vec<State>,
    /// Answer from the node's own state, without asking the leader.
    #[arg(long)]
    pub(crate) stale: bool,
    /// Show more columns.
    #[arg(long)]
    pub(crate) verbose: bool,
}

/// Prints runners, the live ones by default, or adopts one, or declares one dead.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn run(app: &App, args: RunnersArgs) -> Result<ExitCode> {
    match args.command {
        None => show(app, args.list).await,
        Some(RunnersCommand::Adopt { runner, project, name, request_id }) => {
            let name = name.unwrap_or_default();
            let request = AdoptRunnerRequest { runner, project, name, ..Default::default() };
            adopt(app, request, request_id).await
        }
        Some(RunnersCommand::DeclareDead { runner, yes, request_id }) => {
            // The request carries the Raft log position of this read, so that it cannot affect a later start of the runner.
            let seen = observed_position(describe::get(app, &runner).await?.info);
            confirm_or_abort(
                app,
                yes,
                &format!("Are you sure that no process of {runner} runs any more? [y/N] "),
            )?;
            declare_dead(app, &runner, seen, request_id).await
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
    seen: Option<Epoch>,
    request_id: Option<Uuid>,
) -> Result<ExitCode> {
    let answer = app
        .client()?
        .mutate(&format!("declare {runner} dead"), request_id, async |channel, request_id| {
            let request = DeclareRunnerDeadRequest { request_id, runner: runner.to_owned(), seen };
            client::runners(channel).declare_runner_dead(request).await
        })
        .await?;
    let verbose = false;
    view::runner::print(app.output(), &answer.runner.into_iter().collect::<Vec<_>>(), verbose)?;
    OK
}

async fn show(app: &App, args: RunnersListArgs) -> Result<ExitCode> {
    let filter = RunnerFilter {
        runners: Vec::new(),
        project: args.project.or(args.only).unwrap_or_default(),
        states: args.state.iter().map(|state| state.to_proto().into()).collect(),
        include_ended: args.all || args.state.iter().copied().any(State::is_ended),
    };
    let mut runners = list(app, filter, args.stale).await?;
    runners.sort_by(|a, b| (a.created_at_unix_ms, &a.name).cmp(&(b.created_at_unix_ms, &b.name)));
    view::runner::print(app.output(), &runners, args.verbose)?;
    if runners.is_empty() && app.output() == Output::Table {
        let ended = if args.all || !args.state.is_empty() { "" } else { "ended ones are shown with --all, " };
        view::print_message(&format!("no such runners; {ended}new ones start with stratavore PROJECT"));
    }
    OK
}

/// Returns a project's live runners as candidates for attaching. Running and starting ones come first, and within each group the
/// newest.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
pub(crate) async fn live_of(app: &App, project: &str) -> Result<Vec<Runner>> {
    let filter = RunnerFilter { project: project.to_owned(), ..Default::default() };
    let stale = false;
    let mut runners = list(app, filter, stale).await?;
    runners.retain(|runner| !view::runner::is_ended(runner));
    runners.sort_by_key(|runner| {
        (
            !matches!(runner.state(), RunnerState::Running | RunnerState::Starting),
            std::cmp::Reverse(runner.created_at_unix_ms),
        )
    });
    Ok(runners)
}

/// Returns all runners that match the filter. With `stale`, the node answers from its own state, and a note says at which Raft
/// index that is.
///
/// # Errors
/// Fails when the cluster refuses the request or cannot be reached.
async fn list(app: &App, filter: RunnerFilter, stale: bool) -> Result<Vec<Runner>> {
    let (runners, index) = read::runners(app, &filter, stale).await?;
    if stale {
        view::print_message(&format!("stale: a node's own state at index {index}"));
    }
    Ok(runners)
}
