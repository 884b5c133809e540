//! The replicated command `AdoptSession` creates the row for a session that exists only in the store (rule S3 in docs/protocol.md). The
//! store is where the nodes keep conversations and files, outside the replicated state. A session has no row if it was imported, has been
//! unused for long, or is newer than a restored backup.

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::limits::check_spec;
use crate::reply::Reply;
use crate::session::SessionRecord;
use crate::tx::Tx;

/// Creates or updates the row. It changes nothing if the row already reflects the same epoch (one start of a runner) or a later one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptSession {
    /// The session as a node has read it from the store.
    pub session: SessionRecord,
}

impl CommandHandler for AdoptSession {
    const NAME: &'static str = "adopt_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    /// The command is refused when the backlog of events that wait for export is full.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session.id);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        check_spec(tx.state(), &self.session.spec)?;
        let stored = SessionRecord { summary: self.session.summary.truncated(), ..self.session.clone() };
        let epoch = |session: &SessionRecord| session.resume_point.map(|point| point.epoch);
        let session = match tx.state().session(stored.id) {
            None => SessionRecord { active_at: tx.now(), ..stored },
            // The row is outdated because it comes from a backup. If a runner currently runs the session, keep that runner (rule S1).
            Some(row) if !row.deleted && epoch(row) < epoch(&stored) => {
                let runner = row.owner(tx.state()).map(|owner| owner.id).or(stored.runner);
                SessionRecord {
                    runner,
                    resume_point: stored.resume_point,
                    summary: stored.summary,
                    ..row.clone()
                }
            }
            Some(_) => return Ok(Success::done(Reply::Done)),
        };
        tx.session_event(EventKind::SessionAdopted, &session);
        tx.put(session.into());
        Ok(Success::done(Reply::Done))
    }
}
