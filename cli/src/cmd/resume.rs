//! The `resume` and `fork` commands. A session is a coding agent's conversation together with its files, and it outlives its
//! runners. `resume` launches a new runner for a session that has none. `fork` launches a new session from a copy of an existing
//! one.
//!
//! A session runs in one of three modes: with the agent's own terminal screen, as a chat of text lines, or as a task that exits
//! when its work is done.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use stratavore_adapter::{Kind, Mode};
use stratavore_journal::Point;
use stratavore_proto::v1::{LaunchRunnersRequest, Session, SessionOrigin, SessionSpec, Workspace};
use uuid::Uuid;

use super::{attach, launch, new, session_args};
use crate::app::App;
use crate::args::isolation::{self, Isolation};
use crate::args::value;
use crate::complete;
use crate::errors::{Failure, Result};
use crate::session::store::upload_settings;
use crate::session::{self, content};
use crate::term::raw;
use crate::view;

// The options that `resume`, `fork` and `salvage restore` share.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ResumeOptions {
    /// Resume on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    host: Option<String>,
    /// Name of the new runner.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Send the agent this message first; a task exits when it has dealt with it.
    #[arg(short = 'm', long, value_name = "TEXT")]
    message: Option<String>,
    /// Chat in lines of text instead of the agent's own screen; the default for a task without --message.
    #[arg(long)]
    chat: bool,
    /// Set one more environment variable.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::env_var)]
    env: Vec<(String, String)>,
    /// `user`: run under your own account on the host. The default is the session's previous setting, or the project's.
    #[arg(long, value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    /// Do not attach.
    #[arg(short = 'd', long)]
    detach: bool,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
    /// A new command line for the same agent; by default the session's previous one.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ResumeArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    #[command(flatten)]
    options: ResumeOptions,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ForkArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Copy the conversation and the files as of the end of this turn; 0 is the beginning.
    #[arg(long, value_name = "TURN")]
    at: Option<u32>,
    #[command(flatten)]
    options: ResumeOptions,
}

pub(crate) async fn run(app: &App, args: ResumeArgs) -> Result<ExitCode> {
    resume(app, &args.session, &args.options).await
}

/// Resumes a session. If it is already running, an interactive user is attached to it; other callers get the cluster's error.
pub(crate) async fn resume(app: &App, name: &str, options: &ResumeOptions) -> Result<ExitCode> {
    // To adopt a session is to register one that exists only as stored files, for example after an import.
    let session = session::get_or_adopt(app, name).await?;
    let session_spec = SessionSpec { origin: None, ..session::spec(&session) };
    match Box::pin(start(app, &session, session_spec, options)).await {
        // `session_owned` means that the session already has a runner.
        Err(failure)
            if failure.reason() == "session_owned" && attaches(app, options) && options.message.is_none() =>
        {
            let live = session::get(app, &session.id).await?;
            view::print_message(&format!("{} is live already", live.name));
            Box::pin(attach::to(app, &live.name)).await
        }
        other => other,
    }
}

pub(crate) async fn fork(app: &App, args: ForkArgs) -> Result<ExitCode> {
    let session = session::get(app, &args.session).await?;
    let with_files = false;
    let content = content::read_fresh(app, &session, with_files).await?;
    if args.at.is_some() || content.end.offset == 0 {
        // This call only checks that there is a checkpoint to start from.
        content.checkpoint_of_turn(&session, args.at)?;
    }
    fork_at(app, &session, content.end, args.at, &args.options).await
}

/// Launches a new session that starts with a copy of `parent` up to the position `end` in its stored records. With `turn`,
/// the copy ends with that turn.
pub(crate) async fn fork_at(
    app: &App,
    parent: &Session,
    end: Point,
    turn: Option<u32>,
    options: &ResumeOptions,
) -> Result<ExitCode> {
    let origin = Some(SessionOrigin { scope: parent.id.clone(), epoch: end.epoch, offset: end.offset, turn });
    let session_spec = SessionSpec {
        id: String::new(),
        origin,
        workspace: Workspace::Worktree.into(),
        ..session::spec(parent)
    };
    Box::pin(start(app, parent, session_spec, options)).await
}

