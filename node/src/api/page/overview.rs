//! The `GetOverview` call, which the web page long-polls to keep its list up to date. The list has a row for each session and
//! each other runner. All clients of a node share one [`Table`] of these rows, which a background task updates as long as clients
//! keep asking. A client holds only a cursor into that table. The call uses long polling because an HTTP proxy that buffers
//! responses could delay a stream.
//!
//! A *topic*, such as `host`, is a kind of data that the page shows outside the list. A reply also names the topics that have
//! changed, so that the client can fetch that data again.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use stratavore_model::State;
use stratavore_proto::v1::{GetOverviewRequest, GetOverviewResponse};
use stratavore_raft::{AppliedBatch, Handle, ReadError};
use tokio::sync::broadcast::error::RecvError;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, sleep_until, timeout_at};
use uuid::Uuid;

use super::rows::Key;
use super::table::{Position, Table};
use crate::api::Api;
use crate::api::caller::{Authorized, Read};
use crate::convert::id;
use crate::error::ApiError;
use crate::tasks::TaskKind;

/// The longest time for which a request waits for a change.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The time between two full passes, each of which rebuilds all rows. Between passes, a row is rebuilt only when a batch of
/// applied Raft entries names its session, its runner or a relative. A full pass catches the other changes, such as a status that expires as the
/// cluster's clock advances.
///
/// This is also how long the table is kept after the last request for it.
const PASS_PERIOD: Duration = Duration::from_secs(60);
/// The topics whose changes can end a wait, or give it another reason.
const CAUSES_OF_WAITS: [&str; 3] = ["budget", "host", "project"];
/// The maximum number of rows that are built in one read of the replicated state. Raft entries cannot be applied during a read.
const ROWS_PER_READ: usize = 256;
/// How long a waiting request pauses after it has found nothing new for its client. Any change to the table wakes all waiting
/// requests, even those whose clients are not allowed to see the changed row. The pause limits how often a request is woken.
const RECHECK_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct SharedTable {
    /// Distinguishes this table's cursors from those of other nodes and of earlier tables.
    id: Uuid,
    table: watch::Receiver<Table>,
    /// When a client last asked for the table.
    requested_at: Instant,
}

/// Holds the node's shared table, or `None` while no client uses it.
#[derive(Debug, Clone, Default)]
pub(crate) struct OverviewCache(Arc<Mutex<Option<SharedTable>>>);

impl OverviewCache {
    /// Returns the table's id and the table. If there is no table, this creates one and starts the task that maintains it.
    fn subscribe(&self, api: &Api) -> (Uuid, watch::Receiver<Table>) {
        let mut shared = self.0.lock();
        let shared = shared.get_or_insert_with(|| {
            let (sender, table) = watch::channel(Table::default());
            let (stop, work) =
                (api.tasks.cancellation_token().clone(), self.clone().maintain(api.raft.clone(), sender));
            api.tasks.spawn_infallible(TaskKind::Subscription, async move {
                stop.run_until_cancelled(work).await;
            });
            SharedTable { id: Uuid::new_v4(), table, requested_at: Instant::now() }
        });
        shared.requested_at = Instant::now();
        (shared.id, shared.table.clone())
    }

    /// Drops the table if no client has asked for it lately, and returns whether it did.
    fn drop_table_if_unused(&self) -> bool {
        let mut shared = self.0.lock();
        shared.take_if(|shared| shared.requested_at.elapsed() >= PASS_PERIOD).is_some()
    }

    async fn maintain(self, raft: Handle, table: watch::Sender<Table>) {
        // Subscribe before the first pass, so that no change is missed.
        let mut changes = raft.subscribe_to_changes();
        let mut needs_full_pass = true;
        while !self.drop_table_if_unused() {
            if std::mem::take(&mut needs_full_pass) {
                let mut keys = raft.read(all_keys);
                let current = BTreeSet::from_iter(keys.iter().copied());
                keys.extend(table.borrow().keys().filter(|key| !current.contains(key)));
                rebuild_rows(&raft, &table, keys).await;
                // New requests wait for `is_filled`, which says that the first pass has finished. Wake them when it becomes true.
                table.send_if_modified(|table| !std::mem::replace(&mut table.is_filled, true));
            }
            let next_pass = Instant::now() + PASS_PERIOD;
            while let Ok(received) = timeout_at(next_pass, changes.recv()).await {
                // Rows depend only on the replicated state, which includes the cluster's clock. Another full pass is therefore
                // needed only if Raft entries have been applied since the last pass.
                needs_full_pass = true;
                match received {
                    Ok(batch) if !batch.state_replaced => apply_batch(&raft, &table, &batch).await,
                    Err(RecvError::Closed) => return,
                    Ok(_) | Err(RecvError::Lagged(_)) => {
                        // Batches were missed, or a snapshot replaced the state, so anything may have changed.
                        changes = raft.subscribe_to_changes();
                        // The special topic "all" tells clients that any topic might have changed.
                        table.send_modify(|table| table.mark_topic_changed("all"));
                        break;
                    }
                }
            }
        }
    }
}

