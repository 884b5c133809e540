//! `GetOverview`. All readers of a node share one table, which is kept only while it is being requested. A reader holds nothing but a
//! cursor, and each answer is an ordinary response, so no proxy can hold it back.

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

const WAIT_MAX: Duration = Duration::from_secs(25);
/// Between two passes over everything, which find what changes with time alone. An unused table lasts as long.
const PASS_PERIOD: Duration = Duration::from_secs(60);
/// Rows built under one lock of the state, which delays apply.
const CHUNK: usize = 256;
/// Pause after a change that did not concern a reader: a busy project must not wake the readers of all others each time.
const PAUSE: Duration = Duration::from_millis(20);

#[derive(Debug)]
struct Kept {
    /// Tells this table's cursors from those of other nodes and of earlier tables.
    id: Uuid,
    table: watch::Receiver<Table>,
    asked_at: Instant,
}

/// See the module.
#[derive(Debug, Clone, Default)]
pub(crate) struct Overview(Arc<Mutex<Option<Kept>>>);

impl Overview {
    fn join(&self, api: &Api) -> (Uuid, watch::Receiver<Table>) {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let kept = kept.get_or_insert_with(|| {
            let (sender, table) = watch::channel(Table::default());
            let (stop, work) = (api.tasks.token().clone(), self.clone().keep(api.raft.clone(), sender));
            api.tasks.spawn_infallible(TaskKind::Subscription, async move {
                stop.run_until_cancelled(work).await;
            });
            Kept { id: Uuid::new_v4(), table, asked_at: Instant::now() }
        });
        kept.asked_at = Instant::now();
        (kept.id, kept.table.clone())
    }

    fn end_if_unused(&self) -> bool {
        let mut kept = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        kept.take_if(|kept| kept.asked_at.elapsed() >= PASS_PERIOD).is_some()
    }

    async fn keep(self, raft: Handle, table: watch::Sender<Table>) {
        // Subscribed before the first pass, so that no change falls between.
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
                    Ok(batch) if !batch.jumped => follow(&raft, &table, &batch).await,
                    Err(RecvError::Closed) => return,
                    Ok(_) | Err(RecvError::Lagged(_)) => {
                        changes = raft.changes();
                        table.send_modify(|table| table.mention("all"));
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

async fn follow(raft: &Handle, table: &watch::Sender<Table>, batch: &AppliedBatch) {
    let mut keys: BTreeSet<Key> = batch.sessions.iter().copied().map(Key::Session).collect();
    if !batch.runners.is_empty() {
        raft.read(|state| {
            keys.extend(batch.runners.iter().map(|id| state.runner(*id).map_or(Key::Runner(*id), Key::of)));
        });
    }
    update(raft, table, keys).await;
    let topics: BTreeSet<_> =
        batch.events.iter().filter_map(|event| event.kind.as_str().split('.').next()).collect();
    if !topics.is_empty() {
        table.send_modify(|table| topics.into_iter().for_each(|topic| table.mention(topic)));
    }
}

async fn update(raft: &Handle, table: &watch::Sender<Table>, keys: BTreeSet<Key>) {
    for chunk in Vec::from_iter(keys).chunks(CHUNK) {
        let entries: Vec<_> = raft.read(|state| chunk.iter().map(|key| (*key, key.entry(state))).collect());
        table.send_if_modified(|table| {
            let before = table.revision();
            entries.into_iter().for_each(|(key, entry)| table.set(key, entry));
            table.revision() != before
        });
        if chunk.len() == CHUNK {
            tokio::task::yield_now().await;
        }
    }
}

fn position(cursor: &str, prefix: &str) -> Option<Position> {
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
        let (table_id, mut table) = self.overview.join(self);
        table.wait_for(|table| table.is_filled).await.map(drop).map_err(|_| stopped())?;
        let give_up = Instant::now() + Duration::from_millis(request.wait_ms.into()).min(WAIT_MAX);
        loop {
            self.serves()?;
            let roles = self.raft.read(|state| who.roles(state).clone());
            // Other roles mean other rows, so a role change invalidates a cursor too.
            let mut hasher = DefaultHasher::new();
            (table_id, format!("{roles:?}")).hash(&mut hasher);
            let prefix = format!("{:x}.", hasher.finish());
            let (mut response, to) =
                table.borrow_and_update().since(position(&request.cursor, &prefix), &roles);
            if response != GetOverviewResponse::default() || Instant::now() >= give_up {
                let age = self.raft.confirmed().unwrap_or(self.started).elapsed();
                response.cursor = format!("{prefix}{}.{}", to.rows, to.removals);
                response.age_ms = u64::try_from(age.as_millis()).unwrap_or(u64::MAX);
                response.time_unix_ms = id::millis(self.raft.read(|state| self.time(state)));
                return Ok(response);
            }
            sleep(PAUSE).await;
            tokio::select! {
                changed = table.changed() => changed.map_err(|_| stopped())?,
                () = sleep_until(give_up) => {}
            }
        }
    }
}
