//! The replicated command `DropHistory`, behind `stratavore history drop`. The *backlog* consists of the events that have not been exported
//! to Postgres or RabbitMQ yet. This command is the only way to lose them (rule P26 in docs/protocol.md). The event log is counted and
//! trimmed in segments, which are runs of consecutive events.

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash};
use crate::event::EventKind;
use crate::history::HistoryRecord;
use crate::reply::Reply;
use crate::row::RowKey;
use crate::tx::Tx;

/// Discards the oldest events that have not reached Postgres or RabbitMQ, until the backlog is below half of its size limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DropHistory {
    /// If true, exporting ends for good because the cluster has neither Postgres nor RabbitMQ any more. Nothing is discarded now; the log
    /// is trimmed automatically again.
    pub end: bool,
}

impl CommandHandler for DropHistory {
    const NAME: &'static str = "drop_history";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("end", self.end);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // This row exists only while events are exported. Its `upto` is the last event that may be trimmed without loss.
        let Some(history) = tx.state().history().cloned() else { return Ok(Success::done(Reply::Done)) };
        if self.end {
            tx.event(
                EventKind::HistoryDropped,
                "events are wanted nowhere else any more: the log forgets the oldest",
            );
            tx.remove(RowKey::History);
            return Ok(Success::done(Reply::Done));
        }
        // These describe the discarded segments that had unexported events.
        let (mut count, mut first, mut last) = (0, None, history.upto);
        while tx.state().backlog().is_alarming() {
            let Some(oldest) = tx.state().oldest_full_segment() else { break };
            tx.trim_segment(oldest);
            if oldest.last > history.upto {
                count += u64::from(oldest.count);
                first.get_or_insert(oldest.first);
                last = oldest.last;
            }
        }
        if let Some(first) = first {
            let reason = format!("{count} events at most were given up, from {first} to {last}");
            tx.event(EventKind::HistoryDropped, &reason);
            tx.put(HistoryRecord { upto: last, dropped: Some(last), ..history }.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::NoteHistory;
    use crate::lab::Lab;
    use crate::{Command, EventId};

    #[test]
    fn p26_only_the_oldest_unexported_events_are_dropped() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let drop = || Command::DropHistory(DropHistory { end: false });
        lab.user(drop()).unwrap();
        let note = NoteHistory { upto: EventId::default(), at: lab.now, bytes_max: 1_000_000, relay: None };
        lab.system(Command::NoteHistory(note)).unwrap();
        lab.user(drop()).unwrap();
        assert_eq!(lab.events_of(EventKind::HistoryDropped), 0, "there was room");
        // Checking the state after each of these many commands would take too long.
        lab.checked = false;
        while !lab.state.backlog().is_full() {
            lab.set_quota("web", 9).unwrap();
        }
        lab.checked = true;
        let newest = lab.state.segments().next_back().unwrap().last;
        lab.user(drop()).unwrap();
        let dropped = lab.state.history().unwrap().dropped.unwrap();
        assert!(!lab.state.backlog().is_alarming() && dropped < newest, "{dropped} of {newest}");
        assert!(lab.state.segments().next().unwrap().first > dropped);
        assert_eq!(lab.events_of(EventKind::HistoryDropped), 1);
        lab.set_quota("web", 8).unwrap();
        lab.user(Command::DropHistory(DropHistory { end: true })).unwrap();
        assert!(lab.state.history().is_none());
    }
}
