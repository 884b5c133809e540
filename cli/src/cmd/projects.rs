//! The `projects` command, which lists, changes and removes projects.

use std::process::ExitCode;

use clap::{Args, Subcommand};
use serde::Serialize;
use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{RemoveProjectRequest, RepositoryChange, SandboxChange, UpdateProjectRequest};
use uuid::Uuid;

use super::new;
use crate::app::App;
use crate::args::isolation::{self, Isolation};
use crate::args::value;
use crate::client;
use crate::cluster_reads;
use crate::command_line::help::heading;
use crate::complete;
use crate::errors::{Exit, Failure, OK, Result};
use crate::term::prompt::confirm_or_abort;
use crate::view;

#[derive(Debug, Clone, Args)]
pub(crate) struct ProjectsArgs {
    #[command(subcommand)]
    command: Option<ProjectsCommand>,
    /// Show only this project.
    #[arg(add = complete::projects())]
    pub(crate) name: Option<String>,
    /// Show only projects that have runners which have not ended (active), or only projects that have none (idle).
    #[arg(long, visible_alias = "status", ignore_case = true, value_parser = ["active", "idle"])]
    state: Option<String>,
    /// Let the contacted node answer without asking the Raft leader; the answer might be outdated.
    #[arg(long, global = true)]
    pub(crate) stale: bool,
    /// Show more columns.
    #[arg(long, global = true)]
    pub(crate) verbose: bool,
}

#[derive(Debug, Clone, Subcommand)]
enum ProjectsCommand {
    /// Change a project's settings. Only the network mode and the allowlist also apply to existing runners.
    #[command(after_help = "Example:\n  stratavore projects set web --path /srv/web -- claude")]
    Set(Box<SetArgs>),
    /// Remove a project, together with its ended runners, its secrets and its stored data. The project's directory and its event history are kept.
    #[command(after_help = "Example:\n  stratavore projects remove web")]
    Remove {
        /// The project's name.
        #[arg(add = complete::projects())]
        project: Option<String>,
        /// Do not ask for confirmation.
        #[arg(short = 'y', long)]
        yes: bool,
        /// Idempotency key: repeating the command with the same key has no further effect.
        #[arg(long, value_name = "UUID")]
        request_id: Option<Uuid>,
    },
}

