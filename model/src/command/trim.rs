//! The replicated command `Trim` deletes old data, so that the state stays bounded (rules P25, P26 in docs/protocol.md): ended runners,
//! tokens, removed hosts, events and dedup rows.
//!
//! The cluster remembers each recent request id with its reply in a dedup row, so that a retried request takes effect only once. Request
//! ids from before the dedup floor are refused, because their rows may be gone. The event log is counted and trimmed in segments, which are
//! runs of consecutive events. `age` is the point in time that counts as "now" here. It follows cluster time at a limited speed, so that a
//! wrong clock cannot make everything old at once.

use std::collections::BTreeSet;

use crate::cluster::ClockRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::dedup::{WINDOW_MS, WINDOW_ROWS, v7_time};
use crate::host::{HostRecord, HostState};
use crate::reply::Reply;
use crate::row::RowKey;
use crate::state::State;
use crate::time::{DAY_MS, Millis};
use crate::token::{TokenRecord, TokenState};
use crate::tx::Tx;

/// How much of the event log to keep. Events are trimmed as soon as any limit is exceeded; 0 switches a limit off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventRetention {
    pub age_ms: u64,
    pub count: u64,
    pub bytes: u64,
}

/// Proposed by the leader every minute or so, and at once when [`Trim::is_due`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trim {
    /// The monotonic time since this leader's last trim, or 0 for its first. The clock `age` advances by at most 24 times as much
    /// (rule P4).
    pub elapsed_ms: u64,
    pub events: EventRetention,
}

/// Maximum rows of each kind that one trim removes: the entry's write stays small, and the next trim continues.
const REMOVED_MAX: usize = 10_000;

/// Number of rows over a limit that justifies an extra trim.
const SURPLUS_MIN: usize = 1000;

/// How long ended runners are kept.
const ENDED_MS: u64 = 7 * DAY_MS;

/// The most ended runners that are kept, however young they are.
pub const ENDED_KEPT: usize = 10_000;

/// Used, revoked and expired tokens stay listed this long.
const TOKEN_KEPT_MS: u64 = DAY_MS;

/// Removed hosts stay listed this long; their public keys are kept permanently, so that they stay refused.
const HOST_MS: u64 = 7 * DAY_MS;

/// How many times faster than real time the clock `age` may advance (rule P4).
const AGE_PER_ELAPSED: u64 = 24;

impl Trim {
    /// Whether the leader should trim again at once, because the last trim left rows over the limits or many have been added since. This
    /// keeps the limits under any load.
    #[must_use]
    pub fn is_due(state: &State) -> bool {
        let age = state.clock().age;
        let has_old_dedup_row =
            state.oldest_dedup().is_some_and(|row| row.sort_time() < age.minus(WINDOW_MS));
        let oldest_ended = state.ended().next().filter(|(ended, _)| is_exported(state, *ended));
        let has_surplus_runners = oldest_ended.is_some_and(|(ended, _)| {
            ended < age.minus(ENDED_MS) || state.ended().len() >= ENDED_KEPT + SURPLUS_MIN
        });
        has_old_dedup_row || state.dedup_rows() >= WINDOW_ROWS + SURPLUS_MIN || has_surplus_runners
    }
}

impl CommandHandler for Trim {
    const NAME: &'static str = "trim";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let clock = tx.state().clock();
        let step = self.elapsed_ms.saturating_mul(AGE_PER_ELAPSED);
        let age = clock.now.min(clock.age.plus(step)).max(clock.age);
        tx.put_clock(ClockRecord { age, ..clock });
        trim_dedup(tx, age, WINDOW_ROWS);
        trim_runners(tx, age);
        trim_tokens(tx, age);
        trim_hosts(tx, age);
        self.trim_events(tx, age);
        Ok(Success::done(Reply::Done))
    }
}

impl Trim {
    fn trim_events(&self, tx: &mut Tx<'_>, age: Millis) {
        let over = |bound: u64, value: u64| bound != 0 && value > bound;
        for _ in 0..REMOVED_MAX {
            let totals = tx.state().event_totals();
            let Some(oldest) = tx.state().next_segment_to_trim() else { return };
            let old = self.events.age_ms != 0 && oldest.newest < age.minus(self.events.age_ms);
            if !(old || over(self.events.count, totals.count) || over(self.events.bytes, totals.bytes)) {
                return;
            }
            if crate::channel::is_undelivered(tx.state(), &oldest, age) {
                return;
            }
            tx.trim_segment(oldest);
        }
    }
}

/// Removes dedup rows that are older than `WINDOW_MS` (a day) or beyond `rows_kept`, and raises the floor (rule P25). Nothing else
/// raises it.
fn trim_dedup(tx: &mut Tx<'_>, age: Millis, rows_kept: usize) {
    let window_start = age.minus(WINDOW_MS);
    let mut floor = tx.state().clock().dedup_floor.max(window_start);
    for _ in 0..REMOVED_MAX {
        let Some(row) = tx.state().oldest_dedup() else { break };
        if row.sort_time() >= window_start && tx.state().dedup_rows() <= rows_kept {
            break;
        }
        // Once this row is gone, a retry of it would look like a new request, so the floor must be above its id.
        floor = floor.max(v7_time(&row.request_id).map_or(Millis(0), |id_time| id_time.plus(1)));
        let key = RowKey::Dedup(row.request_id, row.actor.clone());
        tx.remove(key);
    }
    let clock = tx.state().clock();
    tx.put_clock(ClockRecord { dedup_floor: floor, ..clock });
}

