//! A host's reports about its sessions, batched in one entry.

use uuid::Uuid;

use crate::command::{Body, CommandResult, REVISED_SINCE, Success, Who};
use crate::event::EventKind;
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::reply::Reply;
use crate::session::{Summary, known};
use crate::tx::Tx;

/// One session as its host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionNote {
    pub session: Uuid,
    pub epoch: Epoch,
    pub summary: Summary,
}

/// S6: sent after the data it refers to is stored.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteSessions {
    pub host: HostId,
    pub notes: Vec<SessionNote>,
}

impl Body for NoteSessions {
    const NAME: &'static str = "note_sessions";
    const WHO: Who = Who::ByContent;
    const SINCE: u32 = REVISED_SINCE;

    fn may(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.notes.iter().for_each(|note| self.take(tx, note));
        Ok(Success::done(Reply::Done))
    }
}

impl NoteSessions {
    fn take(&self, tx: &mut Tx<'_>, note: &SessionNote) {
        let Ok(mut session) = known(tx.state(), note.session).cloned() else { return };
        let Some(joint) = session.joint else { return };
        if note.epoch < joint.epoch {
            session.summary.apart = true;
            return tx.put(session.into());
        }
        let said = note.summary.bounded();
        let summary = if said.tree.is_empty() {
            // It ended before it had its files, and knows nothing of the conversation.
            Summary {
                activity: said.activity,
                detail: said.detail,
                closed: said.closed,
                ..session.summary.clone()
            }
        } else {
            Summary { apart: session.summary.apart || said.apart, ..said }
        };
        if (note.epoch, self.host) != (joint.epoch, joint.host) || summary == session.summary {
            return;
        }
        let before = std::mem::replace(&mut session.summary, summary);
        let now = &session.summary;
        let became = |word: &str| now.activity == word && before.activity != word;
        for (happened, kind) in [
            (now.turns > before.turns, EventKind::SessionTurnEnded),
            (became("waiting"), EventKind::SessionWaited),
            (became("failed"), EventKind::SessionFailed),
            (became("parked"), EventKind::SessionParked),
            (now.closed && !before.closed, EventKind::SessionStored),
        ] {
            if happened {
                tx.session_event(kind, &session);
            }
        }
        session.active_at = tx.now();
        tx.put(session.into());
    }
}
