//! Decides whether input for a runner is stored as messages or typed into its terminal, for every door. Also lists and withdraws
//! the messages that wait (rule S11 in docs/internals/protocol.md).

use std::time::Duration;

use bytes::Bytes;
use sha2::{Digest, Sha256};
use stratavore_adapter::ChatCommand;
use stratavore_journal::{names, remote};
use stratavore_model::command::{SendMessages, WithdrawMessage};
use stratavore_model::session::mailbox::{self, INLINE_BYTES_MAX, Message, MessageKind, Part, Piece};
use stratavore_model::session::{SessionState, session_of_runner};
use stratavore_model::{Code, Command, Rejected, RunnerId, State};
use stratavore_proto::v1::{
    ListMessagesRequest, ListMessagesResponse, SendInputRequest, SendInputResponse, WaitingMessage,
    WithdrawMessageRequest, WithdrawMessageResponse,
};
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::workflows::resolve_task;
use crate::convert::id;
use crate::error::ApiError;

/// The maximum number of bytes of input in one call.
const INPUT_BYTES_MAX: usize = 64 * 1024;
/// Ctrl-P, which begins a line that holds a JSON string or the word `cancel`.
const ENCODED: u8 = 0x10;
const CTRL_C: u8 = 0x03;
/// Ctrl-C, Ctrl-D, Ctrl-H, Ctrl-U, Ctrl-W, Ctrl-Z, Ctrl-\ and Backspace, which mean something to a chat's terminal.
const KEYS: &[u8] = b"\x03\x04\x08\x15\x17\x1a\x1c\x7f";
/// How long input waits for a starting session's host to say whether it takes messages. The command line tries another
/// node after 4 s.
const START_TIMEOUT: Duration = Duration::from_secs(2);
/// How long input waits for the question of a session that says that it waits, and for a host's count of typed bytes.
const SHORT_TIMEOUT: Duration = Duration::from_secs(1);