fn trim_runners(tx: &mut Tx<'_>, age: Millis) {
    let surplus = tx.state().ended().len().saturating_sub(ENDED_KEPT);
    // `ended()` yields the end time and the id of each ended runner, oldest first.
    let oldest = tx.state().ended().take(REMOVED_MAX).enumerate();
    let oldest = oldest.take_while(|(_, (ended, _))| is_exported(tx.state(), *ended));
    let gone = oldest.take_while(|(rank, (ended, _))| *rank < surplus || *ended < age.minus(ENDED_MS));
    let gone: Vec<_> = gone.map(|(_, (_, id))| id).collect();
    for id in gone {
        tx.remove(RowKey::Runner(id));
    }
}

/// Whether a runner that ended at this time has been exported to Postgres, or there is no Postgres. The export reads the runner's row, so
/// the row must stay until then (rule P26).
fn is_exported(state: &State, ended: Millis) -> bool {
    // `history.at` is the time up to which the export is complete. `relay` is set when events go straight to RabbitMQ: there is no
    // Postgres then, and so no export to wait for.
    let exported = state.history().filter(|history| history.relay.is_none());
    exported.is_none_or(|history| ended < history.at)
}

fn trim_tokens(tx: &mut Tx<'_>, age: Millis) {
    let is_old = |token: &&TokenRecord| {
        let since = match token.state {
            TokenState::Unused => token.expires_at,
            TokenState::Used { at, .. } | TokenState::Revoked { at } => at,
        };
        since < age.minus(TOKEN_KEPT_MS)
    };
    let gone: Vec<_> = tx.state().tokens().filter(is_old).map(|token| token.id).collect();
    for id in gone {
        tx.remove(RowKey::Token(id));
    }
}

