//! Handles one prompt from an editor, for `stratavore acp`, which speaks the Agent Client Protocol (ACP). The prompt's message
//! goes to a session. This module waits until the session is idle, sends the message, and shows the coding agent's work until the
//! turn is over.
//!
//! A session is live while it has a runner. Resuming a session gives it a new runner.
//!
//! Progress is polled from the cluster's nodes instead of being streamed from the session's host. A prompt therefore continues if
//! a node fails, or if the session moves to another host.

use std::cell::Cell;
use std::time::{Duration, Instant};

use agent_client_protocol_schema::v1::{AvailableCommand, StopReason};
use stratavore_adapter::ChatCommand;
use stratavore_proto::SessionState;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{GetRunnerResponse, RunnerState, Session};

use super::questions::Questions;
use super::view::View;
use super::wire::EditorClient;
use crate::app::App;
use crate::cmd::shared::chat::{self, FIRST_MESSAGE_BYTES_MAX, Turn};
use crate::cmd::{describe, pull};
use crate::errors::{Exit, Failure, Result};
use crate::session::{self, tunnel};

/// The bounds of the poll interval, which grows while nothing happens.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The editor is told why the session is blocked only after this long, because a session is blocked briefly whenever it starts
/// and whenever the cluster elects a leader.
const REPORT_BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// A cancellation is repeated at this interval, because a coding agent that has only just received the message might miss the
/// first cancellation.
const CANCEL_INTERVAL: Duration = Duration::from_secs(2);
/// How long a cancelled prompt waits for the turn to end. After that, the editor gets its reply even if the session is still
/// busy.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

/// The slash commands that `stratavore acp` handles itself instead of sending them to the coding agent.
pub(super) fn slash_commands() -> Vec<AvailableCommand> {
    vec![
        AvailableCommand::new("pull", "Fetch the session's work into a local Git branch: /pull [BRANCH]"),
        AvailableCommand::new("diff", "Show all file changes that the session has made"),
    ]
}

/// One message from the editor, and what is needed to handle it.
pub(super) struct Prompt<'a> {
    pub(super) app: &'a App,
    pub(super) editor: &'a EditorClient,
    /// Sends the session's output to the editor.
    pub(super) view: &'a mut View,
    /// Identifies the session in calls to the cluster.
    pub(super) session: &'a str,
    pub(super) message: &'a str,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    /// Whether this editor has started or resumed the session. Only then does closing the session in the editor stop its runner.
    /// The prompt sets this flag if it resumes the session.
    pub(super) started_here: &'a Cell<bool>,
}

/// The progress of a prompt.
#[derive(Default)]
struct Progress {
    /// `None` until the message is sent.
    turn: Option<Turn>,
    /// Whether the session was resumed without the message, because the message was too long for the resume request.
    was_resumed_without_message: bool,
    last_cancel_sent_at: Option<Instant>,
    /// What the editor was last told about why the session is blocked.
    reported_reason: String,
    blocked_since: Option<Instant>,
}

