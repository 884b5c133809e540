//! The replicated command `MoveSession`, which implements `stratavore move`.
//!
//! A move stops the session's runner, its *owner*, and the cluster then starts it again, with the same id, on another host.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use super::restart::cancel_back_off;
use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::migration::OldRule;
use crate::runner::lifecycle::{AfterStop, ask_to_stop};
use crate::runner::restart::Retry;
use crate::runner::{RunnerRecord, Want};
use crate::session::{SessionState, owner, require_session};
use crate::state::canonical::Format;
use crate::state::query::resolve_host;

/// Moves a running session to `host`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MoveSession {
    pub session: Uuid,
    /// The name or id of the host to move to.
    pub host: String,
    /// Move even if that leaves work behind.
    #[serde(skip_serializing_if = "crate::state::canonical::is_zero")]
    pub accept_loss: bool,
}

impl CommandHandler for MoveSession {
    const NAME: &'static str = "move_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    // The command is also refused when too many of the cluster's events still wait for export to Postgres or RabbitMQ.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
        audit.add_quoted("host", [&self.host]);
        if self.accept_loss {
            audit.add("accept_loss", true);
        }
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let mut session = require_session(state, self.session)?.clone();
        let host = resolve_host(state, &self.host)?;
        // A session is lost if its host does not answer. The session might still be running there, so it must not start
        // elsewhere. `check_no_owner` is called only for its error message, which explains this to the user.
        if session.shown_state(state) == SessionState::Lost {
            session.check_no_owner(state)?;
        }
        // The session can move only if its owner is meant to keep running or to restart.
        let owner =
            session.owning_runner(state).filter(|owner| owner.want == Want::Run || owner.restart_wanted);
        let Some(mut runner) = owner.cloned() else {
            let advice = format!("stratavore resume {} --host {}", session.name, host.name);
            return Err(Rejected::new(
                Code::RunnerEnded,
                format!("session {} is not running", session.name),
                advice,
            ));
        };
        runner.check_not_paused()?;
        // The session is already on the requested host, and is not being stopped.
        let is_there = runner.host == Some(host.id) && runner.want == Want::Run;
        // A session that has been placed on the host might still wait for its last one.
        if self.accept_loss && session.resume_point.is_some_and(|point| point.host != host.id) {
            session.accept_loss(state);
        }
        let advice = "remove the cause and move it again; or add --accept-loss to move it without that work";
        session.check_leaves_no_work(state, host.id, advice)?;
        if is_there {
            if state.session(session.id) != Some(&session) {
                tx.put(session.into());
            }
            return Ok(Success::done(Reply::Done));
        }
        owner::check_fits_on_host(state, &session, &runner.spec, host)?;
        session.requested_host = Some(host.id);
        // A pinned runner is restricted to one host, so it must be pinned to the new host instead.
        if runner.pinned.is_some() {
            runner.pinned = session.requested_host;
            Arc::make_mut(&mut runner.spec).host = host.name.to_string();
            session.spec = Arc::clone(&runner.spec);
            tx.put_runner(runner.clone());
        }
        tx.emit_session_event(EventKind::SessionMoved, &session);
        tx.put(session.into());
        // A runner that is not on any host at the moment does not need to be stopped.
        if runner.state.is_placed() {
            let force = false;
            ask_to_stop(tx, runner, force, AfterStop::Move);
        } else if !tx.state().has_old_rule(OldRule::FirstBackOff) {
            let retry = runner.retry.clone().map(Retry::reset_counts);
            cancel_back_off(tx, RunnerRecord { retry, ..runner });
        }
        Ok(Success::done(Reply::Done))
    }
}
