//! The `resume` and `fork` commands. `resume` launches a new runner for a session that has none. `fork` launches a new session
//! from a copy of an existing session.

use std::process::ExitCode;

use clap::Args;
use stratavore_adapter::Kind;
use stratavore_journal::Point;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{
    ContinueTaskRequest, EnvVar, Interaction, InteractionStyle, LaunchRunnersResponse, Session, SessionOrigin,
};
use uuid::Uuid;

use super::shared::task;
use super::{attach, launch};
use crate::app::App;
use crate::args::isolation::{self, IsolationArgs};
use crate::args::value;
use crate::complete;
use crate::errors::{Failure, Result};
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
    match Box::pin(launch_runner(app, &session, None, options)).await {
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
    let origin = SessionOrigin { scope: parent.id.clone(), epoch: end.epoch, offset: end.offset, turn };
    Box::pin(launch_runner(app, parent, Some(origin), options)).await
}

fn should_attach(app: &App, options: &ResumeOptions) -> bool {
    !options.detach && launch::is_interactive_output(app)
}

/// Continues the session, or a copy of it that is made at `fork`. Then attaches to the new runner or prints it.
async fn launch_runner(
    app: &App,
    session: &Session,
    fork: Option<SessionOrigin>,
    options: &ResumeOptions,
) -> Result<ExitCode> {
    if session::coding_agent_kind(session) == Kind::Command && (options.chat || options.message.is_some()) {
        return Err(Failure::usage(format!("{} takes no messages", session.name))
            .cause("it is a plain command")
            .advise("run `stratavore send` to type into it"));
    }
    let request = ContinueTaskRequest { fork, ..to_request(app, options) };
    let response = Box::pin(task::resume(app, session, request, options.request_id)).await?;

    if let Some(spec) = response.runner.as_ref().and_then(|runner| runner.spec.as_ref()) {
        if session.spec.as_ref().is_some_and(|earlier| earlier.unattended) && !spec.unattended {
            view::print_message("outside a sandbox, the coding agent asks for permissions again");
        }
        let is_chat = spec.session.as_ref().is_some_and(|own| own.chat);
        if is_chat && session.result.is_some() && !options.chat && !options.task && options.message.is_none()
        {
            view::print_message(
                "this task goes on as a chat; Ctrl-D ends that, runs the checks and decides the result again. With --task it would go on by itself",
            );
        }
    }
    let launched = LaunchRunnersResponse {
        runners: Vec::from_iter(response.runner),
        queued_reason: response.queued_reason,
        notes: response.notes,
    };
    launch::print_or_attach(app, launched, should_attach(app, options)).await
}

fn to_request(app: &App, options: &ResumeOptions) -> ContinueTaskRequest {
    let window = raw::window_size().filter(|_| should_attach(app, options)).unwrap_or_default();
    let style = if options.chat { InteractionStyle::Chat } else { InteractionStyle::Unspecified };
    let interaction = Interaction { style: style.into(), rows: window.rows, cols: window.cols };
    ContinueTaskRequest {
        message: options.message.clone().unwrap_or_default(),
        purpose: if options.task { None } else { Some(Purpose::Interactive(interaction)) },
        name: options.name.clone().unwrap_or_default(),
        host: options.host.clone().unwrap_or_default(),
        env: options.env.iter().cloned().map(|(name, value)| EnvVar { name, value }).collect(),
        command: options.command.clone(),
        isolation: isolation::to_proto(options.isolation.level()),
        image: options.isolation.image.clone(),
        unattended: options.isolation.unattended.then_some(true),
        ..Default::default()
    }
}
