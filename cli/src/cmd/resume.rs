//! The `resume` and `fork` commands. `resume` launches a new runner for a session that has none. `fork` launches a new session
//! from a copy of an existing session.

use std::path::Path;
use std::process::ExitCode;

use clap::Args;
use stratavore_adapter::{Kind, Mode};
use stratavore_journal::Point;
use stratavore_proto::v1::{
    ChangeAction, LaunchRunnersRequest, ResumeChoices, RunnerSpec, Session, SessionOrigin, SessionSpec,
    Workspace,
};
use uuid::Uuid;

use super::shared::chat::Sender;
use super::{attach, launch, new};
use crate::app::App;
use crate::args::isolation::IsolationArgs;
use crate::args::value;
use crate::complete;
use crate::errors::{Failure, Result};
use crate::session::store::{has_settings, upload_settings};
use crate::session::{self, content};
use crate::term::raw;
use crate::view;

// The options that `resume`, `fork` and `salvage restore` share.
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ResumeOptions {
    /// Run the session on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    host: Option<String>,
    /// Name of the new runner.
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Send this message to the coding agent first. A session that runs as a task exits once the message has been handled.
    #[arg(short = 'm', long, value_name = "TEXT")]
    message: Option<String>,
    /// Chat in lines of text instead of showing the coding agent's own screen. This is the default for a session that ran as a
    /// task, unless --task or --message is given.
    #[arg(long)]
    chat: bool,
    /// Continue as a task: the coding agent is told why the task failed, and the checks run when it is done.
    #[arg(long, conflicts_with = "chat")]
    task: bool,
    /// Set an environment variable, in addition to those that the session already has.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::parse_env_var)]
    env: Vec<(String, String)>,
    #[command(flatten)]
    isolation: IsolationArgs,
    /// Do not attach to the session's terminal.
    #[arg(short = 'd', long)]
    detach: bool,
    /// Idempotency key.
    #[arg(long, value_name = "UUID")]
    request_id: Option<Uuid>,
    /// A new command line for the same coding agent. The default is the session's previous command line.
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
    /// Copy the conversation and the files as they were at the end of this turn. Turn 0 is the start of the session.
    #[arg(long, value_name = "TURN")]
    at: Option<u32>,
    #[command(flatten)]
    options: ResumeOptions,
}

pub(crate) async fn run(app: &App, args: ResumeArgs) -> Result<ExitCode> {
    resume(app, &args.session, &args.options).await
}

/// Resumes a session. A session that is already running is an error, with one exception: if [`should_attach`] is true and there
/// is no message to send, this attaches to the session.
pub(crate) async fn resume(app: &App, name: &str, options: &ResumeOptions) -> Result<ExitCode> {
    // After an import, for example, a session exists only as stored files, and the replicated state has no record of it.
    // Adopting the session creates that record.
    let session = session::get_or_adopt(app, name).await?;
    // `origin` is the source from which a new session is copied, so a resumed session must have none.
    let session_spec = SessionSpec { origin: None, ..session::session_launch_settings(&session) };
    match Box::pin(launch_runner(app, &session, session_spec, options)).await {
        // `session_owned` means that the session already has a runner.
        Err(failure)
            if failure.reason() == "session_owned"
                && should_attach(app, options)
                && options.message.is_none() =>
        {
            let running_session = session::get(app, &session.id).await?;
            view::print_message(&format!("{} is already running", running_session.name));
            Box::pin(attach::attach_to_runner(app, &running_session.name)).await
        }
        other => other,
    }
}

pub(crate) async fn fork(app: &App, args: ForkArgs) -> Result<ExitCode> {
    let session = session::get(app, &args.session).await?;
    // Try to take a new checkpoint, and then read the session's *records*: the stored log of its messages and checkpoints.
    // `content.end` is the position at which the records end, so its offset is 0 if there are none.
    let with_transcript_files = false;
    let content = content::checkpoint_and_read(app, &session, with_transcript_files).await?;
    if args.at.is_some() || content.end.offset == 0 {
        // Fail early if there is no checkpoint for the requested turn, or if the session has stored nothing yet.
        content.checkpoint_of_turn(&session, args.at)?;
    }
    fork_at(app, &session, content.end, args.at, &args.options).await
}

