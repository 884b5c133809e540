//! One prompt: wait until the session is free, send the message, and show what happens until its turn is over. Everything is read from
//! the store and the state, so it continues through any node and on any host.

use std::cell::Cell;
use std::time::{Duration, Instant};

use agent_client_protocol_schema::v1::{AvailableCommand, StopReason};
use stratavore_adapter::Order;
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

/// The poll interval, which grows the longer nothing has happened.
const LOOK_MIN: Duration = Duration::from_millis(100);
const LOOK_MAX: Duration = Duration::from_secs(1);
/// Every start is pending for a moment, and every election is over in a few.
const WORTH_A_NOTE: Duration = Duration::from_secs(3);
/// A program that has only just got the message may miss the first cancellation.
const CANCEL_AGAIN: Duration = Duration::from_secs(2);
/// After this the editor gets its reply although the session has not stopped.
const CANCEL_TIMEOUT: Duration = Duration::from_secs(60);

pub(super) fn commands() -> Vec<AvailableCommand> {
    vec![
        AvailableCommand::new("pull", "Bring the session's work here as a branch: /pull [BRANCH]"),
        AvailableCommand::new("diff", "Show all that the session has changed"),
    ]
}

pub(super) struct Prompt<'a> {
    pub(super) app: &'a App,
    pub(super) editor: &'a Editor,
    pub(super) view: &'a mut View,
    pub(super) session: &'a str,
    pub(super) message: &'a str,
    pub(super) is_cancelled: &'a dyn Fn() -> bool,
    /// Set when the prompt has resumed the session.
    pub(super) has_started: &'a Cell<bool>,
}

