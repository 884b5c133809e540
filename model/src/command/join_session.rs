//! The replicated command `JoinSession` fixes a session's resume point: the position in the stored conversation from which a new epoch (one
//! start of its runner) continues (rule S2 in docs/protocol.md). A node proposes it before the agent program starts.

use uuid::Uuid;

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::id::Epoch;
use crate::reply::{Code, Rejected, Reply};
use crate::session::{Point, ResumePoint, known_session};
use crate::tx::Tx;

/// Sets the resume point. Only the first command for an epoch has an effect.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSession {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The end of the conversation that a majority of the nodes has stored.
    pub after: Option<Point>,
}

impl CommandHandler for JoinSession {
    const NAME: &'static str = "join_session";
    const ALLOWED_SENDERS: Senders = Senders::Nodes;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut session = known_session(tx.state(), self.session)?.clone();
        let owner = session.owner(tx.state()).filter(|owner| owner.epoch == Some(self.epoch));
        let Some(host) = owner.and_then(|owner| owner.host) else {
            return Err(Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""));
        };
        if session.resume_point.is_none_or(|joint| joint.epoch != self.epoch) {
            session.resume_point =
                Some(ResumePoint { epoch: self.epoch, host, after: self.after, at: tx.now() });
            session.requested_host = None;
            session.summary.closed = false;
            session.summary.activity = "starting".into();
            session.summary.detail.clear();
            tx.put(session.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
