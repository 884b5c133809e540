//! The options of `launch` that make the launched command a session, and the code that prepares the session.
//!
//! A [`Kind`] selects the adapter. [`Kind::Command`] means a plain command without a coding agent.

use std::path::{Path, PathBuf};

use clap::{Args, ValueEnum};
use stratavore_adapter::{KNOWN_PROGRAMS, Kind, Project, recognise_kind};
use stratavore_journal::trees::Trees;
use stratavore_journal::{Record, names, remote};
use stratavore_proto::v1::{self, RunnerSpec, SessionOrigin, SessionSpec};
use stratavore_settings::project::ProjectFile;
use uuid::Uuid;

use super::launch::LaunchArgs;
use super::new;
use crate::app::App;
use crate::args::value;
use crate::command_line::help::heading;
use crate::errors::{Failure, Result};
use crate::session::store::{Store, has_settings, preview_settings, upload_settings};
use crate::session::tree;
use crate::{cluster_reads, view};

/// Where a session's files are: in the project's directory itself, in a clone on its own branch, or in an empty directory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum Workspace {
    Path,
    Worktree,
    Scratch,
}

impl Workspace {
    const fn to_proto(self) -> v1::Workspace {
        match self {
            Self::Path => v1::Workspace::Path,
            Self::Worktree => v1::Workspace::Worktree,
            Self::Scratch => v1::Workspace::Scratch,
        }
    }
}

#[derive(Debug, Clone, Args)]
pub(crate) struct SessionArgs {
    /// The kind of coding agent; by default it is recognised from the command. `--agent command` runs the command as it is,
    /// without treating it as a coding agent.
    #[arg(long, value_parser = value::coding_agent_parser(), help_heading = heading::SESSION)]
    pub(crate) agent: Option<Kind>,
    /// Chat in lines of text instead of the coding agent's own screen: each typed line is a message.
    #[arg(long)]
    pub(crate) chat: bool,
    /// Work in the project's directory (`path`), in a clone on its own branch (`worktree`), or in an empty directory (`scratch`);
    /// by default `path`, or `worktree` if sessions would share the directory or run with `--isolation user`.
    #[arg(long, value_enum, ignore_case = true, conflicts_with = "from", help_heading = heading::SESSION)]
    pub(crate) workspace: Option<Workspace>,
    /// Upload this directory, with its uncommitted work; the project is created if it is missing.
    #[arg(long, value_name = "DIR")]
    pub(crate) from: Option<PathBuf>,
    /// With --from: upload the whole repository that contains the directory, and work in that directory.
    #[arg(long, requires = "from", help_heading = heading::SESSION)]
    pub(crate) whole_repository: bool,
}

