//! The `WatchRunners` call. The call first streams the *full list* of the runners that match a filter, and then sends a runner
//! again whenever it changes.

use std::collections::BTreeSet;

use stratavore_model::state::query::{ResolvedFilter, RunnerFilter};
use stratavore_model::{Millis, Rejected, RunnerId, State};
use stratavore_proto::v1::WatchRunnersResponse;
use stratavore_raft::{AppliedBatch, Handle};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, Read};
use crate::api::{Api, ResponseStream, STREAM_QUEUE_CAPACITY};
use crate::convert::runner;
use crate::error::ApiError;
use crate::tasks::TaskKind;

/// The most runners in one message of the full list.
const PAGE_RUNNERS_MAX: usize = 500;

/// A *batch* lists what some applied Raft entries have changed. Batches queue up when the client is slow, and up to this many
/// queued batches are then merged into one message.
const BATCHES_MAX: usize = 256;

type StreamItem = Result<WatchRunnersResponse, ApiError>;

/// Starts a watch. Names in the filter are resolved to ids once, at the start. Unless `ended_after_unix_ms` is 0, the full list
/// contains only runners that have not ended, or that ended after that time.
///
/// # Errors
/// Fails if the filter cannot be resolved, or names something that the caller may not see.
pub(super) fn start(
    api: &Api,
    caller: Authorized<Read>,
    filter: &RunnerFilter,
    ended_after_unix_ms: u64,
) -> Result<ResponseStream<WatchRunnersResponse>, Rejected> {
    let raft = api.raft.clone();
    let filter = raft.read(|state| filter.resolve(state)?.restricted_to(state, caller.roles(state)))?;
    let (sender, receiver) = mpsc::channel(STREAM_QUEUE_CAPACITY);
    // Subscribe before the first read, so that no change is missed.
    let changes = raft.subscribe_to_changes();
    // A time in the future is replaced by the cluster's current time.
    let ended_after =
        (ended_after_unix_ms > 0).then(|| Millis(ended_after_unix_ms).min(raft.read(State::now)));
    let watch = Watch {
        caller,
        changes,
        raft,
        ended_after,
        filter,
        known_to_client: BTreeSet::new(),
        sender: sender.clone(),
    };
    api.spawn_stream_task(TaskKind::Subscription, sender, watch.run());
    Ok(ReceiverStream::new(receiver))
}

struct Watch {
    caller: Authorized<Read>,
    raft: Handle,
    changes: broadcast::Receiver<std::sync::Arc<AppliedBatch>>,
    filter: ResolvedFilter,
    /// If set, the full list contains only runners that have not ended, or that ended after this time.
    ended_after: Option<Millis>,
    /// The runners that were sent to the client, except those that it has since been told to drop.
    known_to_client: BTreeSet<RunnerId>,
    sender: mpsc::Sender<StreamItem>,
}

impl Watch {
    async fn run(mut self) {
        if self.send_full_list().await.is_none() {
            return;
        }
        loop {
            let changed = match self.changes.recv().await {
                Ok(first) => self.merge_queued(&first),
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            };
            let sent = match changed {
                Some((index, runners)) => self.send_changes(index, &runners).await,
                None => self.send_full_list().await,
            };
            if sent.is_none() {
                return;
            }
        }
    }

    /// Merges `first` with the batches queued after it, and returns the last Raft index and the changed runners. Returns `None`
    /// if batches were missed or a Raft snapshot replaced the state; the full list must then be sent again.
    fn merge_queued(&mut self, first: &AppliedBatch) -> Option<(u64, BTreeSet<RunnerId>)> {
        let mut index = first.index;
        let mut runners: BTreeSet<RunnerId> = first.runners.iter().copied().collect();
        let mut needs_full_list = first.state_replaced;
        for _ in 0..BATCHES_MAX {
            match self.changes.try_recv() {
                Ok(batch) => {
                    index = batch.index;
                    runners.extend(batch.runners.iter().copied());
                    needs_full_list |= batch.state_replaced;
                }
                Err(TryRecvError::Empty | TryRecvError::Closed) => break,
                Err(TryRecvError::Lagged(_)) => needs_full_list = true,
            }
        }
        (!needs_full_list).then_some((index, runners))
    }

    /// Sends all matching runners, in pages. Returns `None` if the client has disconnected.
    async fn send_full_list(&mut self) -> Option<()> {
        let previously_known = std::mem::take(&mut self.known_to_client);
        let (filter, mut page_after) = (self.filter.only_live_or_ended_after(self.ended_after), None);
        loop {
            let (applied_index, (runners, continue_after)) = self.raft.read_with_applied_index(|state| {
                runner::page_to_proto(&filter, state, page_after, PAGE_RUNNERS_MAX)
            });
            let is_last = continue_after.is_none();
            page_after = continue_after;
            self.known_to_client
                .extend(runners.iter().filter_map(|runner| runner.id.parse::<RunnerId>().ok()));
            // `snapshot_end` marks the last page of the full list.
            let mut message =
                WatchRunnersResponse { runners, applied_index, snapshot_end: is_last, ..Default::default() };
            if is_last {
                message.ended_after_unix_ms = self.ended_after.map_or(0, |time| time.0);
                // If the full list is being sent again, tell the client to drop the runners that are no longer in it.
                message.removed =
                    previously_known.difference(&self.known_to_client).map(ToString::to_string).collect();
            }
            self.send(message).await?;
            if is_last {
                return Some(());
            }
        }
    }

    /// Sends one message about the `changed` runners, if the client needs one. Returns `None` if the client has disconnected.
    async fn send_changes(&mut self, applied_index: u64, changed: &BTreeSet<RunnerId>) -> Option<()> {
        let raft = self.raft.clone();
        let (runners, removed) = raft.read(|state| self.collect_changes(state, changed));
        if runners.is_empty() && removed.is_empty() {
            return Some(());
        }
        let message = WatchRunnersResponse { runners, removed, applied_index, ..Default::default() };
        self.send(message).await
    }

    /// Sends the message without the details that the caller may not see. Returns `None` if the client has disconnected.
    async fn send(&self, mut message: WatchRunnersResponse) -> Option<()> {
        self.raft.read(|state| self.caller.redact(state, &mut message.runners));
        self.sender.send(Ok(message)).await.ok()
    }

    /// Returns the changed runners to send, and the ids of the runners that were removed from the replicated state. A runner that
    /// the client knows is sent even if it no longer matches the filter, so that the client sees the change.
    fn collect_changes(
        &mut self,
        state: &State,
        changed: &BTreeSet<RunnerId>,
    ) -> (Vec<stratavore_proto::v1::Runner>, Vec<String>) {
        let (mut runners, mut removed) = (Vec::new(), Vec::new());
        for id in changed {
            match state.runner(*id) {
                Some(record) if self.filter.matches(record) => {
                    self.known_to_client.insert(*id);
                    runners.push(record);
                }
                Some(record) if self.known_to_client.contains(id) => runners.push(record),
                Some(_) => {}
                None if self.known_to_client.remove(id) => removed.push(id.to_string()),
                None => {}
            }
        }
        (runner::list_to_proto(runners, state), removed)
    }
}
