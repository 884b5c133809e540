//! The replicated command `AdoptSession` copies a session's record from the session store into the replicated state (rule S3 in
//! docs/protocol.md). A *session* is one conversation of a coding agent, with its files. The *session store* is where the nodes
//! keep these conversations and files. It is separate from the replicated state, which holds only one small record, or *row*, for
//! each session.
//!
//! A session has no row if it was imported, if it has not been used for a long time, or if the cluster was restored from a backup
//! that is older than the session.

use crate::audit::Arguments;
use crate::command::{BacklogRefusal, CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::limits::check_spec;
use crate::reply::Reply;
use crate::session::SessionRecord;
use crate::tx::Tx;

/// Creates the session's row. An existing row is updated if the session store knows a later epoch of the session than the row does.
/// A *runner* is the program that runs the session on a host. Each start of a runner begins a new *epoch* of the session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AdoptSession {
    /// The session as a node has read it from the session store.
    pub session: SessionRecord,
}

impl CommandHandler for AdoptSession {
    const NAME: &'static str = "adopt_session";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;
    /// The command is refused while too many events are waiting to be exported from the cluster.
    const BACKLOG_REFUSAL: BacklogRefusal = BacklogRefusal::WhenFull;

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("session", self.session.id);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // `spec` says how to start the session's runner. `summary` is the status that the session's host last reported.
        check_spec(tx.state(), &self.session.spec)?;
        let from_store =
            SessionRecord { summary: self.session.summary.truncated(tx.state()), ..self.session.clone() };
        // A *resume point* is the place from which an epoch continues the conversation. A `SessionRecord` holds only the resume
        // point of its newest epoch.
        let newest_epoch = |session: &SessionRecord| session.resume_point.map(|point| point.epoch);
        let session = match tx.state().session(from_store.id) {
            None => SessionRecord { active_at: tx.now(), ..from_store },
            // The row is older than the session store's data, which happens when the cluster was restored from a backup. If a
            // runner currently runs the session, the row keeps that runner, because a session has at most one (rule S1).
            Some(row) if !row.deleted && newest_epoch(row) < newest_epoch(&from_store) => {
                let runner = row.owning_runner(tx.state()).map(|owner| owner.id).or(from_store.runner);
                SessionRecord {
                    runner,
                    resume_point: from_store.resume_point,
                    summary: from_store.summary,
                    ..row.clone()
                }
            }
            Some(_) => return Ok(Success::done(Reply::Done)),
        };
        tx.emit_session_event(EventKind::SessionAdopted, &session);
        tx.put(session.into());
        Ok(Success::done(Reply::Done))
    }
}