/// Launches a new session that starts as a copy of `parent`. The copy includes the parent's stored records up to the position
/// `end`. If `turn` is given, the copy ends with that turn instead.
pub(crate) async fn fork_at(
    app: &App,
    parent: &Session,
    end: Point,
    turn: Option<u32>,
    options: &ResumeOptions,
) -> Result<ExitCode> {
    // `scope` names the session to copy. `epoch` identifies one run of that session, and `offset` a position in the records of
    // that run.
    let origin = Some(SessionOrigin { scope: parent.id.clone(), epoch: end.epoch, offset: end.offset, turn });
    let session_spec = SessionSpec {
        id: String::new(),
        origin,
        workspace: Workspace::Worktree.into(),
        ..session::session_launch_settings(parent)
    };
    Box::pin(launch_runner(app, parent, session_spec, options)).await
}

fn should_attach(app: &App, options: &ResumeOptions) -> bool {
    !options.detach && launch::is_interactive_output(app)
}

/// Resumes a session without a terminal, and does not print the new runner.
pub(super) async fn resume_for(app: &App, name: &str, message: Option<&str>, sender: Sender) -> Result<()> {
    let session = session::get_or_adopt(app, name).await?;
    let task = sender == Sender::Model && session.result.is_some();
    let no_queue = sender == Sender::Model;
    let options = ResumeOptions {
        message: message.map(String::from),
        chat: !task,
        task,
        detach: true,
        ..Default::default()
    };
    let session_spec = SessionSpec { origin: None, ..session::session_launch_settings(&session) };
    let mut request = LaunchRunnersRequest {
        no_queue,
        ..Box::pin(build_request(app, &session, session_spec, &options)).await?
    };
    request.spec.iter_mut().for_each(|spec| (spec.tty, spec.no_stdin) = (false, false));
    launch::send(app, &format!("resume {}", session.name), None, &request).await.map(drop)
}

/// Resumes a session as a task, and prints nothing. Without a message it takes those that wait.
pub(super) async fn resume_as_task(
    app: &App,
    session: &Session,
    message: Option<&str>,
    resume: Option<ResumeChoices>,
) -> Result<()> {
    let options =
        ResumeOptions { message: message.map(String::from), task: true, detach: true, ..Default::default() };
    let session_spec = SessionSpec { origin: None, ..session::session_launch_settings(session) };
    let mut request = LaunchRunnersRequest {
        resume,
        ..Box::pin(build_request(app, session, session_spec, &options)).await?
    };
    // A conversation that has not begun is fresh anyway.
    request
        .resume
        .iter_mut()
        .for_each(|choices| choices.fresh &= !session::latest_report(session).own_id.is_empty());
    launch::send(app, &format!("resume {}", session.name), None, &request).await.map(drop)
}

/// Starts a run that checks or updates a session's files, and prints nothing.
pub(super) async fn resume_with_action(app: &App, session: &Session, action: ChangeAction) -> Result<()> {
    let options = ResumeOptions { detach: true, ..Default::default() };
    let mut session_spec = SessionSpec { origin: None, ..session::session_launch_settings(session) };
    if session::coding_agent_kind(session) != Kind::Command {
        session_spec.mode = Mode::Task.name().into();
    }
    let request = LaunchRunnersRequest {
        action: Some(action.into()),
        ..Box::pin(build_request(app, session, session_spec, &options)).await?
    };
    launch::send(app, &format!("resume {}", session.name), None, &request).await.map(drop)
}

/// Launches a runner for `session_spec`, then attaches to the runner or prints it. An empty id in `session_spec` means a fork.
async fn launch_runner(
    app: &App,
    session: &Session,
    session_spec: SessionSpec,
    options: &ResumeOptions,
) -> Result<ExitCode> {
    let operation =
        format!("{} {}", if session_spec.id.is_empty() { "fork" } else { "resume" }, session.name);
    let request = Box::pin(build_request(app, session, session_spec, options)).await?;
    let launched = launch::send(app, &operation, options.request_id, &request).await?;
    let is_chat =
        request.spec.and_then(|spec| spec.session).is_some_and(|own| own.chat && own.message.is_empty());
    if is_chat && session.result.is_some() && !options.chat {
        view::print_message(
            "this task goes on as a chat; Ctrl-D ends that, runs the checks and decides the result again. With --task it would go on by itself",
        );
    }
    launch::print_or_attach(app, launched, should_attach(app, options)).await
}