/// How far a prompt has come.
#[derive(Default)]
struct Progress {
    /// None until the message is sent.
    turn: Option<Turn>,
    was_woken: bool,
    cancelled_at: Option<Instant>,
    /// Why it waits, as the editor was last told.
    noted: String,
    hindered_since: Option<Instant>,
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
        let overdue = async {
            while !is_cancelled() {
                tokio::time::sleep(LOOK_MAX).await;
            }
            tokio::time::sleep(CANCEL_TIMEOUT).await;
        };
        let outcome = tokio::select! {
            outcome = Box::pin(self.converse()) => outcome,
            () = overdue => Err(Failure::new(Exit::Timeout, "the session has not stopped, and may go on")
                .cause("it is not running, or cannot be reached")
                .next(format!("stratavore kill {}", self.session))),
        };
        self.view.expects_echo = false;
        // The protocol wants no error for a prompt that was cancelled.
        if is_cancelled() {
            outcome.err().inspect(|failure| self.view.note(&failure.render()));
            return Ok(StopReason::Cancelled);
        }
        outcome.map(|()| StopReason::EndTurn)
    }

    async fn converse(&mut self) -> Result<()> {
        let (mut progress, mut questions) = (Progress::default(), Questions::new(self.editor));
        let mut active_at = Instant::now();
        loop {
            match Box::pin(self.look(&mut questions)).await {
                Ok((session, has_news)) => {
                    if has_news {
                        active_at = Instant::now();
                    }
                    self.tell_why(&mut progress, hindrance(&session));
                    if Box::pin(self.step(&mut progress, &session)).await? {
                        return Ok(());
                    }
                }
                Err(failure) if chat::is_passing(&failure) => {
                    self.tell_why(&mut progress, "the cluster does not answer; still trying".into());
                }
                Err(failure) => return Err(failure),
            }
            let pause = (active_at.elapsed() / 20).clamp(LOOK_MIN, LOOK_MAX);
            tokio::time::timeout(pause, self.editor.news.notified()).await.ok();
        }
    }

    /// The row first: a host stores the journal before it updates the row.
    async fn look(&mut self, questions: &mut Questions<'_>) -> Result<(Session, bool)> {
        let session = session::get(self.app, self.session).await?;
        let has_news = Box::pin(self.view.follow(self.app, &session)).await?;
        if !(self.is_cancelled)() {
            Box::pin(questions.tend(self.app, &session, self.view)).await?;
        }
        Ok((session, has_news))
    }

    fn tell_why(&self, progress: &mut Progress, why: String) {
        if why.is_empty() {
            progress.hindered_since = None;
        } else if progress.hindered_since.get_or_insert_with(Instant::now).elapsed() >= WORTH_A_NOTE
            && why != progress.noted
        {
            self.view.note(&why);
            progress.noted = why;
        }
    }

    /// True when the prompt is over.
    async fn step(&mut self, progress: &mut Progress, session: &Session) -> Result<bool> {
        let (app, is_cancelled) = (self.app, (self.is_cancelled)());
        let Some(turn) = &mut progress.turn else {
            if !is_cancelled && !chat::is_busy(session) {
                Box::pin(self.send(progress, session)).await?;
            }
            return Ok(is_cancelled);
        };
        if turn.is_over(session, Instant::now()) && !Box::pin(is_leaving(app, session)).await {
            if let Err(failure) = Box::pin(self.view.changes(app, session, false)).await {
                self.view.note(&failure.render());
            }
            return if is_cancelled { Ok(true) } else { verdict(turn, session).map(|()| true) };
        }
        if is_cancelled && progress.cancelled_at.is_none_or(|at| at.elapsed() > CANCEL_AGAIN) {
            (turn.may_go_uncounted, progress.cancelled_at) = (true, Some(Instant::now()));
            // A session that is not running yet gets the cancellation at the next attempt.
            Box::pin(chat::order(app, session, &Order::Cancel)).await.ok();
        }
        Ok(false)
    }

    async fn send(&mut self, progress: &mut Progress, session: &Session) -> Result<()> {
        // A session that has ended before its first message would be started again and again.
        if !session.live && progress.was_woken {
            return Err(ended(session));
        }
        if session.live || self.message.len() <= FIRST_MESSAGE_BYTES_MAX {
            progress.turn = Some(Box::pin(chat::tell(self.app, session, self.message, false)).await?);
            self.view.expects_echo = true;
        } else {
            Box::pin(resume::as_chat(self.app, &session.id, None, false)).await?;
            progress.was_woken = true;
        }
        self.has_started.set(self.has_started.get() || !session.live);
        Ok(())
    }

    async fn pull(&mut self, branch: Option<&str>) -> Result<StopReason> {
        let args = pull::PullArgs::of(self.session, branch);
        self.view.note(&Box::pin(pull::bring(self.app, &self.view.cwd, args)).await?.0);
        Ok(StopReason::EndTurn)
    }

    async fn diff(&mut self) -> Result<StopReason> {
        let session = session::get(self.app, self.session).await?;
        if session.live
            && Box::pin(tunnel::order(self.app, &session, Purpose::Checkpoint(true))).await.is_err()
        {
            self.view.note("its host cannot store the present files, so these are from its last checkpoint");
        }
        Box::pin(self.view.follow(self.app, &session)).await?;
        if !Box::pin(self.view.changes(self.app, &session, true)).await? {
            self.view.note("no file is changed");
        }
        Ok(StopReason::EndTurn)
    }
}

/// A program that is stopped for a move ends its turn, too, and resumes it on the next host.
async fn is_leaving(app: &App, session: &Session) -> bool {
    let is_running =
        |found: GetRunnerResponse| found.runner.is_some_and(|it| it.state() == RunnerState::Running);
    session.live && !describe::get(app, &session.runner).await.is_ok_and(is_running)
}

/// Why the session is blocked; empty while it makes progress.
fn hindrance(session: &Session) -> String {
    let name = &session.name;
    match session.state.as_str() {
        "pending" => {
            format!("{name} waits for a host or a place in the quota; why: stratavore explain {name}")
        }
        "lost" => format!("the host of {name} does not answer; it goes on when that is back, or elsewhere"),
        "parked" => format!("{name} is parked: {}", session::summary(session).detail),
        "throttled" => format!("{name} waits for the rate limit of its provider"),
        _ => String::new(),
    }
}

fn verdict(turn: &Turn, session: &Session) -> Result<()> {
    if session.state == "failed" || !turn.has_happened(session) { Err(ended(session)) } else { Ok(()) }
}

fn ended(session: &Session) -> Failure {
    let cause = match session.state.as_str() {
        "failed" => session::summary(session).detail,
        "idle" => "the message has not reached it, or was lost with its host".into(),
        _ => "it was stopped".into(),
    };
    Failure::new(Exit::Generic, format!("{} has not finished the turn", session.name))
        .cause(cause)
        .next(format!("send the prompt again, or see stratavore logs {}", session.name))
}
