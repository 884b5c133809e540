//! The `GetOverview` call, with which the web page follows the list of all sessions and runners by long polling. All clients of a node
//! share one [`Table`], which a background task updates as long as clients keep asking. A client holds only a cursor into that table.
//! Each reply is an ordinary response and not a stream, so a buffering proxy cannot delay it.

use std::collections::BTreeSet;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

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
use crate::api::error::ApiError;
use crate::convert::id;
use crate::server::tasks::TaskKind;

/// The longest time for which a request waits for a change.
const WAIT_MAX: Duration = Duration::from_secs(25);
/// The time between two passes over all rows. They find changes that no applied batch names, such as a state that expires as the
/// cluster's time advances. A table that nobody asked for in this time is dropped.
const PASS_PERIOD: Duration = Duration::from_secs(60);
/// The most rows that are built in one read of the state, since a read delays the application of Raft entries.
const ROWS_PER_READ: usize = 256;
/// The pause after a change that the client may not see, so that a busy project does not wake the clients of all other projects each
/// time.
const RECHECK_PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct SharedTable {
    /// Distinguishes this table's cursors from those of other nodes and of earlier tables.
    id: Uuid,
    table: watch::Receiver<Table>,
    /// When a client last asked for the table.
    requested_at: Instant,
}

/// The node's shared table, while it is in use.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overview(Arc<Mutex<Option<SharedTable>>>);

impl Overview {
    /// Returns the table and its id, and starts the task that maintains it if none is running.
    fn subscribe(&self, api: &Api) -> (Uuid, watch::Receiver<Table>) {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let shared = shared.get_or_insert_with(|| {
            let (sender, table) = watch::channel(Table::default());
            let (stop, work) = (api.tasks.token().clone(), self.clone().maintain(api.raft.clone(), sender));
            api.tasks.spawn_infallible(TaskKind::Subscription, async move {
                stop.run_until_cancelled(work).await;
            });
            SharedTable { id: Uuid::new_v4(), table, requested_at: Instant::now() }
        });
        shared.requested_at = Instant::now();
        (shared.id, shared.table.clone())
    }

    /// Drops the table if no client has asked for it lately, and returns whether it did.
    fn end_if_unused(&self) -> bool {
        let mut shared = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        shared.take_if(|shared| shared.requested_at.elapsed() >= PASS_PERIOD).is_some()
    }

    async fn maintain(self, raft: Handle, table: watch::Sender<Table>) {
        // Subscribe before the first pass, so that no change is missed.
        let mut changes = raft.changes();
        let mut needs_full_pass = true;
        while !self.end_if_unused() {
            if std::mem::take(&mut needs_full_pass) {
                let mut keys: BTreeSet<Key> = table.borrow().keys().collect();
                keys.extend(raft.read(all_keys));
                update(&raft, &table, keys).await;
                table.send_if_modified(|table| !std::mem::replace(&mut table.is_filled, true));
            }
            let next_pass = Instant::now() + PASS_PERIOD;
            while let Ok(received) = timeout_at(next_pass, changes.recv()).await {
                // Rows are computed from the state alone, so they cannot change while nothing is applied.
                needs_full_pass = true;
                match received {
                    Ok(batch) if !batch.state_replaced => apply_batch(&raft, &table, &batch).await,
                    Err(RecvError::Closed) => return,
                    Ok(_) | Err(RecvError::Lagged(_)) => {
                        // Batches were missed, or a snapshot replaced the state, so anything may have changed.
                        changes = raft.changes();
                        table.send_modify(|table| table.mark_topic_changed("all"));
                        break;
                    }
                }
            }
        }
    }
}

fn all_keys(state: &State) -> Vec<Key> {
    state.runners().map(Key::of).chain(state.sessions().map(|session| Key::Session(session.id))).collect()
}

async fn apply_batch(raft: &Handle, table: &watch::Sender<Table>, batch: &AppliedBatch) {
    let mut keys: BTreeSet<Key> = batch.sessions.iter().copied().map(Key::Session).collect();
    if !batch.runners.is_empty() {
        raft.read(|state| {
            keys.extend(batch.runners.iter().map(|id| state.runner(*id).map_or(Key::Runner(*id), Key::of)));
        });
    }
    update(raft, table, keys).await;
    // A topic is the part of an event's type before the dot. Clients are told which topics have had events.
    let topics: BTreeSet<_> =
        batch.events.iter().filter_map(|event| event.kind.as_str().split('.').next()).collect();
    if !topics.is_empty() {
        table.send_modify(|table| topics.into_iter().for_each(|topic| table.mark_topic_changed(topic)));
    }
}

/// Rebuilds the rows with these keys from the state.
async fn update(raft: &Handle, table: &watch::Sender<Table>, keys: BTreeSet<Key>) {
    for chunk in Vec::from_iter(keys).chunks(ROWS_PER_READ) {
        let entries: Vec<_> = raft.read(|state| chunk.iter().map(|key| (*key, key.entry(state))).collect());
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

/// Parses `{prefix}ROWS.REMOVALS`, the table revisions up to which a client has the rows and the removals. Returns `None` for a cursor
/// with another prefix.
fn parse_cursor(cursor: &str, prefix: &str) -> Option<Position> {
    let (rows, removals) = cursor.strip_prefix(prefix)?.split_once('.')?;
    Some(Position { rows: rows.parse().ok()?, removals: removals.parse().ok()? })
}

impl Api {
    pub(crate) async fn get_overview(
        &self,
        who: Authorized<Read>,
        request: GetOverviewRequest,
    ) -> Result<GetOverviewResponse, ApiError> {
        let stopped = || ApiError::from(ReadError::Unavailable("this node is stopping".into()));
        let (table_id, mut table) = self.overview.subscribe(self);
        table.wait_for(|table| table.is_filled).await.map(drop).map_err(|_| stopped())?;
        let deadline = Instant::now() + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        loop {
            self.check_not_quarantined()?;
            let roles = self.raft.read(|state| who.roles(state).clone());
            // The roles decide which rows a client sees, so a change of roles must invalidate the cursor too.
            let mut hasher = DefaultHasher::new();
            (table_id, format!("{roles:?}")).hash(&mut hasher);
            let prefix = format!("{:x}.", hasher.finish());
            let (mut response, reached) =
                table.borrow_and_update().since(parse_cursor(&request.cursor, &prefix), &roles);
            if response != GetOverviewResponse::default() || Instant::now() >= deadline {
                // How long ago a quorum confirmed that this node's state is up to date.
                let age = self.raft.confirmed().unwrap_or(self.started).elapsed();
                response.cursor = format!("{prefix}{}.{}", reached.rows, reached.removals);
                response.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                response.time_unix_ms = id::millis(self.raft.read(|state| self.time(state)));
                return Ok(response);
            }
            sleep(RECHECK_PAUSE).await;
            tokio::select! {
                changed = table.changed() => changed.map_err(|_| stopped())?,
                () = sleep_until(deadline) => {}
            }
        }
    }
}
