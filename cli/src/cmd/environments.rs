//! The `environments` command, which lists and clears what `workspace.setup` has made on the hosts.

use std::process::ExitCode;

use clap::builder::NonEmptyStringValueParser;
use clap::{Args, Subcommand};
use stratavore_proto::v1::{ClearEnvironmentsRequest, ListEnvironmentsRequest};

use crate::app::App;
use crate::args::Output;
use crate::errors::{Exit, Failure, OK, Result};
use crate::filter::one_line;
use crate::{client, complete, view};

#[derive(Debug, Clone, Args)]
pub(crate) struct EnvironmentsArgs {
    #[command(subcommand)]
    action: Option<Action>,
    /// Limit the list to this project.
    #[arg(long, global = true, value_parser = NonEmptyStringValueParser::new(), add = complete::projects())]
    project: Option<String>,
    /// Only those on this host.
    #[arg(long, global = true, value_parser = NonEmptyStringValueParser::new(), add = complete::hosts())]
    host: Option<String>,
}

#[derive(Debug, Clone, Subcommand)]
enum Action {
    /// Show the environments, and why a host cannot keep one ready.
    #[command(after_help = "Example:\n  stratavore environments list --project web")]
    List,
    /// Clear environments, so that the next session runs its setup again. Sessions that use one keep it.
    #[command(after_help = "Example:\n  stratavore environments clear --project web")]
    Clear {
        /// Id or unique id prefix.
        #[arg(value_parser = NonEmptyStringValueParser::new())]
        id: Option<String>,
        /// All that your roles allow.
        #[arg(long)]
        all: bool,
    },
}

pub(crate) async fn run(app: &App, args: EnvironmentsArgs) -> Result<ExitCode> {
    let (project, host) = (args.project.unwrap_or_default(), args.host.unwrap_or_default());
    match args.action.unwrap_or(Action::List) {
        Action::List => list(app, ListEnvironmentsRequest { project, host }).await,
        Action::Clear { id, all } => {
            let id = id.unwrap_or_default();
            clear(app, ClearEnvironmentsRequest { request_id: String::new(), id, project, all, host }).await
        }
    }
}

async fn list(app: &App, request: ListEnvironmentsRequest) -> Result<ExitCode> {
    let call = async |channel| client::hosts(channel).list_environments(request.clone()).await;
    let found = Box::pin(app.client()?.read("list the environments", call)).await?;
    view::environment::print(app.output(), &found.environments, &found.silent_hosts, &found.problems)?;
    for warm in &found.problems {
        let who = if warm.host.is_empty() { "the cluster".into() } else { format!("host {}", warm.host) };
        view::print_message(&one_line(&format!(
            "warning: {who} cannot keep {} warm: {}",
            warm.project, warm.problem
        )));
    }
    if !found.silent_hosts.is_empty() {
        let hosts = found.silent_hosts.join(", ");
        view::print_message(&format!("warning: these hosts did not answer: {hosts}; next: stratavore hosts"));
    }
    OK
}

async fn clear(app: &App, request: ClearEnvironmentsRequest) -> Result<ExitCode> {
    if request.all != (request.id.is_empty() && request.project.is_empty()) {
        return Err(Failure::usage("cannot tell which environments to clear")
            .cause("that takes an id or --project, or else --all")
            .advise("stratavore environments clear --project PROJECT"));
    }
    let call = async |channel, request_id| {
        client::hosts(channel)
            .clear_environments(ClearEnvironmentsRequest { request_id, ..request.clone() })
            .await
    };
    let done = Box::pin(app.client()?.mutate("clear the environments", None, call)).await?;
    if !request.id.is_empty() && done.environments.is_empty() && done.silent_hosts.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("cannot clear environment {}", request.id))
            .cause("none that you may clear has that id")
            .advise("stratavore environments"));
    }
    view::environment::print(app.output(), &done.environments, &done.silent_hosts, &[])?;
    if !done.silent_hosts.is_empty() {
        return Err(Failure::new(Exit::Generic, "some environments may be left")
            .cause(format!("these hosts did not answer: {}", done.silent_hosts.join(", ")))
            .advise("repeat the command when `stratavore hosts` shows them as ready"));
    }
    if app.output() == Output::Table {
        view::print_message(&format!("environments cleared: {}", done.environments.len()));
    }
    OK
}
