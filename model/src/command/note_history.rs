//! The replicated command `NoteHistory` records how far the leader has exported the event log to Postgres or RabbitMQ (rules P26, P28 in
//! docs/protocol.md). The events that are not exported yet are the backlog; this command emits an alert when the backlog reaches half
//! of its limit.

use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::history::{HELD_MAX, HistoryRecord, RelayCursor};
use crate::id::EventId;
use crate::reply::{Code, Rejected, Reply};
use crate::time::Millis;
use crate::tx::Tx;

/// The leader proposes this after much progress, or when it matters for the backlog's limit, but never periodically.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct NoteHistory {
    /// This event and all before it have been delivered. May be older than the previous report: a database may be set back by its own
    /// recovery.
    pub upto: EventId,
    /// Cluster time of that event.
    pub at: Millis,
    /// The limit on the backlog, in bytes.
    pub bytes_max: u64,
    /// How far RabbitMQ has received the events. It is set only in a cluster without Postgres.
    pub relay: Option<RelayCursor>,
}

impl CommandHandler for NoteHistory {
    const NAME: &'static str = "note_history";
    const ALLOWED_SENDERS: Senders = Senders::System;
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // Events with the same key are delivered in order. `held` lists the keys whose events RabbitMQ does not accept.
        if self.relay.as_ref().is_some_and(|relay| relay.held.len() > HELD_MAX) {
            let message = format!("a cursor names at most {HELD_MAX} keys that wait");
            return Err(Rejected::new(Code::TooMany, message, ""));
        }
        let before = tx.state().history();
        let was_alarmed = before.is_some_and(|history| history.alarmed);
        // A person has discarded the events up to this one, so they count as exported.
        let dropped = before.and_then(|history| history.dropped);
        let record = HistoryRecord {
            upto: dropped.map_or(self.upto, |dropped| dropped.max(self.upto)),
            at: self.at,
            bytes_max: self.bytes_max,
            alarmed: was_alarmed,
            dropped,
            relay: self.relay.clone(),
        };
        tx.put(record.clone().into());
        let backlog = tx.state().backlog();
        if backlog.is_alarming() != was_alarmed {
            tx.put(HistoryRecord { alarmed: !was_alarmed, ..record }.into());
            if !was_alarmed {
                let reason = format!(
                    "history_backlog: {} % of the event log is filled with events that are not yet where they are wanted; launches are refused from 75 % on",
                    backlog.percent()
                );
                tx.event(EventKind::SystemAlert, &reason);
            }
        }
        Ok(Success::done(Reply::Done))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Lab;
    use crate::{Command, RunnerState};

    /// A limit that a test can reach quickly. One segment (a run of 1024 events) takes about half of it.
    const BYTES_MAX: u64 = 400_000;

    fn note(lab: &mut Lab, upto: EventId) {
        let note = NoteHistory { upto, at: lab.now, bytes_max: BYTES_MAX, relay: None };
        lab.system(Command::NoteHistory(note)).unwrap();
    }

    /// The id of the newest event.
    fn newest(lab: &Lab) -> EventId {
        lab.state.segments().next_back().unwrap().last
    }

    /// Produces events, by setting a quota, until `reached` returns true. The lab's checks after each step are off meanwhile, for speed.
    fn fill(lab: &mut Lab, reached: impl Fn(&Lab) -> bool) {
        lab.checked = false;
        while !reached(lab) {
            lab.set_quota("web", 9).unwrap();
        }
        lab.checked = true;
    }

    #[test]
    fn p26_only_exported_events_are_trimmed() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let first = newest(&lab);
        note(&mut lab, first);
        fill(&mut lab, |lab| lab.state.backlog().is_full());
        let count = lab.state.event_totals().count;
        let events = crate::command::EventRetention { age_ms: 0, count: 1, bytes: 1 };
        let trim = Command::Trim(crate::command::Trim { elapsed_ms: 0, events });
        lab.system(trim.clone()).unwrap();
        assert_eq!(lab.state.event_totals().count, count);
        let all = newest(&lab);
        note(&mut lab, all);
        lab.system(trim).unwrap();
        assert!(lab.state.event_totals().count <= 1024);
    }

    #[test]
    fn p26_launches_are_refused_at_three_quarters_other_requests_when_full_and_kills_never() {
        let mut lab = Lab::new();
        let host = lab.host("a", 4);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        let waiting = lab.launch("web", 1)[0];
        let all = newest(&lab);
        note(&mut lab, all);
        fill(&mut lab, |lab| lab.state.backlog().holds_back_launches());
        let launch = Command::Launch(lab.launch_command("web", 1));
        let refused = lab.user(launch.clone()).unwrap_err();
        assert_eq!(refused.code, Code::HistoryBacklog);
        assert!(refused.next.contains("history drop"), "{}", refused.next);
        lab.set_quota("web", 9).unwrap();
        fill(&mut lab, |lab| lab.state.backlog().is_full());
        assert_eq!(lab.set_quota("web", 8).unwrap_err().code, Code::HistoryBacklog);
        assert!(lab.assign(waiting, host).is_err(), "a start has no room either");
        lab.kill(&[runner, waiting], false).unwrap();
        lab.report(host, vec![lab.observed(runner, epoch, 2, RunnerState::Terminated)]).unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Terminated);
        let all = newest(&lab);
        note(&mut lab, all);
        lab.user(launch).unwrap();
    }

    #[test]
    fn p26_the_alarm_is_given_once_at_half_and_again_after_it_was_over() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let first = newest(&lab);
        note(&mut lab, first);
        for alarms in 1..=2 {
            fill(&mut lab, |lab| lab.state.backlog().is_alarming());
            note(&mut lab, first);
            note(&mut lab, first);
            assert_eq!(lab.events_of(EventKind::SystemAlert), alarms);
            let all = newest(&lab);
            note(&mut lab, all);
        }
    }
}
