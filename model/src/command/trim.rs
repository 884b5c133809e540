//! The replicated command `Trim` deletes old data, so that the replicated state does not grow without limit (rules P25, P26 in
//! docs/internals/protocol.md). It deletes:
//!
//! - Settled runners.
//! - Join tokens that are used, revoked or expired.
//! - Removed hosts. It also removes the hosts of fleets that have vanished.
//! - Events. They are deleted in *segments*, which are runs of consecutive events.
//! - Dedup rows. A request id contains its creation time. The cluster refuses an id that was created before a time called the
//!   *dedup floor*, because the id's row might have been deleted.
//!
//! Ages are measured on the *trim clock* (`ClockRecord::retention_now`). It follows the timestamps of the Raft log entries, but
//! at a limited speed, so that a leader with a wrong clock cannot make everything old at once.

use std::collections::BTreeSet;

use crate::apply::dedup::{DEDUP_KEPT_MS, DEDUP_ROWS_MAX, uuid_creation_time};
use crate::apply::reply::Reply;
use crate::apply::tx::Tx;
use crate::cluster::ClockRecord;
use crate::command::{CommandHandler, CommandResult, Senders, Success};
use crate::host::{HostRecord, HostState};
use crate::identity::token::{TokenRecord, TokenState};
use crate::migration::OldRule;
use crate::pool::{HostUse, host_uses};
use crate::state::State;
use crate::state::row::RowKey;
use crate::time::{DAY_MS, Millis};

/// How much of the event log to keep. Events are trimmed as soon as any limit is exceeded; 0 switches a limit off.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EventRetention {
    pub age_ms: u64,
    pub count: u64,
    pub bytes: u64,
}

/// The leader proposes this command once an hour, after every 20,000 log entries, and whenever [`Trim::is_due`] returns true.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trim {
    /// The monotonic time since this leader's last trim, or 0 for its first. The trim clock advances by at most 24 times this
    /// amount (rule P4).
    pub elapsed_ms: u64,
    pub events: EventRetention,
}

/// The most rows of each kind that one trim removes. This keeps the database write small; later trims remove the rest.
const ROWS_PER_TRIM_MAX: usize = 10_000;

/// An extra trim is due once the dedup rows or the settled runners exceed their limit by this many.
const SURPLUS_FOR_EXTRA_TRIM: usize = 1000;

/// How long a settled runner is kept, counted from the time at which it ended.
const SETTLED_RUNNER_KEPT_MS: u64 = 7 * DAY_MS;

/// The most settled runners that are kept, however young they are.
pub const SETTLED_RUNNERS_MAX: usize = 10_000;

/// Used, revoked and expired tokens stay listed this long.
const TOKEN_KEPT_MS: u64 = DAY_MS;

/// Removed hosts stay listed this long. Their public keys are kept permanently, so that these hosts can never connect again.
const REMOVED_HOST_KEPT_MS: u64 = 7 * DAY_MS;

/// A fleet's host that holds nothing is removed after this much silence.
const FLEET_SILENCE_MS: u64 = 14 * DAY_MS;

/// How many times faster than real time the trim clock is allowed to advance (rule P4).
const TRIM_CLOCK_SPEED_MAX: u64 = 24;

impl Trim {
    /// Whether the leader should trim immediately, because some dedup rows or settled runners are too old, or because there are
    /// far too many of them. These extra trims enforce the limits even under heavy load.
    #[must_use]
    pub fn is_due(state: &State) -> bool {
        let trim_clock = state.clock().retention_now;
        let has_old_dedup_row = state
            .oldest_dedup_row()
            .is_some_and(|row| row.retention_start() < trim_clock.minus(DEDUP_KEPT_MS));
        let oldest_settled =
            state.settled_runners().next().filter(|(ended_at, _)| is_exported(state, *ended_at));
        let has_surplus_runners = oldest_settled.is_some_and(|(ended_at, _)| {
            ended_at < trim_clock.minus(SETTLED_RUNNER_KEPT_MS)
                || state.settled_runners().len() >= SETTLED_RUNNERS_MAX + SURPLUS_FOR_EXTRA_TRIM
        });
        has_old_dedup_row
            || state.dedup_row_count() >= DEDUP_ROWS_MAX + SURPLUS_FOR_EXTRA_TRIM
            || has_surplus_runners
    }
}

