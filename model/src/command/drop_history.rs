//! The replicated command `DropHistory`, which implements `stratavore history drop`. Only this command can discard events that
//! have not been exported yet (rule P26 in docs/internals/protocol.md).

use serde::Serialize;

use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success, hash_request};
use crate::event::EventKind;
use crate::event::audit::Arguments;
use crate::event::history::ExportRecord;
use crate::state::canonical::Format;
use crate::state::row::RowKey;

/// Discards the oldest events that have not reached Postgres or RabbitMQ, until the backlog is below half of its size limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct DropHistory {
    /// If true, the command discards nothing, and only turns exporting off. This is for a cluster that no longer has Postgres or
    /// RabbitMQ. Afterwards, old events are trimmed automatically, whether they were exported or not.
    pub end: bool,
}

impl CommandHandler for DropHistory {
    const NAME: &'static str = "drop_history";
    const ALLOWED_SENDERS: Senders = Senders::Users;

    fn request_hash(&self, format: Format) -> Option<[u8; 32]> {
        hash_request::<Self>(format, self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("end", self.end);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // `history` is the `ExportRecord`, which exists only while exporting is on. Its `upto` is the last exported event.
        let Some(history) = tx.state().export_progress().cloned() else {
            return Ok(Success::done(Reply::Done));
        };
        let turns_exporting_off = self.end;
        if turns_exporting_off {
            // The event's text says that events are no longer exported, so the oldest ones are now trimmed automatically.
            tx.emit_event(
                EventKind::HistoryDropped,
                "events are wanted nowhere else any more: the log forgets the oldest",
            );
            tx.remove(RowKey::History);
            return Ok(Success::done(Reply::Done));
        }
        // `count`, `first` and `last` describe the events that are lost. They cover whole segments, so `count` is an upper bound:
        // part of a segment might have been exported.
        let (mut count, mut first, mut last) = (0, None, history.upto);
        while tx.state().backlog().is_half_full() {
            // A "full" segment is any segment but the newest, which still receives events.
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
            tx.emit_event(EventKind::HistoryDropped, &reason);
            tx.put(ExportRecord { upto: last, dropped: Some(last), ..history }.into());
        }
        Ok(Success::done(Reply::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::RecordExportProgress;
    use crate::lab::Lab;
    use crate::{Command, EventId};

    #[test]
    fn p26_only_the_oldest_unexported_events_are_dropped() {
        // A `Lab` applies commands to a cluster state in memory.
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let drop_history = || Command::DropHistory(DropHistory { end: false });
        lab.apply_as_admin(drop_history()).unwrap();
        // The first report of progress turns exporting on.
        let progress =
            RecordExportProgress { upto: EventId::default(), at: lab.now, bytes_max: 1_000_000, relay: None };
        lab.apply_as_system(Command::RecordExportProgress(progress)).unwrap();
        lab.apply_as_admin(drop_history()).unwrap();
        assert_eq!(
            lab.events_of(EventKind::HistoryDropped),
            0,
            "nothing must be dropped while the backlog is small"
        );
        // Fill the backlog: each `set_quota` emits an event. Checking the state's invariants after each of these many commands
        // would take too long.
        lab.checks_invariants = false;
        while !lab.state.backlog().is_full() {
            lab.set_quota("web", 9).unwrap();
        }
        lab.checks_invariants = true;
        let newest = lab.state.segments().next_back().unwrap().last;
        lab.apply_as_admin(drop_history()).unwrap();
        let dropped = lab.state.export_progress().unwrap().dropped.unwrap();
        assert!(
            !lab.state.backlog().is_half_full() && dropped < newest,
            "dropped up to {dropped}; the newest event is {newest}"
        );
        assert!(lab.state.segments().next().unwrap().first > dropped);
        assert_eq!(lab.events_of(EventKind::HistoryDropped), 1);
        lab.set_quota("web", 8).unwrap();
        lab.apply_as_admin(Command::DropHistory(DropHistory { end: true })).unwrap();
        assert!(lab.state.export_progress().is_none());
    }
}
