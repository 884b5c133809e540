//! `stratavore move`: the same runner, with a new epoch on another host.

use std::sync::Arc;

use serde::Serialize;
use uuid::Uuid;

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, Growth, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::lifecycle::{After, ask_to_stop};
use crate::query::resolve_host;
use crate::reply::{Code, Rejected, Reply};
use crate::runner::Want;
use crate::session::{known, owner};
use crate::tx::Tx;

/// Stops a live session, to resume it on a host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct MoveSession {
    pub session: Uuid,
    /// Name or id.
    pub host: String,
}

impl Body for MoveSession {
    const NAME: &'static str = "move_session";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;
    const GROWTH: Growth = Growth::Start;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.add("session", self.session);
        audit.words("host", [&self.host]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let state = tx.state();
        let mut session = known(state, self.session)?.clone();
        let host = resolve_host(state, &self.host)?;
        if session.shown_state(state) == "lost" {
            session.check_rests(state)?;
        }
        let owner = session.owner(state).filter(|owner| owner.want == Want::Run || owner.restart_wanted);
        let Some(mut runner) = owner.cloned() else {
            let next = format!("stratavore resume {} --host {}", session.name, host.name);
            return Err(Rejected::new(
                Code::RunnerEnded,
                format!("session {} does not run", session.name),
                next,
            ));
        };
        if runner.host == Some(host.id) && runner.want == Want::Run {
            return Ok(Success::done(Reply::Done));
        }
        owner::check_fits(state, &session, &runner.spec, host)?;
        session.wish = Some(host.id);
        if runner.pinned.is_some() {
            runner.pinned = session.wish;
            Arc::make_mut(&mut runner.spec).host = host.name.to_string();
            session.spec = Arc::clone(&runner.spec);
            tx.put_runner(runner.clone());
        }
        tx.session_event(EventKind::SessionMoved, &session);
        tx.put(session.into());
        if runner.state.is_placed() {
            ask_to_stop(tx, runner, false, After::Move);
        }
        Ok(Success::done(Reply::Done))
    }
}