impl CommandHandler for Trim {
    const NAME: &'static str = "trim";
    const ALLOWED_SENDERS: Senders = Senders::System;

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let clock = tx.state().clock();
        let advance_max = self.elapsed_ms.saturating_mul(TRIM_CLOCK_SPEED_MAX);
        let trim_clock = clock.now.min(clock.retention_now.plus(advance_max)).max(clock.retention_now);
        tx.put_clock(ClockRecord { retention_now: trim_clock, ..clock });
        trim_dedup(tx, trim_clock, DEDUP_ROWS_MAX);
        trim_runners(tx, trim_clock);
        trim_tokens(tx, trim_clock);
        trim_hosts(tx, trim_clock);
        remove_vanished_hosts(tx, trim_clock);
        self.trim_events(tx, trim_clock);
        Ok(Success::done(Reply::Done))
    }
}

impl Trim {
    fn trim_events(&self, tx: &mut Tx<'_>, trim_clock: Millis) {
        let exceeds = |value: u64, limit: u64| limit != 0 && value > limit;
        for _ in 0..ROWS_PER_TRIM_MAX {
            let totals = tx.state().event_totals();
            let Some(segment) = tx.state().next_segment_to_trim() else { return };
            let last_event_at = segment.newest;
            let is_old = self.events.age_ms != 0 && last_event_at < trim_clock.minus(self.events.age_ms);
            if !(is_old
                || exceeds(totals.count, self.events.count)
                || exceeds(totals.bytes, self.events.bytes))
            {
                return;
            }
            // Keep the segment for a while if a notification channel has yet to receive it.
            if crate::inbox::channel::must_keep_for_delivery(tx.state(), &segment, trim_clock) {
                return;
            }
            tx.trim_segment(segment);
        }
    }
}

/// Removes the dedup rows that are older than a day, and then the oldest rows while there are more than `rows_kept`. This is the
/// only function that raises the dedup floor (rule P25).
fn trim_dedup(tx: &mut Tx<'_>, trim_clock: Millis, rows_kept: usize) {
    let window_start = trim_clock.minus(DEDUP_KEPT_MS);
    let mut floor = tx.state().clock().dedup_floor.max(window_start);
    for _ in 0..ROWS_PER_TRIM_MAX {
        let Some(row) = tx.state().oldest_dedup_row() else { break };
        let age_counted_from = row.retention_start();
        if age_counted_from >= window_start && tx.state().dedup_row_count() <= rows_kept {
            break;
        }
        // Once this row is gone, a retry would look like a new request. To refuse the retry, raise the floor above the creation
        // time of the request id.
        floor = floor.max(uuid_creation_time(&row.request_id).map_or(Millis(0), |id_time| id_time.plus(1)));
        let key = RowKey::Dedup(row.request_id, row.actor.clone());
        tx.remove(key);
    }
    let clock = tx.state().clock();
    tx.put_clock(ClockRecord { dedup_floor: floor, ..clock });
}

fn trim_runners(tx: &mut Tx<'_>, trim_clock: Millis) {
    let surplus = tx.state().settled_runners().len().saturating_sub(SETTLED_RUNNERS_MAX);
    // The iterator yields the end time and the id of each settled runner, oldest first.
    let oldest = tx.state().settled_runners().take(ROWS_PER_TRIM_MAX).enumerate();
    let oldest = oldest.take_while(|(_, (ended_at, _))| is_exported(tx.state(), *ended_at));
    let to_remove = oldest.take_while(|(rank, (ended_at, _))| {
        *rank < surplus || *ended_at < trim_clock.minus(SETTLED_RUNNER_KEPT_MS)
    });
    let to_remove: Vec<_> = to_remove.map(|(_, (_, id))| id).collect();
    for id in to_remove {
        tx.remove(RowKey::Runner(id));
    }
}

