//! Creates a row for a session that only the store knows: imported, resting for long, or newer than a backup (S3).

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, Growth, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::limits::check_spec;
use crate::reply::Reply;
use crate::session::SessionRecord;
use crate::tx::Tx;

/// Changes nothing where the row knows that epoch, or a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptSession {
    /// As a node has read it from the store.
    pub session: SessionRecord,
}

impl Body for AdoptSession {
    const NAME: &'static str = "adopt_session";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;
    const GROWTH: Growth = Growth::Optional;

    fn tell(&self, audit: &mut Arguments) {
        audit.add("session", self.session.id);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_spec(tx.state(), &self.session.spec)?;
        let found = SessionRecord { summary: self.session.summary.bounded(), ..self.session.clone() };
        let epoch = |session: &SessionRecord| session.joint.map(|joint| joint.epoch);
        let session = match tx.state().session(found.id) {
            None => SessionRecord { active_at: tx.now(), ..found },
            // The row is from a backup. S1: if it has an owner, keep that owner.
            Some(row) if !row.deleted && epoch(row) < epoch(&found) => {
                let runner = row.owner(tx.state()).map(|owner| owner.id).or(found.runner);
                SessionRecord { runner, joint: found.joint, summary: found.summary, ..row.clone() }
            }
            Some(_) => return Ok(Success::done(Reply::Done)),
        };
        tx.session_event(EventKind::SessionAdopted, &session);
        tx.put(session.into());
        Ok(Success::done(Reply::Done))
    }
}
