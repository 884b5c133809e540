//! The entry point of the state machine, which every node calls for each committed Raft entry. It runs the checks that all
//! entries share, then calls the command's own code.

pub(crate) mod changes;
pub mod dedup; // Makes a retried request take effect only once.
pub(crate) mod entry;
pub(crate) mod reply;
pub(crate) mod tx; // The transaction in which one entry is applied.

use std::panic::{AssertUnwindSafe, catch_unwind};

use crate::apply::changes::Changes;
use crate::apply::dedup::{DedupRecord, StoredReply, uuid_creation_time};
use crate::apply::entry::{Entry, LogPosition};
use crate::apply::reply::{Code, Outcome, Rejected, Reply};
use crate::apply::tx::{Counters, Tx};
use crate::command::{BATCH_MAX, Command, NEWEST_CLUSTER_VERSION, Success};
use crate::event::EventKind;
use crate::event::audit;
use crate::event::history;
use crate::host::HostState;
use crate::identity::Actor;
use crate::migration::OldRule;
use crate::state::State;
use crate::state::canonical::Format;
use crate::state::row::Row;
use crate::time::Millis;

/// Applies one committed entry, deterministically. It never unwinds: after a panic the entry is rolled back and refused with
/// `internal_error`, and a `system.alert` event is emitted (rule P23 in docs/internals/protocol.md). Any other refused entry is rolled back
/// too; if a person sent it, an event records the refusal.
///
/// `changes` collects the changed rows, which the caller then persists.
pub fn apply(state: &mut State, changes: &mut Changes, position: LogPosition, entry: &Entry) -> Outcome {
    // The counters give sequence numbers to the events that this entry emits, and to the runners that it queues. A batch is an
    // entry that contains other entries, its parts. The parts share the counters.
    let mut counters = Counters::default();
    let Command::Batch(entries) = &entry.command else {
        return transact_catching_panics(
            state,
            changes,
            position,
            TimestampedEntry { entry, time: entry.at },
            &mut counters,
            transact,
        );
    };
    if entries.len() > BATCH_MAX {
        let message = format!("{} entries exceed the limit of {BATCH_MAX}", entries.len());
        let rejected = Rejected::new(Code::TooMany, message, "send several batches");
        return Outcome { reply: Reply::Rejected(rejected), events: Vec::new() };
    }
    let mut events = Vec::new();
    let mut replies = Vec::with_capacity(entries.len());
    for part in entries {
        // Use the leader's timestamp on the batch, because a part might come from a machine whose clock is wrong (rule P4).
        let time = if state.has_old_rule(OldRule::PartsKeepTheirTime) { part.at } else { entry.at };
        let outcome = transact_catching_panics(
            state,
            changes,
            position,
            TimestampedEntry { entry: part, time },
            &mut counters,
            transact,
        );
        replies.push(outcome.reply);
        events.extend(outcome.events);
    }
    Outcome { reply: Reply::Batch(replies), events }
}

/// An entry, or part of a batch, with the timestamp at which it is applied.
#[derive(Clone, Copy)]
pub(crate) struct TimestampedEntry<'a> {
    pub(crate) entry: &'a Entry,
    pub(crate) time: Millis,
}