/// Whether a runner that ended at `ended_at` has been exported to the optional Postgres database. It is always true in a cluster
/// without Postgres. The export reads the runner's row, so the row must stay until it is exported (rule P26).
fn is_exported(state: &State, ended_at: Millis) -> bool {
    // `progress.at` is the time up to which the export is complete. If `progress.relay` is set, the cluster has no Postgres and
    // exports its events only to RabbitMQ. Trimming a runner does not wait for the export to RabbitMQ.
    let postgres_progress = state.export_progress().filter(|progress| progress.relay.is_none());
    postgres_progress.is_none_or(|progress| ended_at < progress.at)
}

fn trim_tokens(tx: &mut Tx<'_>, trim_clock: Millis) {
    let is_old = |token: &&TokenRecord| {
        let since = match token.state {
            TokenState::Unused => token.expires_at,
            TokenState::Used { at, .. } | TokenState::Revoked { at } => at,
        };
        since < trim_clock.minus(TOKEN_KEPT_MS)
    };
    let to_remove: Vec<_> = tx.state().tokens().filter(is_old).map(|token| token.id).collect();
    for id in to_remove {
        tx.remove(RowKey::Token(id));
    }
}

/// Nobody tells the cluster when a cloud takes a fleet's machine away.
fn remove_vanished_hosts(tx: &mut Tx<'_>, trim_clock: Millis) {
    let state = tx.state();
    if state.has_old_rule(OldRule::NoHostReplacement) {
        return;
    }
    let vanished = state.hosts().filter(|host| {
        host.state == HostState::Unreachable
            && host.since < trim_clock.minus(FLEET_SILENCE_MS)
            && state.is_in_fleet(host.id)
    });
    for (host, finding) in host_uses(state, vanished, tx.now()) {
        if matches!(finding, HostUse::IdleSince(_)) {
            // A refusal has no effect, and leaves the host to a person.
            drop(super::RemoveHost { host: host.to_string(), force: false }.apply(tx));
        }
    }
}

