//! The options of `launch` that turn a runner into a session, and the code that prepares the session. A session is a coding
//! agent's conversation together with its files (its tree), which the cluster stores so that it can continue on any host. An
//! adapter is the code that drives one kind of agent, such as Claude Code; [`Kind::Command`] means a plain command without an
//! agent.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use stratavore_adapter::{Kind, PROGRAMS, recognise};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Record, names, remote};
use stratavore_proto::v1::{self, RunnerSpec, SessionOrigin, SessionSpec};
use uuid::Uuid;

use super::launch::LaunchArgs;
use super::new;
use crate::app::App;
use crate::args::value;
use crate::errors::{Failure, Result};
use crate::session::store::{Store, upload_settings};
use crate::session::tree;
use crate::{read, view};

/// Where a session's files are: in the project's directory itself, in a clone on its own branch, or in an empty directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workspace {
    Path,
    Worktree,
    Scratch,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SessionArgs {
    /// The kind of coding agent; by default it is recognised from the command. `command` runs it as a plain command.
    #[arg(long, value_parser = value::agent())]
    pub(crate) agent: Option<Kind>,
    /// Chat in lines of text instead of the agent's own screen: each typed line is a message.
    #[arg(long)]
    pub(crate) chat: bool,
    /// Work in the directory itself, in a clone on its own branch, or in an empty one; by default `path`, unless a session works
    /// there.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "from")]
    pub(crate) workspace: Option<Workspace>,
    /// Upload this directory, with its uncommitted work; the project is created if it is missing.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
}

/// Adds a session to `spec` if the launch needs one, and uploads the user's agent settings and the `--from` directory. Returns
/// the adapter. The session's `home` is the name under which the settings are stored, and is empty if there are none.
pub(crate) async fn prepare_session(app: &App, launch: &LaunchArgs, spec: &mut RunnerSpec) -> Result<Kind> {
    let (project, count, args) = (launch.project.as_str(), launch.count, &launch.session);
    let from = args.from.as_deref().map(tree::uploadable_directory).transpose()?;
    let has_tree = from.is_some() || matches!(args.workspace, Some(Workspace::Worktree | Workspace::Scratch));
    // Whether the options ask for a session. Even if they do not, a command that is recognised as an agent gets one.
    let is_requested = has_tree || args.chat || args.agent.is_some_and(|kind| kind != Kind::Command);
    if !is_requested
        && (args.agent.is_some() || (!spec.command.is_empty() && recognise(&spec.command) == Kind::Command))
    {
        return Ok(Kind::Command);
    }
    if let Some(from) = from.as_ref().filter(|_| !launch.dry_run) {
        // Create the project if it is missing.
        new::ensure(app, project, from, count, args.agent).await?;
    }
    // A dry run does not create the project, so assume an empty one. Without `--from`, the launch itself reports a missing
    // project.
    let empty_project = || from.as_ref().map(|_| v1::Project::default());
    let Some(defaults) = read::project_for_launch(app, project).await?.or_else(empty_project) else {
        return Ok(Kind::Command);
    };
    let kind = choose_adapter(args, &defaults, spec)?;
    if kind == Kind::Command && !has_tree {
        return Ok(kind);
    }
    let uploaded_settings = match launch.dry_run {
        true => Ok(String::new()),
        false => upload_settings(app, project, kind, from.as_deref().unwrap_or_else(|| Path::new("."))).await,
    };
    let home = match uploaded_settings {
        Err(failure) if !is_requested && matches!(failure.reason(), "not_finalized" | "unknown_method") => {
            view::print_message(
                "this cluster's version has no sessions, so it runs as a plain command; next: stratavore cluster finalize",
            );
            return Ok(Kind::Command);
        }
        Err(failure) if failure.reason() == "store_full" => {
            view::print_message("the store is full, so your settings are not sent; next: stratavore doctor");
            String::new()
        }
        home => home?,
    };
    let origin = match from.filter(|_| !launch.dry_run) {
        Some(from) => Some(Box::pin(upload_initial_tree(app, project, from)).await?),
        None => None,
    };
    let workspace = match args.workspace {
        None => v1::Workspace::Unspecified,
        Some(Workspace::Path) => v1::Workspace::Path,
        Some(Workspace::Worktree) => v1::Workspace::Worktree,
        Some(Workspace::Scratch) => v1::Workspace::Scratch,
    };
    let (agent, program) = (kind.name().into(), program(spec));
    spec.session = Some(SessionSpec {
        agent,
        chat: args.chat,
        workspace: workspace.into(),
        program,
        home,
        origin,
        ..Default::default()
    });
    Ok(kind)
}

/// Chooses the adapter: the one given with `--agent`, else the project's, else the one that recognises the command. If no command
/// was typed, it also fills in the agent's command.
fn choose_adapter(args: &SessionArgs, project: &v1::Project, spec: &mut RunnerSpec) -> Result<Kind> {
    let project_agent = Kind::parse(&project.agent);
    let project_kind = project_agent.unwrap_or_else(|| recognise(&project.command));
    let kind = match (args.agent, spec.command.is_empty()) {
        (Some(kind), _) => kind,
        (None, true) => project_kind,
        (None, false) => {
            project_agent.filter(|kind| *kind == Kind::Command).unwrap_or_else(|| recognise(&spec.command))
        }
    };
    if kind == Kind::Command {
        let failure = Failure::usage("--chat needs an agent")
            .cause("a plain command has no messages")
            .next("add --agent claude");
        return if args.chat { Err(failure) } else { Ok(kind) };
    }
    if spec.command.is_empty() {
        spec.command = if kind == project_kind && !project.command.is_empty() {
            project.command.clone()
        } else {
            kind.default_command()
        };
    }
    Ok(kind)
}

/// Returns the agent program that a host must have installed. The result is empty if the program is not one that hosts look
/// for, or if the launch sets its own PATH.
pub(crate) fn program(spec: &RunnerSpec) -> String {
    let is_known = |program: &&String| {
        PROGRAMS.contains(&program.as_str()) && !spec.env.iter().any(|var| var.name == "PATH")
    };
    spec.command.first().filter(is_known).cloned().unwrap_or_default()
}

/// Uploads the `--from` directory once. Returns the origin from which all sessions of this launch copy their files.
async fn upload_initial_tree(app: &App, project: &str, from: PathBuf) -> Result<SessionOrigin> {
    // A scope is a namespace in the store. The upload gets its own, with a journal of one checkpoint, as if it were a session.
    let scope = format!("{}{}", names::SEED, Uuid::now_v7());
    let turn = 0;
    let checkpoint = tree::send(app, Trees { scope: &scope, project }, from, turn).await?;
    let mut journal = Vec::new();
    [Record::Begin(Box::default()), Record::Checkpoint(Box::new(checkpoint))]
        .iter()
        .for_each(|record| record.write(&mut journal));
    remote::put(&Store::new(app, "send the files"), &names::journal(&scope, 0), &journal).await?;
    Ok(SessionOrigin { scope, epoch: 0, offset: journal.len() as u64, turn: None })
}
