//! `resume` and `fork`: launches of a session that exists.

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

#[derive(Debug, Clone, Default, Args)]
pub(crate) struct GoOnArgs {
    /// Resume on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    host: Option<String>,
    /// A name for it.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Tell the agent this first; a task ends when that is done.
    #[arg(short = 'm', long, value_name = "TEXT")]
    message: Option<String>,
    /// Lines of text instead of the agent's own screen; a task without --message goes on like this.
    #[arg(long)]
    chat: bool,
    /// Set one more environment variable.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::env_var)]
    env: Vec<(String, String)>,
    /// `user`: under an account of your own on the host. By default as before, or what the project requires.
    #[arg(long, value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    /// Do not attach.
    #[arg(short = 'd', long)]
    detach: bool,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
    /// Another command line of the same agent; by default the last one.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ResumeArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    #[command(flatten)]
    how: GoOnArgs,
}

#[derive(Debug, Clone, Args)]
pub(crate) struct ForkArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// With the conversation and the files at the end of this turn; 0 is the beginning.
    #[arg(long, value_name = "TURN")]
    at: Option<u32>,
    #[command(flatten)]
    how: GoOnArgs,
}

pub(crate) async fn run(app: &App, args: ResumeArgs) -> Result<ExitCode> {
    resume(app, &args.session, &args.how).await
}

/// Whoever comes second is attached to the one that lives, or told.
pub(crate) async fn resume(app: &App, name: &str, how: &GoOnArgs) -> Result<ExitCode> {
    let session = session::adopted(app, name).await?;
    let wanted = SessionSpec { origin: None, ..session::spec(&session) };
    match Box::pin(start(app, &session, wanted, how)).await {
        Err(failure)
            if failure.reason() == "session_owned" && attaches(app, how) && how.message.is_none() =>
        {
            let live = session::get(app, &session.id).await?;
            view::tell(&format!("{} is live already", live.name));
            Box::pin(attach::to(app, &live.name)).await
        }
        other => other,
    }
}

pub(crate) async fn fork(app: &App, args: ForkArgs) -> Result<ExitCode> {
    let session = session::get(app, &args.session).await?;
    let content = content::read_fresh(app, &session, false).await?;
    if args.at.is_some() || content.end.offset == 0 {
        content.mark(&session, args.at)?;
    }
    fork_at(app, &session, content.end, args.at, &args.how).await
}

/// A new session that begins as the conversation up to `end`.
pub(crate) async fn fork_at(
    app: &App,
    parent: &Session,
    end: Point,
    turn: Option<u32>,
    how: &GoOnArgs,
) -> Result<ExitCode> {
    let origin = Some(SessionOrigin { scope: parent.id.clone(), epoch: end.epoch, offset: end.offset, turn });
    let wanted = SessionSpec {
        id: String::new(),
        origin,
        workspace: Workspace::Worktree.into(),
        ..session::spec(parent)
    };
    Box::pin(start(app, parent, wanted, how)).await
}

fn attaches(app: &App, how: &GoOnArgs) -> bool {
    !how.detach && launch::is_watched(app)
}

/// Lets a resting session go on as a chat without a terminal, and prints nothing.
pub(super) async fn as_chat(app: &App, name: &str, message: Option<&str>, no_queue: bool) -> Result<()> {
    let session = session::adopted(app, name).await?;
    let how = GoOnArgs { message: message.map(String::from), chat: true, detach: true, ..Default::default() };
    let wanted = SessionSpec { origin: None, ..session::spec(&session) };
    let mut request =
        LaunchRunnersRequest { no_queue, ..Box::pin(request(app, &session, wanted, &how)).await? };
    request.spec.iter_mut().for_each(|spec| (spec.tty, spec.no_stdin) = (false, false));
    launch::send(app, &format!("resume {}", session.name), None, &request).await.map(drop)
}

async fn start(app: &App, session: &Session, wanted: SessionSpec, how: &GoOnArgs) -> Result<ExitCode> {
    let doing = format!("{} {}", if wanted.id.is_empty() { "fork" } else { "resume" }, session.name);
    let request = Box::pin(request(app, session, wanted, how)).await?;
    launch::finish(app, launch::send(app, &doing, how.request_id, &request).await?, attaches(app, how)).await
}

async fn request(
    app: &App,
    session: &Session,
    mut wanted: SessionSpec,
    how: &GoOnArgs,
) -> Result<LaunchRunnersRequest> {
    let (mut spec, kind, is_fork) =
        (session.spec.clone().unwrap_or_default(), session::kind(session), wanted.id.is_empty());
    if kind == Kind::Command && (how.chat || how.message.is_some()) {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .next("stratavore send types into it"));
    }
    // The session may be newer than the backup that the cluster came from, and so may its project.
    new::ensure(app, &session.project, Path::new(&spec.workdir), 1, None).await?;
    spec.env.retain(|var| how.env.iter().all(|(name, _)| *name != var.name));
    spec.env
        .extend(how.env.iter().cloned().map(|(name, value)| stratavore_proto::v1::EnvVar { name, value }));
    if !how.command.is_empty() {
        spec.command.clone_from(&how.command);
        wanted.chat = false;
    }
    let is_task = kind != Kind::Command && kind.mode(&spec.command, false, spec.tty) == Mode::Task;
    let has_begun = !session::summary(session).own_id.is_empty();
    wanted.chat = how.chat || if is_task { how.message.is_none() && has_begun } else { wanted.chat };
    (wanted.message, wanted.program) =
        (how.message.clone().unwrap_or_default(), session_args::program(&spec));
    if wanted.home.is_empty() {
        wanted.home = upload_settings(app, &session.project, kind, Path::new(".")).await.unwrap_or_default();
    }
    if is_fork || how.host.is_some() {
        spec.host = how.host.clone().unwrap_or_default();
    }
    if let Some(window) = raw::window_size().filter(|_| attaches(app, how)) {
        (spec.rows, spec.cols) = (window.rows, window.cols);
    }
    // The user who resumes it need not be an operator.
    spec.priority = spec.priority.min(0);
    spec.god = launch::god(app)?;
    if how.isolation.is_some() {
        spec.isolation = isolation::number(how.isolation);
    }
    spec.session = Some(wanted);
    let (project, name) = (session.project.clone(), how.name.clone().unwrap_or_default());
    Ok(LaunchRunnersRequest { project, name, spec: Some(spec), ..Default::default() })
}
