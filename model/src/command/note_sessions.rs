//! The replicated command `NoteSessions` carries a host's summaries of its sessions, and emits events for what has changed. An epoch is one
//! start of a runner. Only a summary of the session's newest epoch is stored. A summary of an earlier epoch comes from a host that went on
//! working after the session had moved. It just marks the session as having *side data*: stored work that is not part of the conversation.

use uuid::Uuid;

use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6};
use crate::event::EventKind;
use crate::id::{Epoch, HostId};
use crate::identity::Actor;
use crate::reply::Reply;
use crate::session::{Summary, known_session};
use crate::tx::Tx;

/// One session as its host sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct SessionNote {
    pub session: Uuid,
    pub epoch: Epoch,
    pub summary: Summary,
}

/// A host sends this only after it has saved the data that the summaries refer to (rule S6 in docs/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteSessions {
    pub host: HostId,
    pub notes: Vec<SessionNote>,
}

impl CommandHandler for NoteSessions {
    const NAME: &'static str = "note_sessions";
    const ALLOWED_SENDERS: Senders = Senders::Custom;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn is_allowed_for(&self, actor: &Actor) -> bool {
        *actor == Actor::Host(self.host)
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        self.notes.iter().for_each(|note| self.apply_note(tx, note));
        Ok(Success::done(Reply::Done))
    }
}

impl NoteSessions {
    fn apply_note(&self, tx: &mut Tx<'_>, note: &SessionNote) {
        let Ok(mut session) = known_session(tx.state(), note.session).cloned() else { return };
        // The resume point names the newest epoch and its host.
        let Some(newest) = session.resume_point else { return };
        if note.epoch < newest.epoch {
            session.summary.has_side_data = true;
            return tx.put(session.into());
        }
        let reported = note.summary.truncated();
        let summary = if reported.tree.is_empty() {
            // There is no work tree: the runner ended before it had restored the session's files. So its summary knows nothing of the
            // conversation.
            Summary {
                activity: reported.activity,
                detail: reported.detail,
                closed: reported.closed,
                ..session.summary.clone()
            }
        } else {
            Summary { has_side_data: session.summary.has_side_data || reported.has_side_data, ..reported }
        };
        if (note.epoch, self.host) != (newest.epoch, newest.host) || summary == session.summary {
            return;
        }
        let before = std::mem::replace(&mut session.summary, summary);
        let after = &session.summary;
        let became = |activity: &str| after.activity == activity && before.activity != activity;
        for (happened, kind) in [
            (after.turns > before.turns, EventKind::SessionTurnEnded),
            (became("waiting"), EventKind::SessionWaited),
            (became("failed"), EventKind::SessionFailed),
            (became("parked"), EventKind::SessionParked),
            (after.closed && !before.closed, EventKind::SessionStored),
        ] {
            if happened {
                tx.session_event(kind, &session);
            }
        }
        session.active_at = tx.now();
        tx.put(session.into());
    }
}