/// The most recently active sessions come last, so that their rows get the highest revisions.
fn all_keys(state: &State) -> Vec<Key> {
    let plain_runners = state.runners().map(Key::for_runner).filter(|key| matches!(key, Key::Runner(_)));
    plain_runners.chain(state.sessions_by_activity().map(|session| Key::Session(session.id))).collect()
}

async fn apply_batch(raft: &Handle, table: &watch::Sender<Table>, batch: &AppliedBatch) {
    // An event's kind begins with its topic: an event of kind `host.joined` changes the topic `host`.
    let topics: BTreeSet<_> =
        batch.events.iter().filter_map(|event| event.kind.as_str().split('.').next()).collect();
    let mut keys: BTreeSet<Key> = batch.sessions.iter().copied().map(Key::Session).collect();
    raft.read(|state| {
        keys.extend(
            batch.runners.iter().map(|id| state.runner(*id).map_or(Key::Runner(*id), Key::for_runner)),
        );
        // A question names its runner only in its event.
        let askers = batch.events.iter().filter_map(|event| state.runner(event.runner?));
        keys.extend(askers.map(Key::for_runner));
        let relatives: Vec<_> = keys.iter().flat_map(|key| key.relatives(state)).collect();
        keys.extend(relatives);
    });
    if CAUSES_OF_WAITS.iter().any(|topic| topics.contains(topic)) {
        keys.extend(table.borrow().waiting_keys());
    }
    rebuild_rows(raft, table, Vec::from_iter(keys)).await;
    if !topics.is_empty() {
        table.send_modify(|table| topics.into_iter().for_each(|topic| table.mark_topic_changed(topic)));
    }
}

/// Rebuilds the rows with these keys from the replicated state. In this function, an *entry* is not a Raft entry. It is a row
/// together with the data that decides who can see the row.
async fn rebuild_rows(raft: &Handle, table: &watch::Sender<Table>, keys: Vec<Key>) {
    for chunk in keys.chunks(ROWS_PER_READ) {
        let entries: Vec<_> =
            raft.read(|state| chunk.iter().map(|key| (*key, key.build_entry(state))).collect());
        table.send_if_modified(|table| {
            let before = table.revision();
            entries.into_iter().for_each(|(key, entry)| table.set(key, entry));
            table.revision() != before
        });
        if chunk.len() == ROWS_PER_READ {
            tokio::task::yield_now().await;
        }
    }
}

/// Parses a cursor of the form `{prefix}ROWS.REMOVALS.UNSENT`, with the revisions of a [`Position`]. Returns `None` if the cursor is
/// malformed or has another prefix.
fn parse_cursor(cursor: &str, prefix: &str) -> Option<Position> {
    let mut revisions = cursor.strip_prefix(prefix)?.splitn(3, '.').map(str::parse);
    Some(Position {
        rows_revision: revisions.next()?.ok()?,
        removals_revision: revisions.next()?.ok()?,
        unsent_done_revision: revisions.next()?.ok()?,
    })
}

impl Api {
    pub(crate) async fn get_overview(
        &self,
        caller: Authorized<Read>,
        request: GetOverviewRequest,
    ) -> Result<GetOverviewResponse, ApiError> {
        let stopping_error = || ApiError::from(ReadError::Unavailable("this node is stopping".into()));
        let (table_id, mut table) = self.overview.subscribe(self);
        table.wait_for(|table| table.is_filled).await.map(drop).map_err(|_| stopping_error())?;
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        loop {
            // A node whose state differs from the majority's is quarantined, and must not serve requests.
            self.check_not_quarantined()?;
            let roles = self.raft.read(|state| caller.roles(state).clone());
            // A cursor is valid only for this table and for the caller's current roles, because the roles decide which rows the
            // caller sees. The cursor's prefix is therefore a hash of the table's id and the roles.
            let mut hasher = DefaultHasher::new();
            (table_id, format!("{roles:?}")).hash(&mut hasher);
            let prefix = format!("{:x}.", hasher.finish());
            let (mut response, new_position) =
                table.borrow_and_update().updates_since(parse_cursor(&request.cursor, &prefix), &roles);
            if response != GetOverviewResponse::default() || Instant::now() >= deadline {
                // How long ago a quorum confirmed that this node's state is up to date.
                let age = self.raft.last_quorum_confirmation().unwrap_or(self.started_at).elapsed();
                let Position { rows_revision, removals_revision, unsent_done_revision } = new_position;
                response.cursor =
                    format!("{prefix}{rows_revision}.{removals_revision}.{unsent_done_revision}");
                response.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                response.time_unix_ms = id::millis_to_proto(self.raft.read(|state| self.current_time(state)));
                return Ok(response);
            }
            sleep(RECHECK_PAUSE).await;
            tokio::select! {
                changed = table.changed() => changed.map_err(|_| stopping_error())?,
                () = sleep_until(deadline) => {}
            }
        }
    }
}
