//! S2: fixes the point at which an epoch resumes the conversation, before its program starts.

use uuid::Uuid;

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::id::Epoch;
use crate::reply::{Code, Rejected, Reply};
use crate::session::{Joint, Point, known};
use crate::tx::Tx;

/// The first one for an epoch counts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JoinSession {
    pub session: Uuid,
    pub epoch: Epoch,
    /// The end of what a majority of the stores has.
    pub after: Option<Point>,
}

impl Body for JoinSession {
    const NAME: &'static str = "join_session";
    const WHO: Who = Who::Nodes;
    const SINCE: u32 = REVISED_SINCE;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let mut session = known(tx.state(), self.session)?.clone();
        let owner = session.owner(tx.state()).filter(|owner| owner.epoch == Some(self.epoch));
        let Some(host) = owner.and_then(|owner| owner.host) else {
            return Err(Rejected::new(Code::Fenced, format!("epoch {} is over", self.epoch), ""));
        };
        if session.joint.is_none_or(|joint| joint.epoch != self.epoch) {
            session.joint = Some(Joint { epoch: self.epoch, host, after: self.after, at: tx.now() });
            session.wish = None;
            session.summary.closed = false;
            session.summary.activity = "starting".into();
            session.summary.detail.clear();
            tx.put(session.into());
        }
        Ok(Success::done(Reply::Done))
    }
}