/// A removed host's row is deleted when no runner refers to it any more.
fn trim_hosts(tx: &mut Tx<'_>, age: Millis) {
    let is_old = |host: &&HostRecord| host.state == HostState::Removed && host.since < age.minus(HOST_MS);
    let old: BTreeSet<_> = tx.state().hosts().filter(is_old).map(|host| host.id).collect();
    if old.is_empty() {
        return;
    }
    let referenced: BTreeSet<_> =
        tx.state().runners().flat_map(|runner| [runner.host, runner.pinned]).flatten().collect();
    for id in old.difference(&referenced) {
        tx.remove(RowKey::Host(*id));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::apply::Stamped;
    use crate::command::{LAUNCH_COUNT_MAX, NoteHistory, SetQuota};
    use crate::lab::Lab;
    use crate::tx::Counters;
    use crate::{Actor, Code, Command, Entry, EventId, LogPosition, Role, RunnerState};

    const HOUR: u64 = DAY_MS / 24;

    fn trim(lab: &mut Lab, elapsed_ms: u64) {
        let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
        lab.system(Command::Trim(Trim { elapsed_ms, events })).unwrap();
    }

    #[test]
    fn p26_ended_runners_leave_after_a_week_and_live_ones_never() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 2);
        lab.kill(&runners[..1], false).unwrap();
        lab.pass(ENDED_MS);
        trim(&mut lab, ENDED_MS);
        assert!(lab.state.runner(runners[0]).is_some());
        lab.pass(1000);
        trim(&mut lab, 1000);
        assert!(lab.state.runner(runners[0]).is_none());
        assert_eq!(lab.state.runner(runners[1]).unwrap().state, RunnerState::Pending);
    }

    #[test]
    fn p26_an_ended_runner_stays_until_postgres_has_recorded_its_end() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 1);
        lab.pass(1000);
        let note = |at| {
            let upto = EventId::default();
            Command::NoteHistory(NoteHistory { upto, at, bytes_max: u64::MAX, relay: None })
        };
        let before = lab.now;
        lab.system(note(before)).unwrap();
        lab.kill(&runners, false).unwrap();
        lab.pass(ENDED_MS + 1000);
        trim(&mut lab, ENDED_MS);
        assert!(lab.state.runner(runners[0]).is_some());
        let after = lab.now;
        lab.system(note(after)).unwrap();
        trim(&mut lab, ENDED_MS);
        assert!(lab.state.runner(runners[0]).is_none());
    }

    #[test]
    fn p4_a_wrong_clock_does_not_make_everything_old() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 1);
        lab.kill(&runners, false).unwrap();
        lab.pass(365 * DAY_MS);
        // Only an hour has really passed, so at most one day of data may be deleted, not a year.
        trim(&mut lab, HOUR);
        assert!(lab.state.runner(runners[0]).is_some());
    }

    #[test]
    fn p25_a_request_id_is_forgotten_after_a_day_and_then_refused() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let id = lab.v7(0);
        lab.launch_with_request("web", id).unwrap();
        assert_eq!(lab.state.dedup_rows(), 1);
        lab.pass(WINDOW_MS + HOUR);
        trim(&mut lab, WINDOW_MS + HOUR);
        assert_eq!(lab.state.dedup_rows(), 0);
        let refused = lab.launch_with_request("web", id).unwrap_err();
        assert_eq!(refused.code, Code::RequestIdExpired);
        let id = lab.v7(0);
        lab.launch_with_request("web", id).unwrap();
    }

    #[test]
    fn p25_only_the_oldest_surplus_request_ids_are_forgotten() {
        let mut lab = Lab::new();
        lab.create_project("web", 50).unwrap();
        let ids: Vec<_> = (0..6).map(|_| minute_later(&mut lab)).collect();
        let entry = Entry {
            actor: Actor::System,
            request_id: None,
            at: lab.now,
            term: None,
            command: Command::Trim(Trim {
                elapsed_ms: 0,
                events: EventRetention { age_ms: 0, count: 0, bytes: 0 },
            }),
        };
        let at = LogPosition { index: lab.index + 1, term: lab.term };
        let entry = Stamped { entry: &entry, time: lab.now };
        let mut tx = Tx::begin(&mut lab.state, at, entry, Counters::default());
        let age = tx.now();
        trim_dedup(&mut tx, age, 4);
        tx.commit(&mut lab.changes, &mut Counters::default());
        lab.index += 1;
        for (at, id) in ids.into_iter().enumerate() {
            let outcome = lab.launch_with_request("web", id).map_err(|rejected| rejected.code);
            assert_eq!(outcome.is_ok(), at >= 2, "request {at}: {outcome:?}");
        }
        assert_eq!(lab.state.runners().len(), 6);
    }

    #[test]
    fn p25_p26_repeated_trims_remove_everything_over_the_limits() {
        let mut lab = Lab::new();
        // Checking the whole state after every entry would be too slow here.
        lab.checked = false;
        lab.create_project("web", 100_000).unwrap();
        for _ in 0..(2 * REMOVED_MAX + SURPLUS_MIN) / LAUNCH_COUNT_MAX {
            let runners = lab.launch("web", LAUNCH_COUNT_MAX);
            lab.kill(&runners, true).unwrap();
        }
        // Thousands of request ids, each with its own row.
        for _ in 0..REMOVED_MAX + SURPLUS_MIN {
            let (id, quota) = (lab.v7(0), SetQuota { project: "web".parse().unwrap(), max_runners: 9 });
            lab.apply(crate::lab::admin(), Some(id), Command::SetQuota(quota));
        }
        lab.pass(WINDOW_MS + HOUR);
        trim(&mut lab, WINDOW_MS + HOUR);
        assert!(Trim::is_due(&lab.state), "one trim removes {REMOVED_MAX} rows of a kind at most");
        let mut trims = 1;
        while Trim::is_due(&lab.state) {
            trim(&mut lab, 0);
            trims += 1;
        }
        assert_eq!((trims, lab.state.dedup_rows()), (2, 0));
        assert_eq!(lab.state.ended().len(), ENDED_KEPT);
        assert_eq!(lab.state.digest(), lab.state.recomputed_digest());
    }

    /// Launches a runner a minute later, and returns the request id.
    fn minute_later(lab: &mut Lab) -> uuid::Uuid {
        lab.pass(60_000);
        let id = lab.v7(0);
        lab.launch_with_request("web", id).unwrap();
        id
    }

    #[test]
    fn p26_events_are_deleted_in_whole_segments_from_the_oldest() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        for _ in 0..2000 {
            lab.set_quota("web", 7).unwrap();
        }
        let before = lab.state.event_totals().count;
        let events = EventRetention { age_ms: 0, count: 500, bytes: 0 };
        lab.system(Command::Trim(Trim { elapsed_ms: 0, events })).unwrap();
        let after = lab.state.event_totals().count;
        assert_eq!(before - after, 1024);
        let first_kept = lab.changes.trim_events_before().unwrap();
        let kept = lab.changes.events().iter().filter(|event| event.id >= first_kept).count() as u64;
        assert_eq!(kept, after);
    }

    #[test]
    fn old_tokens_and_removed_hosts_are_trimmed() {
        let mut lab = Lab::new();
        lab.host("a", 4);
        lab.token(Role::User);
        lab.remove_host("a").unwrap();
        assert_eq!((lab.state.tokens().len(), lab.state.hosts().len()), (2, 1));
        lab.pass(HOST_MS + HOUR);
        trim(&mut lab, HOST_MS + HOUR);
        assert_eq!((lab.state.tokens().len(), lab.state.hosts().len()), (0, 0));
        assert_eq!(lab.state.keys().filter(|key| key.removed).count(), 1, "the key stays revoked");
    }
}