/// Adds a session to `spec`, the description of the command to run, if the launch needs a session. Also uploads the user's
/// settings for the coding agent, and the `--from` directory. Returns the kind of coding agent.
pub(crate) async fn prepare_session(app: &App, launch: &LaunchArgs, spec: &mut RunnerSpec) -> Result<Kind> {
    let (project, count, args) = (launch.project.as_str(), launch.count, &launch.session);
    let from = args.from.as_deref().map(tree::check_uploadable_directory).transpose()?;
    let needs_own_tree =
        from.is_some() || matches!(args.workspace, Some(Workspace::Worktree | Workspace::Scratch));
    let is_session_requested =
        needs_own_tree || args.chat || args.agent.is_some_and(|kind| kind != Kind::Command);
    // Even if no option asks for a session, a command gets one if it is recognised as a coding agent. `--agent command` turns
    // this off. Below, `args.agent.is_some()` can only mean `--agent command`, since any other `--agent` requests a session.
    if !is_session_requested
        && (args.agent.is_some()
            || (!spec.command.is_empty() && recognise_kind(&spec.command) == Kind::Command))
    {
        return Ok(Kind::Command);
    }
    if let Some(from) = from.as_ref().filter(|_| !launch.dry_run) {
        new::create_project_if_missing(app, project, from, count, args.agent).await?;
    }
    // The project might not exist. With `--from`, that happens only in a dry run, which has not created the project, so assume
    // default settings. Without `--from`, return early, and let the launch request report the missing project.
    let default_project = || from.as_ref().map(|_| v1::Project::default());
    let Some(project_settings) =
        cluster_reads::fetch_project_for_launch(app, project).await?.or_else(default_project)
    else {
        return Ok(Kind::Command);
    };
    let implied = implied_agent(launch, spec, &project_settings);
    let kind = choose_adapter(
        &SessionArgs { agent: args.agent.or(implied), ..args.clone() },
        &project_settings,
        spec,
    )?;
    if kind == Kind::Command && !needs_own_tree {
        return Ok(kind);
    }
    let local = match from {
        Some(dir) => Some(project_to_upload(dir, args.whole_repository)?),
        None => local_project(&project_settings.path),
    };
    let uploaded_settings = match launch.dry_run {
        true => preview_settings(kind, local.as_ref()).map(|()| String::new()),
        false => upload_settings(app, project, kind, local.as_ref()).await,
    };
    // The name under which the store keeps the user's settings, or an empty string if there are none.
    let mut settings_name = match uploaded_settings {
        // These two errors mean that the cluster does not support sessions: either its nodes are too old, or they have been
        // upgraded but `cluster finalize` has not yet enabled the new features.
        Err(failure)
            if !is_session_requested && matches!(failure.reason(), "not_finalized" | "unknown_method") =>
        {
            view::print_message(
                "this cluster's version has no sessions, so the coding agent runs as a plain command; next: stratavore cluster finalize",
            );
            return Ok(Kind::Command);
        }
        Err(failure) if failure.reason() == "store_full" => {
            view::print_message("the store is full, so your settings are not sent; next: stratavore doctor");
            String::new()
        }
        result => result?,
    };
    let origin = match local.filter(|local| local.uploaded.is_some() && !launch.dry_run) {
        Some(local) => {
            let origin = Box::pin(upload_initial_tree(app, project, &local)).await?;
            // No session names the settings yet, so `cluster prune` may have freed them during a long upload.
            if !settings_name.is_empty() && !has_settings(app, project, &settings_name).await {
                settings_name = upload_settings(app, project, kind, Some(&local)).await?;
            }
            Some(origin)
        }
        None => None,
    };
    let workspace = args.workspace.map_or(v1::Workspace::Unspecified, Workspace::to_proto);
    let (agent, program) = (kind.name().into(), required_program(spec));
    spec.session = Some(SessionSpec {
        agent,
        chat: args.chat,
        workspace: workspace.into(),
        program,
        // Despite its name, `home` is not a directory: it refers to the settings in the store.
        home: settings_name,
        origin,
        ..Default::default()
    });
    Ok(kind)
}

/// Where nothing else says what to run, the options of a coding agent mean Claude Code, and so does a `claude:` section on this machine.
fn implied_agent(launch: &LaunchArgs, spec: &RunnerSpec, project: &v1::Project) -> Option<Kind> {
    let names_nothing = spec.command.is_empty() && project.command.is_empty() && project.agent.is_empty();
    let has_claude_section = || {
        let file =
            ProjectFile::read(launch.session.from.as_deref().unwrap_or_else(|| Path::new(&project.path)));
        file.is_ok_and(|file| !file.model.is_empty() || file.max_tokens > 0)
    };
    (names_nothing && (launch.tuning.needs_coding_agent() || has_claude_section())).then_some(Kind::Claude)
}

/// The project's directory, if this machine has it too. A colleague's does not count, since the local settings in it are theirs.
pub(super) fn local_project(path: &str) -> Option<Project> {
    use std::os::unix::fs::MetadataExt;
    let is_own =
        |dir: &PathBuf| dir.metadata().is_ok_and(|found| found.uid() == rustix::process::getuid().as_raw());
    Some(Project { dir: Path::new(path).canonicalize().ok().filter(is_own)?, uploaded: None })
}

