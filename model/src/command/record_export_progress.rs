//! The replicated command `RecordExportProgress` records how far the leader has exported the event log to Postgres or RabbitMQ
//! (rules P26, P28 in docs/internals/protocol.md). This command emits an alert event when the backlog reaches half of its limit.

use crate::apply::reply::{Code, Rejected, Reply};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::event::EventKind;
use crate::event::history::{ExportRecord, HELD_MAX, RelayCursor};
use crate::id::EventId;
use crate::time::Millis;

/// A report of the export's progress. The leader proposes one from time to time while the export advances, and at once if the
/// backlog is large. It proposes none while nothing changes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RecordExportProgress {
    /// This event and all before it have been exported. The id can be lower than in the previous report, for example if Postgres
    /// was restored from a backup.
    pub upto: EventId,
    /// The time of the event `upto`, by the cluster's clock.
    pub at: Millis,
    /// The limit on the backlog, in bytes.
    pub bytes_max: u64,
    /// The position from which publishing to RabbitMQ resumes. It is set only in a cluster without Postgres, because otherwise
    /// Postgres records which messages have yet to be published.
    pub relay: Option<RelayCursor>,
}

impl CommandHandler for RecordExportProgress {
    const NAME: &'static str = "note_history";
    const ALLOWED_SENDERS: Senders = Senders::System;
    // The command is valid only in the Raft term in which the leader proposed it.
    const NEEDS_TERM: bool = true;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        // Each event has a key, such as its host or project. Events with the same key must reach RabbitMQ in order. So if
        // RabbitMQ refuses an event, the later events with the same key are held back. `held` lists the keys that are held back.
        if self.relay.as_ref().is_some_and(|relay| relay.held.len() > HELD_MAX) {
            let message = format!("the position for RabbitMQ can list at most {HELD_MAX} held keys");
            return Err(Rejected::new(Code::TooMany, message, ""));
        }
        let previous = tx.state().export_progress();
        let was_alert_emitted = previous.is_some_and(|progress| progress.alarmed);
        // If a person has discarded unexported events, `dropped` is the last of them. Discarded events count as exported.
        let dropped = previous.and_then(|progress| progress.dropped);
        // The state has a single `ExportRecord`, which holds the export's progress.
        let progress = ExportRecord {
            upto: dropped.map_or(self.upto, |dropped| dropped.max(self.upto)),
            at: self.at,
            bytes_max: self.bytes_max,
            alarmed: was_alert_emitted,
            dropped,
            relay: self.relay.clone(),
        };
        tx.put(progress.clone().into());
        let backlog = tx.state().backlog();
        // `alarmed` prevents repeated alerts. It is cleared when the backlog falls below half of its limit again.
        if backlog.is_half_full() != was_alert_emitted {
            tx.put(ExportRecord { alarmed: !was_alert_emitted, ..progress }.into());
            if !was_alert_emitted {
                // The text below is part of the replicated state, so all releases must word it identically. In it, "not yet
                // where they are wanted" means not yet exported.
                let reason = format!(
                    "history_backlog: {} % of the event log is filled with events that are not yet where they are wanted; launches are refused from 75 % on",
                    backlog.percent()
                );
                tx.emit_event(EventKind::SystemAlert, &reason);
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

    /// A limit that a test can reach quickly. Events are stored and trimmed (deleted) in segments of 1024, and one segment takes
    /// about half of this limit.
    const BYTES_MAX: u64 = 400_000;

    /// Applies a `RecordExportProgress` to `lab`, the replicated state of a simulated cluster.
    fn report_exported(lab: &mut Lab, upto: EventId) {
        let note = RecordExportProgress { upto, at: lab.now, bytes_max: BYTES_MAX, relay: None };
        lab.apply_as_system(Command::RecordExportProgress(note)).unwrap();
    }

    /// The id of the newest event.
    fn newest_event_id(lab: &Lab) -> EventId {
        lab.state.segments().next_back().unwrap().last
    }

    /// Emits events, by repeatedly setting a quota, until `is_done` returns true. For speed, the lab does not check its
    /// invariants meanwhile.
    fn emit_events_until(lab: &mut Lab, is_done: impl Fn(&Lab) -> bool) {
        lab.checks_invariants = false;
        while !is_done(lab) {
            lab.set_quota("web", 9).unwrap();
        }
        lab.checks_invariants = true;
    }

    #[test]
    fn p26_only_exported_events_are_trimmed() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let first = newest_event_id(&lab);
        report_exported(&mut lab, first);
        emit_events_until(&mut lab, |lab| lab.state.backlog().is_full());
        let count = lab.state.event_totals().count;
        let events = crate::command::EventRetention { age_ms: 0, count: 1, bytes: 1 };
        let trim = Command::Trim(crate::command::Trim { elapsed_ms: 0, events });
        lab.apply_as_system(trim.clone()).unwrap();
        assert_eq!(lab.state.event_totals().count, count);
        let newest = newest_event_id(&lab);
        report_exported(&mut lab, newest);
        lab.apply_as_system(trim).unwrap();
        assert!(lab.state.event_totals().count <= 1024);
    }

    #[test]
    fn p26_launches_are_refused_at_three_quarters_other_requests_when_full_and_kills_never() {
        let mut lab = Lab::new();
        let host = lab.add_connected_host("a", 4);
        lab.create_project("web", 5).unwrap();
        let runner = lab.launch("web", 1)[0];
        let epoch = lab.assign(runner, host).unwrap();
        let queued_runner = lab.launch("web", 1)[0];
        let newest = newest_event_id(&lab);
        report_exported(&mut lab, newest);
        emit_events_until(&mut lab, |lab| lab.state.backlog().is_nearly_full());
        let launch = Command::Launch(lab.launch_command("web", 1));
        let refused = lab.apply_as_admin(launch.clone()).unwrap_err();
        assert_eq!(refused.code, Code::HistoryBacklog);
        assert!(refused.next.contains("history drop"), "{}", refused.next);
        lab.set_quota("web", 9).unwrap();
        emit_events_until(&mut lab, |lab| lab.state.backlog().is_full());
        assert_eq!(lab.set_quota("web", 8).unwrap_err().code, Code::HistoryBacklog);
        assert!(lab.assign(queued_runner, host).is_err(), "assigning a runner to a host is refused too");
        let (force, revision) = (false, 2);
        lab.kill(&[runner, queued_runner], force).unwrap();
        // The host's report that the runner has ended is accepted too.
        lab.report(host, vec![lab.build_observation(runner, epoch, revision, RunnerState::Terminated)])
            .unwrap();
        assert_eq!(lab.state.runner(runner).unwrap().state, RunnerState::Terminated);
        let newest = newest_event_id(&lab);
        report_exported(&mut lab, newest);
        lab.apply_as_admin(launch).unwrap();
    }

    #[test]
    fn p26_one_alert_is_emitted_each_time_the_backlog_reaches_half_of_its_limit() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let first = newest_event_id(&lab);
        report_exported(&mut lab, first);
        for expected_alerts in 1..=2 {
            emit_events_until(&mut lab, |lab| lab.state.backlog().is_half_full());
            report_exported(&mut lab, first);
            report_exported(&mut lab, first);
            assert_eq!(lab.events_of(EventKind::SystemAlert), expected_alerts);
            let newest = newest_event_id(&lab);
            report_exported(&mut lab, newest);
        }
    }
}
