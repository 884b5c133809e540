//! `stratavore inbox policy remove`.

use crate::audit::Arguments;
use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who, hash};
use crate::event::EventKind;
use crate::limits::bounded;
use crate::reply::{Code, Rejected, Reply};
use crate::row::RowKey;
use crate::tx::Tx;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemovePolicy {
    pub id: String,
}

impl Body for RemovePolicy {
    const NAME: &'static str = "remove_policy";
    const WHO: Who = Who::People;
    const SINCE: u32 = REVISED_SINCE;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(&self.id)
    }

    fn tell(&self, audit: &mut Arguments) {
        audit.words("policy", [&self.id]);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let Some(project) = tx.state().policy(&self.id).map(|rule| rule.project.clone()) else {
            let message = format!("there is no policy {:?}", bounded(&self.id));
            return Err(Rejected::new(
                Code::PolicyNotFound,
                message,
                "`stratavore inbox policy list` shows them",
            ));
        };
        tx.remove(RowKey::Policy(self.id.clone()));
        match project {
            Some(project) => tx.project_event(EventKind::PolicyRemoved, &project, &self.id),
            None => tx.event(EventKind::PolicyRemoved, &self.id),
        }
        Ok(Success::done(Reply::Done))
    }
}