/// Deletes the rows of hosts that were removed from the cluster long ago. A row stays while a runner still names the host, either
/// as the host that it was placed on or as the host that it requires (`pinned`).
fn trim_hosts(tx: &mut Tx<'_>, trim_clock: Millis) {
    let is_old = |host: &&HostRecord| {
        host.state == HostState::Removed && host.since < trim_clock.minus(REMOVED_HOST_KEPT_MS)
    };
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
    use crate::apply::TimestampedEntry;
    use crate::apply::tx::Counters;
    use crate::command::{LAUNCH_COUNT_MAX, RecordExportProgress, SetQuota};
    use crate::lab::Lab;
    use crate::{Actor, Code, Command, Entry, EventId, LogPosition, Role, RunnerState};

    const HOUR_MS: u64 = DAY_MS / 24;

    fn trim(lab: &mut Lab, elapsed_ms: u64) {
        let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
        lab.apply_as_system(Command::Trim(Trim { elapsed_ms, events })).unwrap();
    }

    #[test]
    fn p26_only_runners_that_ended_a_week_ago_are_deleted() {
        // `Lab` is a state machine for tests. The project gets a quota of 5 runners, and 2 are launched.
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 2);
        let force = false;
        lab.kill(&runners[..1], force).unwrap();
        lab.advance_clock(SETTLED_RUNNER_KEPT_MS);
        trim(&mut lab, SETTLED_RUNNER_KEPT_MS);
        assert!(lab.state.runner(runners[0]).is_some());
        lab.advance_clock(1000);
        trim(&mut lab, 1000);
        assert!(lab.state.runner(runners[0]).is_none());
        assert_eq!(lab.state.runner(runners[1]).unwrap().state, RunnerState::Pending);
    }

    #[test]
    fn p26_an_ended_runner_stays_until_postgres_has_recorded_its_end() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 1);
        lab.advance_clock(1000);
        let exported_until = |at| {
            let upto = EventId::default();
            Command::RecordExportProgress(RecordExportProgress { upto, at, bytes_max: u64::MAX, relay: None })
        };
        let before = lab.now;
        lab.apply_as_system(exported_until(before)).unwrap();
        lab.kill(&runners, false).unwrap();
        lab.advance_clock(SETTLED_RUNNER_KEPT_MS + 1000);
        trim(&mut lab, SETTLED_RUNNER_KEPT_MS);
        assert!(lab.state.runner(runners[0]).is_some());
        let after = lab.now;
        lab.apply_as_system(exported_until(after)).unwrap();
        trim(&mut lab, SETTLED_RUNNER_KEPT_MS);
        assert!(lab.state.runner(runners[0]).is_none());
    }

    #[test]
    fn p4_a_wrong_clock_does_not_make_everything_old() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let runners = lab.launch("web", 1);
        lab.kill(&runners, false).unwrap();
        lab.advance_clock(365 * DAY_MS);
        // Only an hour has really passed, so at most one day of data is allowed to expire, not a year.
        trim(&mut lab, HOUR_MS);
        assert!(lab.state.runner(runners[0]).is_some());
    }

    #[test]
    fn p25_a_request_id_is_forgotten_after_a_day_and_then_refused() {
        let mut lab = Lab::new();
        lab.create_project("web", 5).unwrap();
        let id = lab.request_id_with_age(0);
        lab.launch_with_request("web", id).unwrap();
        assert_eq!(lab.state.dedup_row_count(), 1);
        lab.advance_clock(DEDUP_KEPT_MS + HOUR_MS);
        trim(&mut lab, DEDUP_KEPT_MS + HOUR_MS);
        assert_eq!(lab.state.dedup_row_count(), 0);
        let refused = lab.launch_with_request("web", id).unwrap_err();
        assert_eq!(refused.code, Code::RequestIdExpired);
        let id = lab.request_id_with_age(0);
        lab.launch_with_request("web", id).unwrap();
    }

    #[test]
    fn p25_only_the_oldest_surplus_request_ids_are_forgotten() {
        let mut lab = Lab::new();
        lab.create_project("web", 50).unwrap();
        let ids: Vec<_> = (0..6).map(|_| launch_a_minute_later(&mut lab)).collect();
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
        let position = LogPosition { index: lab.index + 1, term: lab.term };
        let entry = TimestampedEntry { entry: &entry, time: lab.now };
        let mut tx = Tx::begin(&mut lab.state, position, entry, Counters::default());
        let trim_clock = tx.now();
        let rows_kept = 4;
        trim_dedup(&mut tx, trim_clock, rows_kept);
        tx.commit(&mut lab.changes, &mut Counters::default());
        lab.index += 1;
        // Retry every request. The two oldest are refused, and the others get their stored replies without launching again.
        for (index, id) in ids.into_iter().enumerate() {
            let outcome = lab.launch_with_request("web", id).map_err(|rejected| rejected.code);
            assert_eq!(outcome.is_ok(), index >= 2, "request {index}: {outcome:?}");
        }
        assert_eq!(lab.state.runners().len(), 6);
    }

    #[test]
    fn p25_p26_repeated_trims_remove_everything_over_the_limits() {
        let mut lab = Lab::new();
        // Checking the whole state after every entry would be too slow here.
        lab.checks_invariants = false;
        lab.create_project("web", 100_000).unwrap();
        for _ in 0..(2 * ROWS_PER_TRIM_MAX + SURPLUS_FOR_EXTRA_TRIM) / LAUNCH_COUNT_MAX {
            let runners = lab.launch("web", LAUNCH_COUNT_MAX);
            lab.kill(&runners, true).unwrap();
        }
        // Thousands of request ids, each with its own row.
        for _ in 0..ROWS_PER_TRIM_MAX + SURPLUS_FOR_EXTRA_TRIM {
            let (id, quota) =
                (lab.request_id_with_age(0), SetQuota { project: "web".parse().unwrap(), max_runners: 9 });
            lab.apply(crate::lab::admin(), Some(id), Command::SetQuota(quota));
        }
        lab.advance_clock(DEDUP_KEPT_MS + HOUR_MS);
        trim(&mut lab, DEDUP_KEPT_MS + HOUR_MS);
        assert!(Trim::is_due(&lab.state), "one trim removes {ROWS_PER_TRIM_MAX} rows of a kind at most");
        let mut trims = 1;
        while Trim::is_due(&lab.state) {
            trim(&mut lab, 0);
            trims += 1;
        }
        assert_eq!((trims, lab.state.dedup_row_count()), (2, 0));
        assert_eq!(lab.state.settled_runners().len(), SETTLED_RUNNERS_MAX);
        assert_eq!(lab.state.digest(), lab.state.recomputed_digest());
    }

    /// Launches a runner a minute later, and returns the request id.
    fn launch_a_minute_later(lab: &mut Lab) -> uuid::Uuid {
        lab.advance_clock(60_000);
        let id = lab.request_id_with_age(0);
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
        lab.apply_as_system(Command::Trim(Trim { elapsed_ms: 0, events })).unwrap();
        let after = lab.state.event_totals().count;
        assert_eq!(before - after, 1024, "exactly one segment is deleted");
        let first_kept = lab.changes.first_kept_event().unwrap();
        let kept = lab.changes.events().iter().filter(|event| event.id >= first_kept).count() as u64;
        assert_eq!(kept, after);
    }

    #[test]
    fn old_tokens_and_removed_hosts_are_trimmed() {
        let mut lab = Lab::new();
        lab.add_connected_host("a", 4);
        lab.create_token(Role::User);
        lab.remove_host("a").unwrap();
        // There are two tokens: the one with which the host joined, and the one from `create_token`.
        assert_eq!((lab.state.tokens().len(), lab.state.hosts().len()), (2, 1));
        lab.advance_clock(REMOVED_HOST_KEPT_MS + HOUR_MS);
        trim(&mut lab, REMOVED_HOST_KEPT_MS + HOUR_MS);
        assert_eq!((lab.state.tokens().len(), lab.state.hosts().len()), (0, 0));
        assert_eq!(lab.state.keys().filter(|key| key.removed).count(), 1, "the key stays revoked");
    }

    #[test]
    fn p26_only_a_fleets_host_that_is_long_silent_and_holds_nothing_is_removed() {
        use crate::command::{CreateToken, Joiner};
        for (version, days, removes) in [(8, 15, true), (8, 13, false), (7, 15, false)] {
            let mut lab = crate::lab::lab_at_cluster_version(version);
            lab.create_project("web", 9).unwrap();
            let own = lab.add_connected_host("own", 4);
            let token = CreateToken { uses: Some(3), ..lab.token_command(Role::Host) };
            lab.apply_as_admin(Command::CreateToken(token.clone())).unwrap();
            let [idle, busy, ready] = [(); 3].map(|()| {
                let id = lab.fresh_host_id();
                let redeem = lab.redeem_command(
                    token.id,
                    Joiner::Host { id, name: None, labels: Default::default(), slots: 4 },
                );
                lab.as_node(Command::RedeemToken(redeem)).unwrap();
                lab.connect(id, "boot", 1, vec![]);
                id
            });
            lab.place_runner(busy, crate::OnDisconnect::Keep, true);
            for host in [own, idle, busy] {
                lab.mark_unreachable(host).unwrap();
            }
            lab.advance_clock(days * DAY_MS);
            let events = EventRetention { age_ms: 0, count: 0, bytes: 0 };
            lab.apply_as_system(Command::Trim(Trim { elapsed_ms: DAY_MS, events })).unwrap();
            let removed = [idle, own, busy, ready]
                .map(|host| lab.state.host(host).unwrap().state == HostState::Removed);
            assert_eq!(removed, [removes, false, false, false], "version {version}, {days} days");
        }
    }
}
