//! Handles one prompt from an editor, for `stratavore acp`, which speaks the Agent Client Protocol (ACP). It waits until the session is
//! idle, sends the message, and shows the agent's work until the turn is over. A *turn* is the agent's work on one message.
//!
//! All progress is polled from the cluster and not streamed from the session's host, so a prompt survives the failure of a node and a
//! move to another host.

use std::cell::Cell;
use std::time::{Duration, Instant};

use agent_client_protocol_schema::v1::{AvailableCommand, StopReason};
use stratavore_adapter::ChatCommand;
use stratavore_proto::v1::tunnel_open::Purpose;
use stratavore_proto::v1::{GetRunnerResponse, RunnerState, Session};

use super::questions::Questions;
use super::view::View;
use super::wire::Editor;
use crate::app::App;
use crate::cmd::chat::{self, FIRST_MESSAGE_BYTES_MAX, Turn};
use crate::cmd::{describe, pull, resume};
use crate::errors::{Exit, Failure, Result};
use crate::session::{self, tunnel};

/// The bounds of the poll interval, which grows while nothing happens.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);
/// The editor is told why the session is blocked only after this long, because every start and every election blocks it briefly.
const REPORT_BLOCKED_AFTER: Duration = Duration::from_secs(3);
/// A cancellation is repeated at this interval, because an agent that has only just received the message may miss the first one.
const CANCEL_INTERVAL: Duration = Duration::from_secs(2);
/// This long after a cancellation, the editor gets its reply even if the session has not stopped working.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

/// The slash commands that this program handles itself.
pub(super) fn commands() -> Vec<AvailableCommand> {
    vec![
        AvailableCommand::new("pull", "Bring the session's work here as a branch: /pull [BRANCH]"),
        AvailableCommand::new("diff", "Show all that the session has changed"),
    ]
}

/// One message from the editor, and what is needed to handle it.
pub(super) struct Prompt<'a> {
    pub(super) app: &'a App,
    pub(super) editor: &'a Editor,
    pub(super) view: &'a mut View,
    /// Identifies the session in calls to the cluster.
    pub(super) session: &'a str,
    pub(super) message: &'a str,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    /// Set when the prompt has resumed the session. Closing the session in the editor may then stop it.
    pub(super) has_started: &'a Cell<bool>,
}