impl Prompt<'_> {
    pub(super) async fn run(mut self) -> Result<StopReason> {
        match self.message.split_whitespace().take(3).collect::<Vec<_>>()[..] {
            ["/pull"] => return Box::pin(self.pull(None)).await,
            ["/pull", branch] => return Box::pin(self.pull(Some(branch))).await,
            ["/diff"] => return Box::pin(self.diff()).await,
            _ => {}
        }
        let is_cancelled = self.is_cancelled;
        // Completes `CANCEL_TIMEOUT` after the prompt was cancelled.
        let cancel_timeout = async {
            while !is_cancelled() {
                tokio::time::sleep(POLL_MAX).await;
            }
            tokio::time::sleep(CANCEL_TIMEOUT).await;
        };
        let outcome = tokio::select! {
            outcome = Box::pin(self.run_turn()) => outcome,
            () = cancel_timeout => Err(Failure::new(Exit::Timeout, "the cancellation timed out, so the turn might continue")
                .cause("the session is not running, or cannot be reached")
                .advise(format!("stratavore kill {}", self.session))),
        };
        // While `expects_echo` is set, the view skips the next user message in the conversation, because the editor already shows
        // it. The prompt is now over, so any later user message comes from another client and must be shown.
        self.view.expects_echo = false;
        // ACP requires a cancelled prompt to end with `Cancelled`, and not with an error.
        if is_cancelled() {
            outcome.err().inspect(|failure| self.view.show_note(&failure.render()));
            return Ok(StopReason::Cancelled);
        }
        outcome.map(|()| StopReason::EndTurn)
    }

    async fn run_turn(&mut self) -> Result<()> {
        let (mut progress, mut questions) = (Progress::default(), Questions::new(self.editor));
        let mut last_activity_at = Instant::now();
        loop {
            match Box::pin(self.poll(&mut questions)).await {
                Ok((session, has_new_records)) => {
                    if has_new_records {
                        last_activity_at = Instant::now();
                    }
                    self.report_blocked(&mut progress, blocked_reason(&session));
                    if Box::pin(self.advance_turn(&mut progress, &session)).await? {
                        return Ok(());
                    }
                }
                Err(failure) if chat::is_transient(&failure) => {
                    self.report_blocked(&mut progress, "the cluster does not answer; still trying".into());
                }
                Err(failure) => return Err(failure),
            }
            // The pause ends early when the user answers a question or cancels in the editor.
            let pause = (last_activity_at.elapsed() / 20).clamp(POLL_MIN, POLL_MAX);
            tokio::time::timeout(pause, self.editor.wakeup.notified()).await.ok();
        }
    }

    /// Fetches the session's status, shows the new records of its conversation, and exchanges the coding agent's questions and
    /// the user's answers with the editor. Returns the status, and whether there were new records.
    ///
    /// The status must be fetched first. A host stores the conversation before it updates the status. So if the status says that
    /// a turn has ended, the records that are read afterwards include the whole turn.
    async fn poll(&mut self, questions: &mut Questions<'_>) -> Result<(Session, bool)> {
        let session = session::get(self.app, self.session).await?;
        let has_new_records = Box::pin(self.view.show_new_records(self.app, &session)).await?;
        if !(self.is_cancelled)() {
            Box::pin(questions.sync(self.app, &session, self.view)).await?;
        }
        Ok((session, has_new_records))
    }

    /// Tells the editor why the session is blocked, once it has been blocked for [`REPORT_BLOCKED_AFTER`]. An empty `reason`
    /// means that the session is not blocked.
    fn report_blocked(&self, progress: &mut Progress, reason: String) {
        if reason.is_empty() {
            progress.blocked_since = None;
        } else if progress.blocked_since.get_or_insert_with(Instant::now).elapsed() >= REPORT_BLOCKED_AFTER
            && reason != progress.reported_reason
        {
            self.view.show_note(&reason);
            progress.reported_reason = reason;
        }
    }

    /// Sends the message or a cancellation, if either is due. When the turn is over, shows its file changes. Returns true when
    /// the prompt is finished.
    async fn advance_turn(&mut self, progress: &mut Progress, session: &Session) -> Result<bool> {
        let (app, is_cancelled) = (self.app, (self.is_cancelled)());
        let Some(turn) = &mut progress.turn else {
            if !is_cancelled && !chat::is_busy(session) {
                Box::pin(self.send(progress, session)).await?;
            }
            return Ok(is_cancelled);
        };
        if turn.is_over(session, Instant::now()) && !Box::pin(is_runner_stopping(app, session)).await {
            let since_session_start = false;
            if let Err(failure) =
                Box::pin(self.view.show_file_changes(app, session, since_session_start)).await
            {
                self.view.show_note(&failure.render());
            }
            return if is_cancelled { Ok(true) } else { check_finished(turn, session).map(|()| true) };
        }
        if is_cancelled && progress.last_cancel_sent_at.is_none_or(|at| at.elapsed() > CANCEL_INTERVAL) {
            // `Turn` normally recognizes a finished turn by a rise in the session's count of turns. A cancelled turn might end
            // without raising that count, so set `may_be_uncounted`.
            (turn.may_be_uncounted, progress.last_cancel_sent_at) = (true, Some(Instant::now()));
            // Sending fails if the session is not running yet. The error is ignored, because the cancellation is repeated.
            Box::pin(chat::send_chat_command(app, session, &ChatCommand::Cancel)).await.ok();
        }
        Ok(false)
    }

    /// Sends the message, and resumes the session if the session is not live. A short message is included in the resume request. A
    /// long message is sent by a later call of this method, once the session is live.
    async fn send(&mut self, progress: &mut Progress, session: &Session) -> Result<()> {
        // A resumed session can end again before it gets a long message. Give up then, to avoid resuming the session endlessly.
        if !session.live && progress.was_resumed_without_message {
            return Err(unfinished_turn_error(session));
        }
        if session.live || self.message.len() <= FIRST_MESSAGE_BYTES_MAX {
            let sent =
                Box::pin(chat::send_message(self.app, session, self.message, chat::Sender::Person)).await?;
            progress.turn = Some(sent.turn);
            // The message will appear in the stored conversation. The editor already shows it, so the view must skip it.
            self.view.expects_echo = true;
        } else {
            Box::pin(chat::resume(self.app, session, "", chat::Sender::Person)).await?;
            progress.was_resumed_without_message = true;
        }
        self.started_here.set(self.started_here.get() || !session.live);
        Ok(())
    }

    async fn pull(&mut self, branch: Option<&str>) -> Result<StopReason> {
        let args = pull::PullArgs::for_session(self.session, branch);
        let summary = Box::pin(pull::pull_session(self.app, &self.view.cwd, args)).await?.0;
        self.view.show_note(&summary);
        Ok(StopReason::EndTurn)
    }

    /// Handles `/diff`. The host of a live session is first asked for a checkpoint.
    async fn diff(&mut self) -> Result<StopReason> {
        let session = session::get(self.app, self.session).await?;
        if session.live
            && Box::pin(tunnel::run_on_host(self.app, &session, Purpose::Checkpoint(true))).await.is_err()
        {
            self.view.show_note(
                "the host cannot store the current files, so the diff is from the session's last checkpoint",
            );
        }
        Box::pin(self.view.show_new_records(self.app, &session)).await?;
        let since_session_start = true;
        if !Box::pin(self.view.show_file_changes(self.app, &session, since_session_start)).await? {
            self.view.show_note("no files have changed");
        }
        Ok(StopReason::EndTurn)
    }
}