/// Says whether the new run is a task or a chat, and what it begins with.
fn with_mode(
    session: &Session,
    spec: &RunnerSpec,
    mut own: SessionSpec,
    options: &ResumeOptions,
) -> SessionSpec {
    if options.task {
        own.mode = Mode::Task.name().into();
    }
    let mut continued = RunnerSpec { session: Some(own), ..spec.clone() };
    stratavore_launch::continue_from(&mut continued, &session.spec.clone().unwrap_or_default());
    let is_task = stratavore_launch::mode_of(&continued) == Mode::Task;
    let mut own = continued.session.unwrap_or_default();
    // The coding agent has no id for the conversation until that has begun.
    let has_begun = !session::latest_report(session).own_id.is_empty();
    let message = options
        .message
        .clone()
        .or_else(|| (options.task && has_begun).then(|| continuation(session, &own.prompt)));
    // A task that has already begun and gets no new message has nothing to do, so it is resumed as a chat.
    own.chat = options.chat || if is_task { message.is_none() && has_begun } else { own.chat };
    own.task_if_checked &= !options.chat;
    own.message = message.unwrap_or_default();
    own
}

fn continuation(session: &Session, prompt: &str) -> String {
    // A slash command can fail before the model has seen it.
    if session::latest_report(session).turns == 0 && stratavore_adapter::mail::is_slash_command(prompt) {
        return prompt.into();
    }
    // The reason for a failed request is nothing that the model could act on.
    let has_cause = session::latest_report(session).report.is_some_and(|report| report.cause.is_some());
    let result = session.result.as_ref().filter(|result| !result.reason.is_empty() && !has_cause);
    let reason =
        result.map(|result| format!(" It has not succeeded ({}).", result.reason)).unwrap_or_default();
    format!("Continue the task.{reason} End with your whole report on the task.")
}

/// Builds the launch request. It starts from `session.spec`, the settings of the session's last runner, and makes the changes
/// that `options` asks for. `session_spec` becomes the session-specific part of the new runner's settings.
async fn build_request(
    app: &App,
    session: &Session,
    mut session_spec: SessionSpec,
    options: &ResumeOptions,
) -> Result<LaunchRunnersRequest> {
    let (mut spec, kind, is_fork) = (
        session.spec.clone().unwrap_or_default(),
        session::coding_agent_kind(session),
        session_spec.id.is_empty(),
    );
    if kind == Kind::Command && (options.chat || options.message.is_some()) {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .advise("run `stratavore send` to type into it"));
    }
    // The project might be missing if the cluster was restored from a backup that is older than the session. A new project's
    // quota allows at least `min_runners` runners at once.
    let (min_runners, coding_agent) = (1, None);
    new::create_project_if_missing(
        app,
        &session.project,
        Path::new(&spec.workdir),
        min_runners,
        coding_agent,
    )
    .await?;
    spec.env.retain(|var| options.env.iter().all(|(name, _)| *name != var.name));
    spec.env.extend(
        options.env.iter().cloned().map(|(name, value)| stratavore_proto::v1::EnvVar { name, value }),
    );
    if !options.command.is_empty() {
        spec.command.clone_from(&options.command);
        session_spec.chat = false;
        session_spec.mode.clear();
    }
    session_spec = with_mode(session, &spec, session_spec, options);
    // `program` names the executable that a host must have installed to be given this session.
    session_spec.program = stratavore_launch::required_program(&spec);
    // `home` names the stored copy of the user's personal settings for the coding agent.
    if !has_settings(app, &session.project, &session_spec.home).await {
        match upload_settings(
            app,
            &session.project,
            kind,
            launch::session_args::local_project(&spec.workdir).as_ref(),
        )
        .await
        {
            Ok(home) if home.is_empty() => {}
            Ok(home) => session_spec.home = home,
            Err(_) => view::print_message(
                "your personal settings could not be sent, so the session starts without them",
            ),
        }
    }
    if is_fork || options.host.is_some() {
        spec.host = options.host.clone().unwrap_or_default();
    }
    if let Some(window) = raw::window_size().filter(|_| should_attach(app, options)) {
        (spec.rows, spec.cols) = (window.rows, window.cols);
    }
    // A priority above 0 needs the operator role, which the user who resumes the session might not have.
    spec.priority = spec.priority.min(0);
    // `--god REASON` lets an operator exceed quotas and spending limits. `spec.god` holds the reason, which is not inherited from
    // the session's previous run.
    spec.god = launch::god_reason(app)?;
    if options.isolation.apply_to(&mut spec) {
        view::print_message("outside a sandbox, the coding agent asks for permissions again");
    }
    spec.session = Some(session_spec);
    let (project, name) = (session.project.clone(), options.name.clone().unwrap_or_default());
    Ok(LaunchRunnersRequest { project, name, spec: Some(spec), ..Default::default() })
}
