//! The `projects` command, which lists, changes and removes projects.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use stratavore_adapter::Kind;
use stratavore_proto::v1::{RemoveProjectRequest, UpdateProjectRequest};
use uuid::Uuid;

use super::{OK, confirm_or_abort, new};
use crate::app::App;
use crate::args::isolation::{self, Isolation};
use crate::args::value;
use crate::client;
use crate::complete;
use crate::errors::{Exit, Failure, Result};
use crate::read;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct ProjectsArgs {
    #[command(subcommand)]
    command: Option<ProjectsCommand>,
    /// Show only this project.
    #[arg(add = complete::projects())]
    pub(crate) name: Option<String>,
    /// Only projects with live runners (active), or without (idle).
    #[arg(long, visible_alias = "status", ignore_case = true, value_parser = ["active", "idle"])]
    state: Option<String>,
    /// Answer from the node's own state, without asking the leader.
    #[arg(long, global = true)]
    pub(crate) stale: bool,
    /// Show more columns.
    #[arg(long, global = true)]
    pub(crate) verbose: bool,
}

#[derive(Debug, Clone, Subcommand)]
enum ProjectsCommand {
    /// Change the directory, the command or the isolation of later launches, the weight or the time zone.
    #[command(after_help = "Example:\n  stratavore projects set web --path /srv/web -- claude")]
    Set(SetArgs),
    /// Remove a project, with its ended runners and its secrets. Its directory and its history stay.
    #[command(after_help = "Example:\n  stratavore projects remove web")]
    Remove {
        #[arg(add = complete::projects())]
        project: Option<String>,
        /// Do not ask.
        #[arg(short = 'y', long)]
        yes: bool,
        /// Idempotency key.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    #[arg(add = complete::projects())]
    project: Option<String>,
    /// Directory on the host in which its runners start.
    #[arg(long, value_name = "DIR-ON-HOST")]
    path: Option<String>,
    /// Its share of the hosts when they are full, relative to other projects: 1 (the default) to 1000.
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// Time zone of its budgets and later schedules, like Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// `user`: each runner runs under the host account of the person who launched it. `process`: each launch chooses.
    #[arg(long, value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    /// The kind of coding agent; without COMMAND, also its usual program (for `command`, the host's $SHELL).
    #[arg(long, value_parser = value::agent())]
    agent: Option<Kind>,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
    /// The command of its runners.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// Prints the projects, or changes one.
///
/// # Errors
/// Fails when the project is unknown, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: ProjectsArgs) -> Result<ExitCode> {
    let name = match &args.command {
        Some(ProjectsCommand::Set(change @ SetArgs { project: Some(project), .. })) => {
            return set(app, project, change).await;
        }
        Some(ProjectsCommand::Remove { project: Some(project), yes, request_id }) => {
            confirm_or_abort(
                app,
                *yes,
                &format!("Remove project {project}, its ended runners and its secrets? [y/N] "),
            )?;
            return remove(app, project, *request_id).await;
        }
        // `set` or `remove` without a project is treated as a project name, because a project may be called that.
        Some(ProjectsCommand::Set(_)) => "set",
        Some(ProjectsCommand::Remove { .. }) => "remove",
        None => args.name.as_deref().unwrap_or_default(),
    };
    let mut projects = read::projects(app, name, args.stale).await?;
    if projects.is_empty() && args.command.is_some() {
        return Err(Failure::usage("no project is named").next(format!("stratavore projects {name} PROJECT")));
    }
    if projects.is_empty() && !name.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("cannot show project {name}"))
            .cause(format!("there is no project \"{name}\""))
            .next(format!("stratavore new {name}")));
    }
    let has_no_projects = projects.is_empty();
    if let Some(state) = &args.state {
        projects.retain(|project| (project.runners > 0) == state.eq_ignore_ascii_case("active"));
    }
    view::project::print(app.output(), &projects, args.verbose)?;
    if has_no_projects && app.output() == crate::args::Output::Table {
        view::print_message("no projects yet; next: stratavore new NAME");
    }
    OK
}

async fn set(app: &App, project: &str, args: &SetArgs) -> Result<ExitCode> {
    let request = UpdateProjectRequest {
        // `call` below fills this in.
        request_id: String::new(),
        weight: args.weight,
        time_zone: args.time_zone.clone(),
        isolation: isolation::to_proto(args.isolation),
        project: project.into(),
        path: args.path.as_deref().map(|path| new::host_path(Some(path))).transpose()?,
        sets_command: args.agent.is_some() || !args.command.is_empty(),
        // `--agent` without a command selects that agent's usual command.
        command: args
            .agent
            .filter(|_| args.command.is_empty())
            .map_or_else(|| args.command.clone(), Kind::default_command),
        agent: args.agent.map(|kind| kind.name().into()).unwrap_or_default(),
    };
    if request.path.is_none()
        && request.weight.is_none()
        && request.time_zone.is_none()
        && args.isolation.is_none()
        && !request.sets_command
    {
        return Err(Failure::usage("there is nothing to change")
            .cause("neither --path, --weight, --time-zone, --isolation, --agent nor a command is given")
            .next("stratavore projects set --help"));
    }
    let call = async |channel, request_id| {
        client::projects(channel).update_project(UpdateProjectRequest { request_id, ..request.clone() }).await
    };
    let answer = app.client()?.mutate(&format!("change project {project}"), args.request_id, call).await?;
    let verbose = args.weight.is_some() || args.time_zone.is_some() || args.isolation.is_some();
    view::project::print(app.output(), answer.project.as_slice(), verbose)?;
    OK
}

async fn remove(app: &App, project: &str, request_id: Option<Uuid>) -> Result<ExitCode> {
    let call = async |channel, request_id| {
        client::projects(channel)
            .remove_project(RemoveProjectRequest { request_id, project: project.into() })
            .await
    };
    app.client()?.mutate(&format!("remove project {project}"), request_id, call).await?;
    view::print_message(&format!("project {project} is removed"));
    OK
}
