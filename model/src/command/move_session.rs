//! The replicated command `MoveSession`, behind `stratavore move`. It stops a session's runner so that the same runner starts again on
//! another host.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::lifecycle::{AfterStop, ask_to_stop};
use crate::query::resolve_host;
use crate::reply::{Code, Rejected, Reply};
use crate::runner::Want;
use crate::session::{known_session, owner};
use crate::tx::Tx;

/// Moves a live session to `host`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MoveSession {
    pub session: Uuid,
    /// Name or id.
    pub host: String,
}

impl CommandHandler for MoveSession {
    const NAME: &'static str = "move_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenNearlyFull;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
        audit.add_quoted("host", [&self.host]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let mut session = known_session(state, self.session)?.clone();
        let host = resolve_host(state, &self.host)?;
        // A lost session may still run on its silent host. The check then fails with an error that says so.
        if session.shown_state(state) == "lost" {
            session.check_no_owner(state)?;
        }
        // The owner is the runner that runs the session. It must be meant to keep running, or to start again.
        let owner = session.owner(state).filter(|owner| owner.want == Want::Run || owner.restart_wanted);
        let Some(mut runner) = owner.cloned() else {
            let next = format!("stratavore resume {} --host {}", session.name, host.name);
            return Err(Rejected::new(
                Code::RunnerEnded,
                format!("session {} is not running", session.name),
                next,
            ));
        };
        if runner.host == Some(host.id) && runner.want == Want::Run {
            return Ok(Success::done(Reply::Done));
        }
        owner::check_fits(state, &session, &runner.spec, host)?;
        session.requested_host = Some(host.id);
        // A pinned runner may run on one host only, so the pin moves too.
        if runner.pinned.is_some() {
            runner.pinned = session.requested_host;
            Arc::make_mut(&mut runner.spec).host = host.name.to_string();
            session.spec = Arc::clone(&runner.spec);
            tx.put_runner(runner.clone());
        }
        tx.session_event(EventKind::SessionMoved, &session);
        tx.put(session.into());
        if runner.state.is_placed() {
            let force = false;
            ask_to_stop(tx, runner, force, AfterStop::Move);
        }
        Ok(Success::done(Reply::Done))
    }
}