/// The signature of [`transact`]. Tests substitute a function that panics.
type Transact = fn(&mut State, &mut Changes, LogPosition, TimestampedEntry<'_>, &mut Counters) -> Outcome;

/// Runs `transact`. If it panics, the entry is refused, and an alert event says so.
fn transact_catching_panics(
    state: &mut State,
    changes: &mut Changes,
    position: LogPosition,
    timestamped: TimestampedEntry<'_>,
    counters: &mut Counters,
    transact: Transact,
) -> Outcome {
    // `AssertUnwindSafe` is justified: `Tx` undoes its writes while unwinding, and modifies `changes` and `counters` only when it
    // commits.
    let attempt =
        catch_unwind(AssertUnwindSafe(|| transact(state, changes, position, timestamped, counters)));
    attempt.unwrap_or_else(|_| {
        let mut tx = Tx::begin(state, position, timestamped, *counters);
        let entry = timestamped.entry;
        let reason = format!("{} by {} hit a defect and was refused", entry.command.name(), entry.actor);
        tx.emit_event(EventKind::SystemAlert, &reason);
        // This is the outcome that the audit trail records for the request.
        tx.outcome = audit::REFUSED;
        Outcome { reply: Reply::Rejected(Rejected::internal_error()), events: tx.commit(changes, counters) }
    })
}

/// Applies one entry, or part of a batch, in a transaction of its own.
fn transact(
    state: &mut State,
    changes: &mut Changes,
    position: LogPosition,
    timestamped: TimestampedEntry<'_>,
    counters: &mut Counters,
) -> Outcome {
    let mut tx = Tx::begin(state, position, timestamped, *counters);
    let reply = match check_and_apply(&mut tx, timestamped.entry) {
        Ok(Accepted::Replayed(reply)) => return Outcome { reply, events: Vec::new() },
        Ok(Accepted::Applied(reply)) => reply,
        // This request was refused because the history backlog is too full, so the refusal must not add another event (rule P26).
        Err(rejected) if rejected.code == Code::HistoryBacklog => {
            return Outcome { reply: Reply::Rejected(rejected), events: Vec::new() };
        }
        Err(rejected) => {
            tx.refuse();
            Reply::Rejected(rejected)
        }
    };
    Outcome { reply, events: tx.commit(changes, counters) }
}

/// The result of an entry that was not refused.
enum Accepted {
    /// The command was applied now.
    Applied(Reply),
    /// The request is a retry. It gets the remembered reply, and nothing is applied (rule P25).
    Replayed(Reply),
}

fn check_and_apply(tx: &mut Tx<'_>, entry: &Entry) -> Result<Accepted, Rejected> {
    check_term(tx, entry)?;
    check_actor(tx, entry)?;
    check_version(tx, &entry.command)?;
    // A retry is recognised by its request id and by the hash of the command's content. Only the commands that users send with a
    // request id provide that hash. Other entries get no dedup row.
    let dedup_identity =
        entry.request_id.and_then(|id| Some((id, entry.command.request_hash(tx.state().hash_format())?)));
    if let Some((request_id, payload)) = dedup_identity {
        if let Some(row) = tx.state().dedup_row(&entry.actor, request_id) {
            // The first attempt might have been applied before `cluster finalize` changed the format.
            let is_retry =
                row.payload == payload || Some(row.payload) == entry.command.request_hash(Format::Untagged);
            return if is_retry { Ok(Accepted::Replayed(replay(tx, row))) } else { Err(id_conflict(row)) };
        }
        check_request_id(tx, request_id)?;
    }
    history::check_backlog(tx, &entry.command)?;
    // `check_actor` has checked the kind of sender. If the sender is a user, the user's roles must allow the command too.
    crate::identity::role::check(tx.state(), &entry.actor, &entry.command)?;
    // `stored` is the short form of the reply that is remembered for retries.
    let Success { reply, stored } = entry.command.apply(tx)?;
    crate::session::check_run::record(tx);
    crate::setup::advance(tx);
    crate::workflow::advance(tx);
    crate::session::result::record(tx);
    if let Some((request_id, payload)) = dedup_identity {
        let (actor, at) = (entry.actor.clone(), tx.now());
        tx.put(Row::from(DedupRecord { actor, request_id, payload, at, reply: stored }));
    }
    Ok(Accepted::Applied(reply))
}

/// Refuses a command that a leader decided on in one Raft term, but that was appended to the log in another term (rule P7).
fn check_term(tx: &Tx<'_>, entry: &Entry) -> Result<(), Rejected> {
    match entry.term {
        Some(term) if term != tx.position.term => {
            let message = format!("decided in term {term}, appended in term {}", tx.position.term);
            Err(Rejected::new(Code::StaleTerm, message, "the new leader retries if necessary"))
        }
        None if entry.command.needs_term() => {
            let message =
                format!("{} does not state the Raft term in which it was decided", entry.command.name());
            Err(Rejected::new(Code::StaleTerm, message, "only the leader decides this"))
        }
        _ => Ok(()),
    }
}

/// Refuses a command that is newer than the cluster version, because some node might be unable to apply it (rule P22).
fn check_version(tx: &Tx<'_>, command: &Command) -> Result<(), Rejected> {
    let version = tx.state().cluster().map_or(NEWEST_CLUSTER_VERSION, |cluster| cluster.version);
    let required = command.min_cluster_version().max(crate::migration::commands::first_version(command));
    if required <= version {
        return Ok(());
    }
    let name = command.name();
    let message = format!("{name} needs cluster version {required}, and this cluster is at {version}");
    let advice = "update every node, then run `stratavore cluster finalize`";
    Err(Rejected::new(Code::NotFinalized, message, advice))
}

/// Refuses an entry unless the cluster exists, and the entry's sender is registered and is allowed to send this kind of command.
fn check_actor(tx: &Tx<'_>, entry: &Entry) -> Result<(), Rejected> {
    let state = tx.state();
    match (state.cluster().is_some(), &entry.command) {
        (false, Command::InitCluster(_)) => return Ok(()),
        (false, _) => {
            let advice = "create it with `stratavored init`";
            return Err(Rejected::new(Code::NotInitialized, "there is no cluster here yet", advice));
        }
        (true, _) => {}
    }
    let is_registered = match &entry.actor {
        Actor::System => true,
        Actor::Node(id) => state.node(*id).is_some_and(|node| !node.removed),
        Actor::Host(id) => state.host(*id).is_some_and(|host| host.state != HostState::Removed),
        Actor::User(name) => state.user(name).is_some_and(|user| !user.removed),
    };
    if !is_registered {
        let message = format!("{} is not registered, or was removed", entry.actor);
        return Err(Rejected::new(Code::IdentityRemoved, message, "join again with a new token"));
    }
    if entry.command.is_allowed_for(&entry.actor) {
        return Ok(());
    }
    let message = format!("{} may not {}", entry.actor, entry.command.name());
    Err(Rejected::new(Code::NotAllowed, message, "use a user's identity"))
}

/// Refuses a new request id when the dedup table is full, or when the time in the id is too far from cluster time. An id that is
/// too old might belong to a request that was applied and has since been forgotten (rule P25).
///
/// The messages are shown to the user, so "this machine" in them means the client's machine, which made the request id.
fn check_request_id(tx: &Tx<'_>, request_id: uuid::Uuid) -> Result<(), Rejected> {
    let clock = tx.state().clock();
    if tx.state().dedup_row_count() >= dedup::ROWS_HARD_LIMIT {
        let message = "too many request ids are remembered at the moment";
        return Err(Rejected::new(Code::TooMany, message, "retry in a minute"));
    }
    let Some(id_time) = uuid_creation_time(&request_id) else { return Ok(()) };
    // The replies to requests from before `dedup_floor` might have been forgotten.
    if id_time < clock.dedup_floor || id_time < clock.now.minus(dedup::DEDUP_KEPT_MS) {
        let message = format!(
            "by this machine's clock the request is {} older than the cluster's time, and such old requests are not \
             remembered: its outcome is unknown",
            format_duration(clock.now.since(id_time))
        );
        let advice = format!(
            "{CLOCK_ADVICE}; if the request really is that old, check whether it took effect, and if not \
                            repeat it with a new request id"
        );
        let refused = Rejected::new(Code::RequestIdExpired, message, advice);
        return Err(refused.with_field("request_id").with_cluster_time(clock.now));
    }
    if id_time > clock.now.plus(dedup::DEDUP_KEPT_MS) {
        let ahead = format_duration(id_time.since(clock.now));
        let message = format!(
            "this machine's clock, which the request id is made from, is {ahead} ahead of the \
                               cluster's time"
        );
        return Err(Rejected::bad_argument("request_id", message, CLOCK_ADVICE).with_cluster_time(clock.now));
    }
    Ok(())
}

/// The advice when the client's clock and cluster time differ. It says how to correct either clock, since it is unknown which one
/// is wrong.
const CLOCK_ADVICE: &str = "set this machine's clock, and repeat the command; if that clock is right, the cluster's time is \
                           wrong: run `stratavore cluster clock reset`";

/// A human-readable duration, in the largest unit that is precise enough.
fn format_duration(ms: u64) -> String {
    const UNITS: [(u64, &str); 3] =
        [(24 * 60 * 60 * 1000, "days"), (60 * 60 * 1000, "hours"), (60 * 1000, "minutes")];
    let unit = UNITS.into_iter().find(|(length, _)| ms >= 2 * length);
    unit.map_or_else(|| format!("{} seconds", ms / 1000), |(length, name)| format!("{} {name}", ms / length))
}

fn id_conflict(row: &DedupRecord) -> Rejected {
    let message = format!("request id {} was used for another request", row.request_id);
    let advice = "make a new request id for every new request";
    Rejected::new(Code::RequestIdConflict, message, advice).with_field("request_id")
}

/// Rebuilds the reply that a dedup row remembers.
fn replay(tx: &Tx<'_>, row: &DedupRecord) -> Reply {
    // If a request launched or stopped many runners, its dedup row stores only their count. Their ids are then found through the
    // runners' rows, which carry the request id.
    let runner_ids = |runners: &[crate::RunnerId], count: u32| {
        if runners.len() as u64 == u64::from(count) {
            return runners.to_vec();
        }
        tx.state().runners_by_request(row.request_id).map(|runner| runner.id).collect()
    };
    match &row.reply {
        StoredReply::Done => Reply::Done,
        StoredReply::Project(name) => Reply::Project(name.clone()),
        StoredReply::Launched { runners, count, queued } => {
            Reply::Launched { runners: runner_ids(runners, *count), queued: queued.clone() }
        }
        StoredReply::Stopping { runners, count } => Reply::Stopping { runners: runner_ids(runners, *count) },
        StoredReply::Restarted(id) => Reply::Restarted(*id),
        StoredReply::Host(id) => Reply::Host(*id),
        StoredReply::Token(id) => Reply::Token(*id),
    }
}

#[cfg(test)]
mod tests;
