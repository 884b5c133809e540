//! Messages for a session that is working: whether they can interrupt it, and what their sender is told about their delivery.

use stratavore_adapter::mail::{CORRECTIONS_FEATURE, is_slash_command};
use stratavore_adapter::{ChatCommand, Kind};
use stratavore_model::runner::Want;
use stratavore_model::session::{SessionRecord, SessionState, mailbox};
use stratavore_model::{Code, Rejected, RunnerId, State};
use stratavore_proto::v1::{ContinueTaskRequest, ContinueTaskResponse, SendInputRequest};
use uuid::Uuid;

use super::Api;
use super::caller::{Authorized, Operate};
use super::continuation::message_request_id;
use super::threads::URGENT_READ_TIMEOUT;
use super::workflows::resolve_task;
use crate::error::ApiError;
use crate::persons;
use crate::sessions::mail::host_delivers_corrections;

/// What a task is told if the person says nothing. It has no idle state in which it could wait for them.
const INTERRUPTED_TEXT: &str = "[Stratavore] A person has interrupted you, which has ended the tool call or check that was running. Do \
    not run that again unchanged. Go on with the task in another way, or ask them if you need to know why. End with your whole report on the task.";

/// What interrupts a session that takes messages.
pub(super) fn interruption(
    state: &State,
    session: &SessionRecord,
    message: &str,
) -> Result<ChatCommand, Rejected> {
    if message.is_empty() && !session.summary.task {
        return Ok(ChatCommand::Cancel);
    }
    let name = &session.name;
    if !host_delivers_corrections(state, session) {
        return Err(Rejected::new(
            Code::NotAllowed,
            format!(
                "{name} cannot be interrupted, because its host runs an earlier release, without the feature `{CORRECTIONS_FEATURE}`"
            ),
            format!("run `stratavore kill {name}`, and then `stratavore run --continue {name} TEXT`"),
        ));
    }
    Ok(ChatCommand::Interrupt(if message.is_empty() { INTERRUPTED_TEXT } else { message }.into()))
}

/// Says when a working session gets a message that does not interrupt it.
pub(super) fn delivery_note(state: &State, session: &SessionRecord, message: &str) -> Option<String> {
    if message.is_empty() || session.summary.state() != SessionState::Working {
        return None;
    }
    let name = &session.name;
    let kind = session.spec.session.as_ref().and_then(|spec| Kind::parse(&spec.agent))?;
    let why = if !host_delivers_corrections(state, session) {
        "its host runs an earlier release"
    } else if is_slash_command(message) {
        "a slash command needs a turn of its own"
    } else if !kind.takes_corrections(&session.spec.command) {
        "its coding agent takes no message during a turn, unless you interrupt it"
    } else {
        return Some(format!("{name} is working, and gets the message with its next tool call"));
    };
    Some(format!("the message waits until the turn of {name} ends, because {why}"))
}

enum Step {
    /// An earlier try has done it.
    Done,
    Send(RunnerId, ChatCommand),
    /// Nothing runs that could be interrupted, so the message takes its usual way.
    OnlyMessage,
}

fn next_step(state: &State, session: &SessionRecord, message: &str) -> Result<Step, Rejected> {
    let name = &session.name;
    let runner =
        session.owning_runner(state).filter(|runner| runner.want == Want::Run && !session.summary.closed);
    let is_starting = matches!(session.shown_state(state), SessionState::Pending | SessionState::Starting);
    match runner.filter(|_| !is_starting) {
        Some(runner) if mailbox::takes_messages(state, session) => {
            Ok(Step::Send(runner.id, interruption(state, session, message)?))
        }
        Some(_) if !session.summary.task => Err(Rejected::new(
            Code::SessionOwned,
            format!("{name} cannot be interrupted this way, because its program reads its input itself"),
            format!("press its own key for that, as in `stratavore send {name} --key esc`"),
        )),
        _ if !message.is_empty() => Ok(Step::OnlyMessage),
        _ => Err(Rejected::new(
            Code::SessionOwned,
            format!("{name} has no turn that can be interrupted"),
            format!("say what to do next: stratavore run --continue {name} TEXT"),
        )),
    }
}

impl Api {
    /// Returns `None` if the request interrupts nothing, and is to be handled like any other.
    pub(super) async fn interrupt(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
    ) -> Result<Option<ContinueTaskResponse>, ApiError> {
        if !request.interrupt || request.only_if_ended {
            return Ok(None);
        }
        let has_more =
            request.purpose.is_some() || request.fork.is_some() || request.cost_limit_micro_usd.is_some();
        if has_more || stratavore_launch::changes_settings(request) {
            let text = "an interrupt can come with a message, but with no other change";
            return Err(Rejected::bad_argument("interrupt", text, "send two requests").into());
        }
        let (session, request_id, step) = self.raft.read(|state| {
            let session = resolve_task(state, caller, &request.task)?;
            caller.require_permission(state, Some(&session.project))?;
            let request_id = message_request_id(request, session.id);
            let is_done = state.dedup_row(caller.actor(), request_id).is_some();
            let step = if is_done { Step::Done } else { next_step(state, session, &request.message)? };
            Ok::<_, ApiError>((session.id, request_id, step))
        })?;
        let mut notes = Vec::new();
        let sent = match step {
            Step::OnlyMessage => return Ok(None),
            Step::Done => Ok(()),
            Step::Send(runner, mut command) => {
                if let ChatCommand::Interrupt(text) = &mut command {
                    (*text, notes) = Box::pin(self.with_threads(session, text, URGENT_READ_TIMEOUT)).await;
                }
                Box::pin(self.send_command(caller, runner, session, request_id, &command)).await
            }
        };
        match sent {
            Err(ApiError::Rejected(refusal))
                if refusal.code == Code::RunnerEnded && !request.message.is_empty() =>
            {
                Ok(None)
            }
            sent => sent.map(|()| {
                let task = self
                    .raft
                    .read(|state| Some(persons::session_for(caller.actor(), state.session(session)?, state)));
                Some(ContinueTaskResponse { task, notes, ..Default::default() })
            }),
        }
    }

    async fn send_command(
        &self,
        caller: &Authorized<Operate>,
        runner: RunnerId,
        session: Uuid,
        request_id: Uuid,
        command: &ChatCommand,
    ) -> Result<(), ApiError> {
        if *command != ChatCommand::Cancel {
            return self.store_command(caller, runner, session, request_id, command).await;
        }
        let (runner, request_id, data) =
            (runner.to_string(), request_id.to_string(), command.encode().into());
        let input = SendInputRequest { runner, request_id, data, ..Default::default() };
        self.send_input_as(caller.clone(), input, "interrupt").await.map(drop)
    }
}
