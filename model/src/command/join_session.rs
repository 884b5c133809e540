//! The replicated command `JoinSession` connects a new epoch of a session to the conversation so far.
//!
//! The command sets the resume point, which is the position in the stored conversation from which the epoch continues (rule S2 in
//! docs/internals/protocol.md). A node proposes the command before the coding agent starts.

use uuid::Uuid;

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::id::{Epoch, HostId};
use crate::migration::OldRule;
use crate::session::{JournalPosition, ResumePoint, SessionRecord, SessionState, require_session};

/// Sets the resume point. Only the first command for an epoch has an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSession {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The resume point: the end of the part of the conversation that a majority of the nodes has stored.
    pub after: Option<JournalPosition>,
}

impl JoinSession {
    fn leave_previous_host(tx: &mut Tx<'_>, session: &mut SessionRecord, host: HostId) {
        // A problem of the previous host must not keep the session on this one.
        if session.resume_point.is_some_and(|point| point.host != host) {
            crate::pool::record_departure(tx, session);
            session.leave_unsaved_work(tx.state());
        }
        crate::migration::hosts::withdraw_launch_message(tx, session, host);
    }
}

impl CommandHandler for JoinSession {
    const NAME: &'static str = "join_session";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut session = require_session(tx.state(), self.session)?.clone();
        // The owner is the runner that currently runs the session.
        let owner = session.owning_runner(tx.state()).filter(|owner| owner.epoch == Some(self.epoch));
        let Some(host) = owner.and_then(|owner| owner.host) else {
            // `Fenced` tells the sender that its epoch is no longer the current one.
            return Err(Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""));
        };
        if session.resume_point.is_none_or(|point| point.epoch != self.epoch) {
            if !tx.state().has_old_rule(OldRule::NoUnsavedWork) {
                Self::leave_previous_host(tx, &mut session, host);
            }
            session.resume_point =
                Some(ResumePoint { epoch: self.epoch, host, after: self.after, at: tx.now() });
            // A user can request a host for the session's next epoch. That epoch has now begun, so the request is obsolete.
            session.requested_host = None;
            // Reset `summary`, which still holds the status that the previous epoch reported. `closed` would mean that the session's
            // latest epoch has ended and all of its data is saved.
            session.summary.closed = false;
            session.summary.activity = SessionState::Starting.as_str().into();
            session.summary.detail.clear();
            if let Some(start) = &mut session.summary.start {
                (start.phases, start.waits_for, start.notes) = Default::default();
            }
            tx.put(session.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
