//! The replicated command `RecordOverlaps`, with which the leader says what a session's changes conflict with.

use uuid::Uuid;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::session::overlap::Overlap;
use crate::session::{SessionRecord, mailbox, require_session};

/// Replaces the session's overlaps. The leader keeps them within the limits of [`crate::session::overlap`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordOverlaps {
    pub session: Uuid,
    pub overlaps: Vec<Overlap>,
}

impl CommandHandler for RecordOverlaps {
    const NAME: &'static str = "record_overlaps";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let session = require_session(tx.state(), self.session)?.clone();
        let mut news = Vec::new();
        for overlap in
            self.overlaps.iter().filter(|new| session.overlaps.iter().all(|old| old.other != new.other))
        {
            let other = overlap.other.and_then(|id| tx.state().session(id));
            let name =
                other.map_or_else(|| "the base branch".into(), |other| format!("session {}", other.name));
            let more = if overlap.more_files > 0 {
                format!(" and {} more", overlap.more_files)
            } else {
                String::new()
            };
            let text = format!("{name} in {}{more}", overlap.files.join(", "));
            // A guarded session learns nothing about others, and the names of its files are not for their models (rule G5).
            if other.is_none_or(|other| !other.spec.is_guarded() && !session.spec.is_guarded()) {
                news.push(text.clone());
            }
            let reason = format!("{} {} conflicts with {text}", session.id, session.name);
            tx.emit_work_event(EventKind::SessionOverlapped, &session.project, session.runner, &reason);
        }
        let tells = tx.state().project(&session.project).is_some_and(|project| project.tells_overlaps);
        if tells && !news.is_empty() && mailbox::takes_messages(tx.state(), &session) {
            let text = format!(
                "[Stratavore] Your changes conflict with those of {}. Keep your changes to these files small, and say so in your answer.",
                news.join("; and of ")
            );
            // With a full mailbox, people still have the event.
            mailbox::add_from_cluster(tx, &session, &format!("overlap-{}", tx.epoch()), &text).ok();
        }
        tx.put(SessionRecord { overlaps: self.overlaps.clone(), ..session }.into());
        Ok(Success::done(Reply::Done))
    }
}