/// Whether the session's runner might be stopping, which happens when the session moves to another host. The session then looks
/// idle, but continues its turn on the new host. The result is also true if the runner's state cannot be fetched.
async fn is_runner_stopping(app: &App, session: &Session) -> bool {
    let is_running = |response: GetRunnerResponse| {
        response.runner.is_some_and(|runner| runner.state() == RunnerState::Running)
    };
    session.live && !describe::fetch_runner(app, &session.runner).await.is_ok_and(is_running)
}

/// Why the session is blocked, or an empty string if it is not.
fn blocked_reason(session: &Session) -> String {
    let name = &session.name;
    match session.state() {
        SessionState::Pending => {
            format!(
                "{name} waits for a host or a place in the quota; run `stratavore explain {name}` for details"
            )
        }
        SessionState::Lost => {
            format!("{name} lost its host; it continues when that host is back, or on another host")
        }
        // A parked session is suspended, for example because its spending budget is used up.
        SessionState::Parked => format!("{name} is parked: {}", session::latest_report(session).detail),
        SessionState::Paused => format!("{name} is paused; run `stratavore unpause {name}`"),
        SessionState::Throttled => format!("{name} waits for the rate limit of its model provider"),
        _ => String::new(),
    }
}

/// Fails if the session has failed, or if the coding agent has not handled the message. The latter happens if the message was
/// lost in a host failure, or if the coding agent exited first.
fn check_finished(turn: &Turn, session: &Session) -> Result<()> {
    if session.state() == SessionState::Failed || !turn.was_handled(session) {
        Err(unfinished_turn_error(session))
    } else {
        Ok(())
    }
}

fn unfinished_turn_error(session: &Session) -> Failure {
    let cause = match session.state() {
        SessionState::Failed => session::latest_report(session).detail,
        SessionState::Idle => {
            "the message has not reached the session, or was lost when the host failed".into()
        }
        _ => "the session was stopped".into(),
    };
    Failure::new(Exit::Generic, format!("{} has not finished the turn", session.name))
        .cause(cause)
        .advise(format!("send the prompt again, or see stratavore logs {}", session.name))
}