/// Where a runner's input goes at the moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Destination {
    Terminal,
    Mailbox(Open),
    /// The session is starting, and its host has not said yet. A task's host says so as soon as the run `is_opened`.
    Undecided {
        is_opened: bool,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Open {
    runner: RunnerId,
    session: Uuid,
    /// The caller has begun a line.
    has_begun: bool,
    /// A plain line answers a question. `None`: the session says that it waits, but the cluster has no open question.
    is_asking: Option<bool>,
}

/// Splits input into the pieces to store, each with whether it ends a line, and the rest, which is typed.
fn split(data: &[u8], mut has_begun: bool, is_asking: bool) -> (Vec<(&[u8], bool)>, &[u8]) {
    let (mut pieces, mut rest) = (Vec::new(), data);
    while !rest.is_empty() {
        let length = rest.iter().position(|byte| b"\r\n".contains(byte));
        let line = &rest[..length.unwrap_or(rest.len())];
        let is_key =
            line.iter().any(|byte| KEYS.contains(byte)) || (!has_begun && line.first() == Some(&0x1b));
        let is_answer = is_asking && !has_begun && !line.is_empty() && !line.contains(&ENCODED);
        // Enter alone ends what somebody has typed at the terminal.
        let is_enter = line.is_empty() && !has_begun && pieces.is_empty() && rest.trim_ascii().is_empty();
        if is_key || is_answer || is_enter || line.ends_with(b"\x10cancel") {
            break;
        }
        if has_begun || !line.trim_ascii().is_empty() || length.is_none() {
            pieces.push((line, length.is_some()));
        }
        (has_begun, rest) = (false, &rest[length.map_or(rest.len(), |length| length + 1)..]);
    }
    (pieces, rest)
}

/// The text of a line for people: without the encoding, also if it is cut short.
fn readable(line: &str) -> String {
    let Some((_, json)) = line.rsplit_once(char::from(ENCODED)) else { return line.into() };
    serde_json::from_str(json)
        .or_else(|_| serde_json::from_str(&format!("{json}\"")))
        .unwrap_or_else(|_| json.into())
}

fn destination(state: &State, caller: &Authorized<Operate>, runner: &str) -> Result<Destination, ApiError> {
    let runner = caller.resolve_runner(state, runner)?;
    let Some(session) = session_of_runner(state, runner) else {
        return Ok(Destination::Terminal);
    };
    if !mailbox::takes_messages(state, session) {
        let is_starting = runner.spec.session.as_ref().is_some_and(|spec| spec.has_conversation())
            && matches!(session.shown_state(state), SessionState::Pending | SessionState::Starting)
            && runner.reason.is_empty();
        let is_opened =
            runner.epoch.is_some() && runner.epoch == session.resume_point.map(|point| point.epoch);
        return Ok(if is_starting { Destination::Undecided { is_opened } } else { Destination::Terminal });
    }
    let has_question = state.pending_questions_of(runner.id).any(|question| question.is_open());
    Ok(Destination::Mailbox(Open {
        runner: runner.id,
        session: session.id,
        has_begun: state.mailbox(session.id).is_some_and(|row| row.unfinished_of(caller.actor()).is_some()),
        is_asking: (has_question || session.shown_state(state) != SessionState::Waiting)
            .then_some(has_question),
    }))
}

/// Ctrl-C interrupts a task, and a chat that has no terminal to make a signal of it.
fn meaning_of_ctrl_c(state: &State, open: Open, data: &[u8]) -> Result<Option<ChatCommand>, Rejected> {
    let has_terminal = state.runner(open.runner).is_some_and(|runner| runner.spec.tty);
    let session = state.session(open.session).filter(|session| session.summary.task || !has_terminal);
    let Some(session) = session.filter(|_| data.contains(&CTRL_C)) else { return Ok(None) };
    if data.iter().any(|byte| *byte != CTRL_C) {
        let advice =
            format!("send it alone, or run `stratavore run --continue {} --interrupt TEXT`", session.name);
        return Err(Rejected::bad_argument("data", "Ctrl-C is sent together with other input", advice));
    }
    super::corrections::interruption(state, session, "").map(Some)
}

fn check_input_size(request: &SendInputRequest) -> Result<(), Rejected> {
    if request.data.len() <= INPUT_BYTES_MAX {
        return Ok(());
    }
    let message = format!("the input is {} bytes long; the limit is {INPUT_BYTES_MAX}", request.data.len());
    Err(Rejected::bad_argument("data", message, "send it in several pieces"))
}

impl Api {
    pub(crate) async fn send_input(
        &self,
        caller: Authorized<Operate>,
        request: SendInputRequest,
    ) -> Result<SendInputResponse, ApiError> {
        self.send_input_as(caller, request, "send").await
    }

    /// The audit log records the call under the name `audit_action`.
    pub(super) async fn send_input_as(
        &self,
        caller: Authorized<Operate>,
        request: SendInputRequest,
        audit_action: &str,
    ) -> Result<SendInputResponse, ApiError> {
        check_input_size(&request)?;
        Box::pin(self.store_or_type(&caller, request, audit_action)).await
    }

    /// Stores the messages in `request`, and types whatever is not a message.
    async fn store_or_type(
        &self,
        caller: &Authorized<Operate>,
        mut request: SendInputRequest,
        audit_action: &str,
    ) -> Result<SendInputResponse, ApiError> {
        self.confirm_state_is_current().await?;
        // A request id can be any text. It is unique for one session, even if that is resumed before the retry.
        let (runner, session) = self.raft.read(|state| {
            let runner = caller.resolve_runner(state, &request.runner)?;
            Ok::<_, ApiError>((runner.id, runner.spec.session.as_ref().map(|spec| spec.id)))
        })?;
        let Some(session) = session else { return self.type_input(caller, request, audit_action).await };
        self.check_may_give_input(caller, runner.as_str())?;
        let request_id = match request.request_id.as_str() {
            "" => Uuid::new_v4(),
            text => {
                let hash = Sha256::digest(format!("{session} {text}"));
                uuid::Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid()
            }
        };
        let (taken, mut data) = (Some(request.data.len() as u64), request.data.clone());
        let was_stored = self.raft.read(|state| state.dedup_row(caller.actor(), request_id).is_some());
        let open = match self.await_destination(caller, &request.runner).await? {
            Destination::Mailbox(open) => open,
            _ if was_stored => return Ok(SendInputResponse { taken, stored: true, unfinished: false }),
            Destination::Undecided { is_opened: false } => {
                return Err(ApiError::HostUnavailable {
                    message: "the session's host has not begun to start it yet".into(),
                });
            }
            // As a signal it would end a task that it is only meant to interrupt.
            Destination::Undecided { .. } if data.contains(&CTRL_C) => {
                return Err(ApiError::HostUnavailable {
                    message: "the session's host has not said yet how it takes Ctrl-C".into(),
                });
            }
            _ => return self.type_input(caller, request, audit_action).await,
        };
        if data.is_empty() {
            // The caller asks what an earlier attempt has typed. That can only have been an answer or keys.
            let count =
                tokio::time::timeout(SHORT_TIMEOUT, self.type_input(caller, request, audit_action)).await;
            return Ok(count
                .ok()
                .and_then(Result::ok)
                .unwrap_or_else(|| SendInputResponse { taken, ..Default::default() }));
        }
        if let Some(command) = self.raft.read(|state| meaning_of_ctrl_c(state, open, &data))? {
            data = command.encode().into();
        }
        let (lines, rest) =
            split(&data, open.has_begun || was_stored, open.is_asking != Some(false) && !was_stored);
        let (stored, unfinished) = (!lines.is_empty(), lines.last().is_some_and(|(_, ends_line)| !ends_line));
        if stored && !was_stored {
            let command = SendMessages {
                runner,
                pieces: self.pieces_of(open, request_id, lines).await?,
                how: audit_action.into(),
            };
            self.propose_and_respond(
                caller,
                &request_id.to_string(),
                Ok(Command::SendMessages(command)),
                |_, _| Some(()),
            )
            .await?;
        }
        if rest.is_empty() {
            return Ok(SendInputResponse { taken, stored, unfinished });
        }
        request.data = data.slice_ref(rest);
        let typed = self.type_input(caller, request, audit_action).await?;
        Ok(if stored { SendInputResponse { taken, stored, unfinished } } else { typed })
    }

    /// Stores `text` as one message, which can never answer a question.
    pub(super) async fn store_message(
        &self,
        caller: &Authorized<Operate>,
        runner: RunnerId,
        session: Uuid,
        request_id: Uuid,
        text: &str,
    ) -> Result<(), ApiError> {
        self.store_command(caller, runner, session, request_id, &ChatCommand::Say(text.into())).await
    }

    pub(super) async fn store_command(
        &self,
        caller: &Authorized<Operate>,
        runner: RunnerId,
        session: Uuid,
        request_id: Uuid,
        command: &ChatCommand,
    ) -> Result<(), ApiError> {
        self.check_may_give_input(caller, runner.as_str())?;
        let line = command.encode();
        let open = Open { runner, session, has_begun: false, is_asking: Some(false) };
        let pieces = self.pieces_of(open, request_id, vec![(line.trim_end().as_bytes(), true)]).await?;
        let command = Command::SendMessages(SendMessages { runner, pieces, how: "send".into() });
        self.propose_and_respond(caller, &request_id.to_string(), Ok(command), |_, _| Some(())).await
    }

    async fn await_destination(
        &self,
        caller: &Authorized<Operate>,
        runner: &str,
    ) -> Result<Destination, ApiError> {
        let (began, mut applied) = (tokio::time::Instant::now(), self.raft.subscribe_to_applied_index());
        loop {
            applied.mark_unchanged();
            let found = self.raft.read(|state| destination(state, caller, runner))?;
            let patience = match found {
                Destination::Undecided { .. } => START_TIMEOUT,
                Destination::Mailbox(Open { is_asking: None, .. }) => SHORT_TIMEOUT,
                _ => return Ok(found),
            };
            if !matches!(tokio::time::timeout_at(began + patience, applied.changed()).await, Ok(Ok(()))) {
                return Ok(found);
            }
        }
    }

    /// Puts long lines into the store, and returns the pieces to propose. Every attempt gives the same ones.
    async fn pieces_of(
        &self,
        open: Open,
        request_id: Uuid,
        lines: Vec<(&[u8], bool)>,
    ) -> Result<Vec<Piece>, ApiError> {
        if lines.len() > mailbox::MESSAGES_MAX {
            let message = format!("each line is a message, and at most {} can wait", mailbox::MESSAGES_MAX);
            return Err(Rejected::new(
                Code::QuotaReached,
                message,
                "copy the text into the session as a file: stratavore cp",
            )
            .into());
        }
        let mut pieces = Vec::new();
        for (line, ends_line) in lines {
            let is_whole = ends_line && !(open.has_begun && pieces.is_empty());
            if is_whole
                && let Some(at) = line.iter().rposition(|byte| *byte == ENCODED)
                && serde_json::from_slice::<String>(&line[at + 1..]).is_err()
            {
                return Err(Rejected::bad_argument(
                    "data",
                    "Ctrl-P is not followed by a JSON string",
                    "leave it out",
                )
                .into());
            }
            let part = match std::str::from_utf8(line) {
                Ok(text) if text.len() <= INLINE_BYTES_MAX => Part::inline(text.into()),
                _ => {
                    let object = names::with_content_hash(names::MESSAGE, line);
                    remote::put(&self.sessions, &names::object(&open.session.to_string(), &object), line)
                        .await?;
                    Part { text: String::new(), object, bytes: line.len() as u64 }
                }
            };
            let id = names::with_content_hash("", format!("{request_id} {}", pieces.len()).as_bytes())[..12]
                .to_owned();
            let interrupts = matches!(
                ChatCommand::decode(&String::from_utf8_lossy(line)),
                Some(Ok(ChatCommand::Interrupt(_)))
            );
            let id = if interrupts { id + stratavore_adapter::mail::INTERRUPT_SUFFIX } else { id };
            pieces.push(Piece { id, part, ends_line });
        }
        Ok(pieces)
    }

    pub(crate) async fn list_messages(
        &self,
        caller: Authorized<Operate>,
        request: ListMessagesRequest,
    ) -> Result<ListMessagesResponse, ApiError> {
        self.prepare_read(None).await?;
        let mailbox = self.raft.read(|state| {
            let session = resolve_task(state, &caller, &request.session)?;
            caller.require_permission(state, Some(&session.project))?;
            Ok::<_, ApiError>(state.mailbox(session.id).cloned().unwrap_or_default())
        })?;
        let mut messages = Vec::new();
        for message in &mailbox.messages {
            let state = match message {
                Message { kind: MessageKind::Unfinished, .. } => "unfinished",
                Message { is_taken: true, .. } => "taken",
                _ => "waiting",
            };
            let is_whole = request.whole.as_ref() == Some(&message.id);
            let bytes_max = if is_whole { usize::MAX } else { INLINE_BYTES_MAX };
            messages.push(WaitingMessage {
                id: message.id.clone(),
                state: state.into(),
                sender: message.sender.to_string(),
                sent_at_unix_ms: id::millis_to_proto(message.sent_at),
                text: self.beginning_of(mailbox.session, message, bytes_max).await,
                bytes: message.bytes(),
            });
        }
        Ok(ListMessagesResponse { messages })
    }

    async fn beginning_of(&self, session: Uuid, message: &Message, bytes_max: usize) -> String {
        let mut text = String::new();
        for part in &message.parts {
            if text.len() >= bytes_max {
                break;
            }
            text += &part.text;
            if !part.object.is_empty() {
                let key = names::object(&session.to_string(), &part.object);
                let read =
                    remote::read_piece(&self.sessions, &key, 0, part.bytes.min(bytes_max as u64)).await;
                text += &String::from_utf8_lossy(
                    &read.unwrap_or(Bytes::from_static(b"[the store does not have this text]")),
                );
            }
        }
        text.truncate(text.floor_char_boundary(bytes_max));
        if matches!(message.kind, MessageKind::Line | MessageKind::Unfinished) {
            readable(&text)
        } else {
            text
        }
    }

    pub(crate) async fn withdraw_message(
        &self,
        caller: Authorized<Operate>,
        request: WithdrawMessageRequest,
    ) -> Result<WithdrawMessageResponse, ApiError> {
        let session = self.session_id(&caller, &request.session_id).await?;
        let command = Command::WithdrawMessage(WithdrawMessage { session, id: request.message_id });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(WithdrawMessageResponse {})
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stored pieces, with `|` for a line end, and what is typed.
    fn parts(data: &str, has_begun: bool, is_asking: bool) -> (String, &str) {
        let (pieces, rest) = split(data.as_bytes(), has_begun, is_asking);
        let shown = pieces
            .iter()
            .map(|(line, ends)| format!("{}{}", String::from_utf8_lossy(line), if *ends { "|" } else { "" }));
        (shown.collect(), std::str::from_utf8(rest).unwrap())
    }

    #[test]
    fn lines_are_stored_whatever_ends_them_and_keys_are_typed() {
        assert_eq!(parts("one\r\n\r\ntwo\rthr", false, false), ("one|two|thr".into(), ""));
        assert_eq!(parts("bye\n\x04", false, false), ("bye|".into(), "\x04"));
        assert_eq!(parts("\r", true, false), ("|".into(), ""));
        for keys in ["\r", "\x03", "\x1b[A", "\x10cancel\n", "typo\x7f\n"] {
            assert_eq!(parts(keys, false, false), (String::new(), keys));
        }
    }

    #[test]
    fn only_a_plain_line_that_begins_while_a_question_is_open_is_an_answer() {
        assert_eq!(parts("yes\n", false, true), (String::new(), "yes\n"));
        assert_eq!(parts("yes\n", true, true), ("yes|".into(), ""));
        assert_eq!(parts("\x10\"yes\"\n", false, true), ("\x10\"yes\"|".into(), ""));
    }

    #[test]
    fn an_encoded_line_is_listed_as_its_text_even_if_it_is_cut() {
        assert_eq!(
            [readable("\x10\"a\\nb\""), readable("\x10\"a\\nb"), readable("a")],
            ["a\nb", "a\nb", "a"]
        );
    }
}