/// The progress of a prompt.
#[derive(Default)]
struct Progress {
    /// None until the message is sent.
    turn: Option<Turn>,
    /// This prompt has resumed the session without the message, which was too long to be part of the resume request.
    was_resumed: bool,
    cancelled_at: Option<Instant>,
    /// The last reason for waiting that the editor was shown.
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
        // Completes once a cancellation has been waiting for too long.
        let give_up = async {
            while !is_cancelled() {
                tokio::time::sleep(POLL_MAX).await;
            }
            tokio::time::sleep(CANCEL_TIMEOUT).await;
        };
        let outcome = tokio::select! {
            outcome = Box::pin(self.run_turn()) => outcome,
            () = give_up => Err(Failure::new(Exit::Timeout, "the session has not stopped, and may go on")
                .cause("it is not running, or cannot be reached")
                .next(format!("stratavore kill {}", self.session))),
        };
        self.view.expects_echo = false;
        // ACP requires a cancelled prompt to end with `Cancelled`, and not with an error.
        if is_cancelled() {
            outcome.err().inspect(|failure| self.view.note(&failure.render()));
            return Ok(StopReason::Cancelled);
        }
        outcome.map(|()| StopReason::EndTurn)
    }

    async fn run_turn(&mut self) -> Result<()> {
        let (mut progress, mut questions) = (Progress::default(), Questions::new(self.editor));
        let mut active_at = Instant::now();
        loop {
            match Box::pin(self.poll(&mut questions)).await {
                Ok((session, has_new_entries)) => {
                    if has_new_entries {
                        active_at = Instant::now();
                    }
                    self.report_blocked(&mut progress, why_blocked(&session));
                    if Box::pin(self.step(&mut progress, &session)).await? {
                        return Ok(());
                    }
                }
                Err(failure) if chat::is_transient(&failure) => {
                    self.report_blocked(&mut progress, "the cluster does not answer; still trying".into());
                }
                Err(failure) => return Err(failure),
            }
            // The editor ends the pause early when it answers a question or cancels.
            let pause = (active_at.elapsed() / 20).clamp(POLL_MIN, POLL_MAX);
            tokio::time::timeout(pause, self.editor.wakeup.notified()).await.ok();
        }
    }

    /// Reads the session's record, shows new conversation entries, and updates the questions. Returns the record, and whether there were
    /// new entries.
    ///
    /// The record is read first. A host stores the conversation before it updates the record, so all entries of a turn that the record
    /// reports as ended are shown.
    async fn poll(&mut self, questions: &mut Questions<'_>) -> Result<(Session, bool)> {
        let session = session::get(self.app, self.session).await?;
        let has_new_entries = Box::pin(self.view.show_new_records(self.app, &session)).await?;
        if !(self.is_cancelled)() {
            Box::pin(questions.sync(self.app, &session, self.view)).await?;
        }
        Ok((session, has_new_entries))
    }

    /// Tells the editor why the session is blocked, once that has lasted a while. An empty `why` means that it is not blocked.
    fn report_blocked(&self, progress: &mut Progress, why: String) {
        if why.is_empty() {
            progress.blocked_since = None;
        } else if progress.blocked_since.get_or_insert_with(Instant::now).elapsed() >= REPORT_BLOCKED_AFTER
            && why != progress.reported_reason
        {
            self.view.note(&why);
            progress.reported_reason = why;
        }
    }

    /// Sends the message or a cancellation if one is due. Returns true when the prompt is over.
    async fn step(&mut self, progress: &mut Progress, session: &Session) -> Result<bool> {
        let (app, is_cancelled) = (self.app, (self.is_cancelled)());
        let Some(turn) = &mut progress.turn else {
            if !is_cancelled && !chat::is_busy(session) {
                Box::pin(self.send(progress, session)).await?;
            }
            return Ok(is_cancelled);
        };
        if turn.is_over(session, Instant::now()) && !Box::pin(is_runner_stopping(app, session)).await {
            let since_start = false;
            if let Err(failure) = Box::pin(self.view.show_changes(app, session, since_start)).await {
                self.view.note(&failure.render());
            }
            return if is_cancelled { Ok(true) } else { check_finished(turn, session).map(|()| true) };
        }
        if is_cancelled && progress.cancelled_at.is_none_or(|at| at.elapsed() > CANCEL_INTERVAL) {
            // A cancelled turn may end without raising the session's count of turns.
            (turn.may_be_uncounted, progress.cancelled_at) = (true, Some(Instant::now()));
            // A session that is not running yet gets the cancellation at the next attempt.
            Box::pin(chat::send_order(app, session, &ChatCommand::Cancel)).await.ok();
        }
        Ok(false)
    }

    /// Sends the message. A session that is not live is resumed, with the message if that fits into the resume request.
    async fn send(&mut self, progress: &mut Progress, session: &Session) -> Result<()> {
        // If the session has ended again before it got the message, give up. Otherwise it would be resumed endlessly.
        if !session.live && progress.was_resumed {
            return Err(unfinished_turn(session));
        }
        let no_queue = false;
        if session.live || self.message.len() <= FIRST_MESSAGE_BYTES_MAX {
            let turn = Box::pin(chat::send_message(self.app, session, self.message, no_queue)).await?;
            progress.turn = Some(turn);
            self.view.expects_echo = true;
        } else {
            Box::pin(resume::as_chat(self.app, &session.id, None, no_queue)).await?;
            progress.was_resumed = true;
        }
        self.has_started.set(self.has_started.get() || !session.live);
        Ok(())
    }

    async fn pull(&mut self, branch: Option<&str>) -> Result<StopReason> {
        let args = pull::PullArgs::of(self.session, branch);
        self.view.note(&Box::pin(pull::pull_session(self.app, &self.view.cwd, args)).await?.0);
        Ok(StopReason::EndTurn)
    }

    /// Handles `/diff`. The host of a live session is first asked for a checkpoint, a snapshot of the session's present files.
    async fn diff(&mut self) -> Result<StopReason> {
        let session = session::get(self.app, self.session).await?;
        if session.live
            && Box::pin(tunnel::run_on_host(self.app, &session, Purpose::Checkpoint(true))).await.is_err()
        {
            self.view.note("its host cannot store the current files, so these are from its last checkpoint");
        }
        Box::pin(self.view.show_new_records(self.app, &session)).await?;
        let since_start = true;
        if !Box::pin(self.view.show_changes(self.app, &session, since_start)).await? {
            self.view.note("no files have changed");
        }
        Ok(StopReason::EndTurn)
    }
}

/// Whether the session's runner may be stopping, as it does for a move to another host. The session then looks idle, but continues its
/// turn on the new host.
async fn is_runner_stopping(app: &App, session: &Session) -> bool {
    let is_running =
        |found: GetRunnerResponse| found.runner.is_some_and(|runner| runner.state() == RunnerState::Running);
    session.live && !describe::get(app, &session.runner).await.is_ok_and(is_running)
}

/// Why the session is blocked; empty while it makes progress.
fn why_blocked(session: &Session) -> String {
    let name = &session.name;
    match session.state.as_str() {
        "pending" => {
            format!("{name} waits for a host or a place in the quota; why: stratavore explain {name}")
        }
        "lost" => format!("{name} lost its host; it resumes when the host is back, or on another one"),
        "parked" => format!("{name} is parked: {}", session::summary(session).detail),
        "throttled" => format!("{name} waits for the rate limit of its provider"),
        _ => String::new(),
    }
}

fn check_finished(turn: &Turn, session: &Session) -> Result<()> {
    if session.state == "failed" || !turn.has_happened(session) {
        Err(unfinished_turn(session))
    } else {
        Ok(())
    }
}

fn unfinished_turn(session: &Session) -> Failure {
    let cause = match session.state.as_str() {
        "failed" => session::summary(session).detail,
        "idle" => "the message has not reached it, or was lost with its host".into(),
        _ => "it was stopped".into(),
    };
    Failure::new(Exit::Generic, format!("{} has not finished the turn", session.name))
        .cause(cause)
        .next(format!("send the prompt again, or see stratavore logs {}", session.name))
}