/// What `--from dir` uploads.
fn project_to_upload(dir: PathBuf, is_whole_repository: bool) -> Result<Project> {
    let project = Project { uploaded: Some(dir.clone()), dir };
    if is_whole_repository {
        return Ok(Project { uploaded: Some(tree::check_uploadable_directory(project.root())?), ..project });
    }
    if project.root() != project.dir && tree::check_uploadable_directory(project.root()).is_ok() {
        view::print_message(
            "only this directory is sent, without git; --whole-repository sends the repository and works here",
        );
    }
    Ok(project)
}

/// Chooses the adapter. If the user typed no command, this also puts the coding agent's command into `spec`.
///
/// `--agent` takes precedence. Without it, a typed command determines the adapter, unless the project is configured to run plain
/// commands. If there is no typed command either, the project's `agent` setting decides, or else the project's default command.
fn choose_adapter(args: &SessionArgs, project: &v1::Project, spec: &mut RunnerSpec) -> Result<Kind> {
    let project_agent = Kind::parse(&project.agent);
    let project_kind = project_agent.unwrap_or_else(|| recognise_kind(&project.command));
    let kind = match (args.agent, spec.command.is_empty()) {
        (Some(kind), _) => kind,
        (None, true) => project_kind,
        (None, false) => project_agent
            .filter(|kind| *kind == Kind::Command)
            .unwrap_or_else(|| recognise_kind(&spec.command)),
    };
    if kind == Kind::Command {
        let failure = Failure::usage("--chat needs an agent")
            .cause("a plain command has no messages")
            .advise("add --agent claude");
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

/// Returns the name of the executable that a host must have installed to run the session. Each host tells the cluster which of
/// the [`KNOWN_PROGRAMS`] are on its PATH. The cluster cannot check any other executable, or a launch that sets its own PATH, so
/// the result is then empty, which means no requirement.
pub(crate) fn required_program(spec: &RunnerSpec) -> String {
    let is_known = |program: &&String| {
        KNOWN_PROGRAMS.contains(&program.as_str()) && !spec.env.iter().any(|var| var.name == "PATH")
    };
    spec.command.first().filter(is_known).cloned().unwrap_or_default()
}

/// Uploads the `--from` directory once. Returns its location in the store, from which all sessions of this launch copy their
/// files.
async fn upload_initial_tree(app: &App, project: &str, local: &Project) -> Result<SessionOrigin> {
    let from = local.uploaded.clone().unwrap_or_default();
    let start_in =
        local.dir.strip_prefix(&from).unwrap_or_else(|_| Path::new("")).to_string_lossy().into_owned();
    // The upload is stored like a session: it gets its own scope (a namespace in the store) with a journal. The journal holds
    // one checkpoint.
    let scope = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
    // A checkpoint records how many turns came before it.
    let completed_turns = 0;
    let mut checkpoint =
        tree::upload_first_checkpoint(app, Trees { scope: &scope, project }, from, completed_turns).await?;
    checkpoint.checkpoint.line.start_in = start_in;
    let mut journal = Vec::new();
    [Record::Begin(Box::default()), Record::Checkpoint(Box::new(checkpoint))]
        .iter()
        .for_each(|record| record.write(&mut journal));
    // A session has one journal for each of its starts, numbered by `epoch`. An upload has only this journal.
    let epoch = 0;
    remote::put(&Store::new(app, "send the files"), &names::journal(&scope, epoch), &journal).await?;
    // The sessions copy the whole journal: `offset` is its end. `turn: Some(n)` would stop the copy after turn `n`.
    Ok(SessionOrigin { scope, epoch, offset: journal.len() as u64, turn: None })
}