#[derive(Debug, Clone, Args)]
struct SetArgs {
    /// The project's name.
    #[arg(add = complete::projects())]
    project: Option<String>,
    /// The directory in which the project's runners start, on the host that runs them.
    #[arg(long, value_name = "DIR-ON-HOST")]
    path: Option<String>,
    /// The git repository that hosts fetch for each new session; "" for none.
    #[arg(long, value_name = "URL")]
    repo: Option<String>,
    /// The branch from which sessions start; "" for the repository's default branch.
    #[arg(long, value_name = "BRANCH")]
    branch: Option<String>,
    /// Keep that branch's environment ready on this many hosts.
    #[arg(long, value_name = "N", help_heading = heading::SANDBOX)]
    keep_warm: Option<u32>,
    /// The project's share of the hosts when they are full, relative to other projects: 1 (the default) to 1000.
    #[arg(long, value_name = "N")]
    weight: Option<u32>,
    /// The time zone of the project's spending budgets and of schedules created from now on, like Europe/Berlin.
    #[arg(long, value_name = "ZONE")]
    time_zone: Option<String>,
    /// Tell the project's coding agents when their changes conflict with another session's, or with the base branch.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    tell_overlaps: Option<bool>,
    /// Try the checks of sandboxed tasks in fresh sandboxes, with and without their new tests. New projects have this on.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = heading::SANDBOX)]
    evidence: Option<bool>,
    /// Have the agent and model of this profile review each sandboxed task; "" for no review.
    #[arg(long, value_name = "PROFILE", help_heading = heading::SANDBOX)]
    second_opinion: Option<String>,
    /// Give tasks, chats and terminals of coding agents a sandbox unless their launch names another isolation. On by default. Without one, tasks get no evidence.
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    #[arg(help_heading = heading::SANDBOX)]
    sandbox_tasks: Option<bool>,
    /// The least isolation of the project's runners. A launch or a host can ask for more.
    #[arg(long, value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    #[command(flatten)]
    sandbox: SandboxArgs,
    /// The kind of coding agent. If COMMAND is omitted, this also sets the command to that coding agent's usual program. The
    /// literal value `command` means no coding agent; the program is then the host's $SHELL, unless COMMAND is given.
    #[arg(long, value_parser = value::coding_agent_parser())]
    agent: Option<AgentChoice>,
    /// Idempotency key: repeating the command with the same key has no further effect.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
    /// The default command of the project's runners.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
struct SandboxArgs {
    /// Network access of sandboxes and containers: none, the allowlist plus what users allow when asked, or every public address.
    #[arg(long, ignore_case = true, value_parser = ["none", "listed", "open"], help_heading = heading::SANDBOX)]
    network: Option<String>,
    /// Add to the allowlist: a destination like example.com, *.example.com or example.com:8443, a preset like @npm or @github, or @docker.
    #[arg(long, value_name = "ENTRY", value_delimiter = ',', help_heading = heading::SANDBOX)]
    allow: Vec<String>,
    /// Add a git repository to the allowlist. Git in a sandbox reaches it with the secret GIT_TOKEN.
    #[arg(long, value_name = "URL", help_heading = heading::SANDBOX)]
    remote: Vec<String>,
    /// Remove an entry from the allowlist.
    #[arg(long, value_name = "ENTRY", value_delimiter = ',', help_heading = heading::SANDBOX)]
    disallow: Vec<String>,
    /// The image of containers whose launch names none; "" for the repository's devcontainer.json.
    #[arg(long, value_name = "REF", help_heading = heading::SANDBOX)]
    image: Option<String>,
}

impl SandboxArgs {
    fn to_proto(&self) -> Option<SandboxChange> {
        let Self { network, allow, remote, disallow, image } = self.clone();
        let allow = allow.into_iter().chain(remote.iter().map(|url| format!("git:{url}"))).collect();
        Some(SandboxChange { network, allow, disallow, image })
            .filter(|change| *change != SandboxChange::default())
    }
}

/// Lists projects, or changes or removes one.
///
/// # Errors
/// Fails when the project is unknown, or when the cluster refuses the request.
pub(crate) async fn run(app: &App, args: ProjectsArgs) -> Result<ExitCode> {
    let name = match &args.command {
        Some(ProjectsCommand::Set(change)) if let Some(project) = &change.project => {
            return update_project(app, project, change).await;
        }
        Some(ProjectsCommand::Remove { project: Some(project), yes, request_id }) => {
            confirm_or_abort(
                app,
                *yes,
                &format!(
                    "Remove project {project}, its ended runners, its secrets and the memory of its coding agents? [y/N] "
                ),
            )?;
            return remove_project(app, project, *request_id).await;
        }
        // `projects set` or `projects remove` came without a project name. The user might mean a project that is itself named
        // "set" or "remove", so try to show that project.
        Some(ProjectsCommand::Set(_)) => "set",
        Some(ProjectsCommand::Remove { .. }) => "remove",
        None => args.name.as_deref().unwrap_or_default(),
    };
    let mut projects = cluster_reads::fetch_projects(app, name, args.stale).await?;
    if projects.is_empty() && args.command.is_some() {
        // The word was meant as a subcommand after all, and the user left out the project's name.
        return Err(Failure::usage("the project name is missing")
            .advise(format!("stratavore projects {name} PROJECT")));
    }
    if projects.is_empty() && !name.is_empty() {
        return Err(Failure::new(Exit::NotFound, format!("cannot show project {name}"))
            .cause(format!("there is no project \"{name}\""))
            .advise(format!("stratavore new {name}")));
    }
    let has_no_projects = projects.is_empty();
    if let Some(state) = &args.state {
        // `project.runners` counts the project's runners that have not ended.
        projects.retain(|project| (project.runners > 0) == state.eq_ignore_ascii_case("active"));
    }
    view::project::print(app.output(), &projects, args.verbose)?;
    if has_no_projects && app.output() == crate::args::Output::Table {
        view::print_message("no projects yet; next: stratavore new NAME");
    }
    OK
}

async fn update_project(app: &App, project: &str, args: &SetArgs) -> Result<ExitCode> {
    let repository =
        RepositoryChange { url: args.repo.clone(), branch: args.branch.clone(), keep_warm: args.keep_warm };
    let request = UpdateProjectRequest {
        // `send_request` below fills this in.
        request_id: String::new(),
        weight: args.weight,
        tells_overlaps: args.tell_overlaps,
        gathers_evidence: args.evidence,
        reviewer: args.second_opinion.clone(),
        unsandboxed_tasks: args.sandbox_tasks.map(|sandboxed| !sandboxed),
        time_zone: args.time_zone.clone(),
        isolation: isolation::to_proto(args.isolation),
        sandbox: args.sandbox.to_proto(),
        repository: Some(repository).filter(|change| *change != RepositoryChange::default()),
        project: project.into(),
        path: args.path.as_deref().map(|path| new::absolute_project_path(Some(path))).transpose()?,
        sets_command: args.agent.is_some() || !args.command.is_empty(),
        // `--agent` without a command selects that coding agent's usual command.
        command: args
            .agent
            .filter(|_| args.command.is_empty())
            .map_or_else(|| args.command.clone(), AgentChoice::default_command),
        agent: args.agent.map(|agent| agent.kind().name().into()).unwrap_or_default(),
    };
    if request.path.is_none()
        && request.weight.is_none()
        && request.time_zone.is_none()
        && args.isolation.is_none()
        && request.sandbox.is_none()
        && request.repository.is_none()
        && request.tells_overlaps.is_none()
        && request.gathers_evidence.is_none()
        && request.reviewer.is_none()
        && request.unsandboxed_tasks.is_none()
        && !request.sets_command
    {
        return Err(Failure::usage("there is nothing to change")
            .cause("neither a setting, such as --path or --isolation, nor a command is given")
            .advise("stratavore projects set --help"));
    }
    let send_request = async |channel, request_id| {
        client::projects(channel).update_project(UpdateProjectRequest { request_id, ..request.clone() }).await
    };
    let response =
        app.client()?.mutate(&format!("change project {project}"), args.request_id, send_request).await?;
    if request.sandbox.is_some() && response.project.as_ref().is_some_and(|project| project.sandbox.is_none())
    {
        return Err(Failure::new(Exit::Generic, "the settings for sandboxes were not stored")
            .cause("the node runs a release that has no sandboxes")
            .advise("update the nodes"));
    }
    if args.tell_overlaps == Some(true)
        && response.project.as_ref().is_some_and(|project| !project.tells_overlaps)
    {
        return Err(Failure::new(Exit::Generic, "--tell-overlaps was not stored")
            .cause("the node runs a release that does not look for overlaps")
            .advise("update the nodes"));
    }
    response.project.iter().try_for_each(|project| confirm_stored(args, project))?;
    // These settings appear only in the verbose table.
    let verbose = request.sandbox.is_some()
        || args.weight.is_some()
        || args.time_zone.is_some()
        || args.isolation.is_some()
        || args.evidence.is_some();
    view::project::print(app.output(), response.project.as_slice(), verbose)?;
    OK
}

fn confirm_stored(args: &SetArgs, project: &stratavore_proto::v1::Project) -> Result<()> {
    if args.sandbox_tasks == Some(false) && !project.unsandboxed_tasks {
        return Err(Failure::new(Exit::Generic, "--sandbox-tasks was not stored")
            .cause("the node runs a release that does not have this setting")
            .advise("update every node, then run `stratavore cluster finalize`"));
    }
    let wants_review = args.second_opinion.as_ref().is_some_and(|profile| !profile.is_empty());
    if (args.evidence == Some(true) && !project.gathers_evidence)
        || (wants_review && project.reviewer.is_none())
    {
        return Err(Failure::new(Exit::Generic, "the setting was not stored")
            .cause("the node runs a release that has neither evidence nor second opinions")
            .advise("update the nodes"));
    }
    if wants_review {
        view::print_message(
            "tasks in a sandbox or container are reviewed, with the profile's agent, command, model, \
             instructions and time limit; all else is the task's, also the budget",
        );
    }
    Ok(())
}

#[derive(Debug, Serialize)]
struct RemovedProjectJson<'a> {
    name: &'a str,
}

async fn remove_project(app: &App, project: &str, request_id: Option<Uuid>) -> Result<ExitCode> {
    let send_request = async |channel, request_id| {
        client::projects(channel)
            .remove_project(RemoveProjectRequest { request_id, project: project.into() })
            .await
    };
    app.client()?.mutate(&format!("remove project {project}"), request_id, send_request).await?;
    view::print_message(&format!("project {project} is removed"));
    if app.output() == crate::args::Output::Json {
        view::json::print(&view::json::Object::new("RemovedProject", RemovedProjectJson { name: project }))?;
    }
    OK
}