fn attaches(app: &App, options: &ResumeOptions) -> bool {
    !options.detach && launch::is_interactive_output(app)
}

/// Resumes a session as a chat without a terminal, and does not print the new runner.
pub(super) async fn as_chat(app: &App, name: &str, message: Option<&str>, no_queue: bool) -> Result<()> {
    let session = session::get_or_adopt(app, name).await?;
    let options =
        ResumeOptions { message: message.map(String::from), chat: true, detach: true, ..Default::default() };
    let session_spec = SessionSpec { origin: None, ..session::spec(&session) };
    let mut request =
        LaunchRunnersRequest { no_queue, ..Box::pin(request(app, &session, session_spec, &options)).await? };
    request.spec.iter_mut().for_each(|spec| (spec.tty, spec.no_stdin) = (false, false));
    launch::send(app, &format!("resume {}", session.name), None, &request).await.map(drop)
}

/// Launches a runner for `session_spec`, then attaches to it or prints it. An empty session id in the spec means a fork.
async fn start(
    app: &App,
    session: &Session,
    session_spec: SessionSpec,
    options: &ResumeOptions,
) -> Result<ExitCode> {
    let operation =
        format!("{} {}", if session_spec.id.is_empty() { "fork" } else { "resume" }, session.name);
    let request = Box::pin(request(app, session, session_spec, options)).await?;
    launch::finish(
        app,
        launch::send(app, &operation, options.request_id, &request).await?,
        attaches(app, options),
    )
    .await
}

/// Builds the launch request from the spec with which `session` last ran, changed as `options` say.
async fn request(
    app: &App,
    session: &Session,
    mut session_spec: SessionSpec,
    options: &ResumeOptions,
) -> Result<LaunchRunnersRequest> {
    let (mut spec, kind, is_fork) =
        (session.spec.clone().unwrap_or_default(), session::kind(session), session_spec.id.is_empty());
    if kind == Kind::Command && (options.chat || options.message.is_some()) {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .next("stratavore send types into it"));
    }
    // The project may be missing if the cluster was restored from a backup that is older than the session.
    let (quota_min, agent) = (1, None);
    new::ensure(app, &session.project, Path::new(&spec.workdir), quota_min, agent).await?;
    spec.env.retain(|var| options.env.iter().all(|(name, _)| *name != var.name));
    spec.env.extend(
        options.env.iter().cloned().map(|(name, value)| stratavore_proto::v1::EnvVar { name, value }),
    );
    if !options.command.is_empty() {
        spec.command.clone_from(&options.command);
        session_spec.chat = false;
    }
    let wants_chat = false;
    let is_task = kind != Kind::Command && kind.mode(&spec.command, wants_chat, spec.tty) == Mode::Task;
    // `own_id` is the agent program's own id for the conversation.
    let has_begun = !session::summary(session).own_id.is_empty();
    session_spec.chat =
        options.chat || if is_task { options.message.is_none() && has_begun } else { session_spec.chat };
    (session_spec.message, session_spec.program) =
        (options.message.clone().unwrap_or_default(), session_args::program(&spec));
    // `home` names the stored copy of the user's personal settings for the agent program.
    if session_spec.home.is_empty() {
        session_spec.home =
            upload_settings(app, &session.project, kind, Path::new(".")).await.unwrap_or_default();
    }
    if is_fork || options.host.is_some() {
        spec.host = options.host.clone().unwrap_or_default();
    }
    if let Some(window) = raw::window_size().filter(|_| attaches(app, options)) {
        (spec.rows, spec.cols) = (window.rows, window.cols);
    }
    // A priority above 0 needs the operator role, which the user who resumes the session may not have.
    spec.priority = spec.priority.min(0);
    // `--god` lets an operator exceed quotas and budgets. It is not inherited from the session's previous run.
    spec.god = launch::god_reason(app)?;
    if options.isolation.is_some() {
        spec.isolation = isolation::to_proto(options.isolation);
    }
    spec.session = Some(session_spec);
    let (project, name) = (session.project.clone(), options.name.clone().unwrap_or_default());
    Ok(LaunchRunnersRequest { project, name, spec: Some(spec), ..Default::default() })
}
