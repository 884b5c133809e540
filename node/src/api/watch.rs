//! The `WatchRunners` call. It first streams all runners that match a filter, and then each runner again whenever it changes.

use std::collections::BTreeSet;

use stratavore_model::query::{ResolvedFilter, RunnerFilter};
use stratavore_model::{Millis, Rejected, RunnerId, State};
use stratavore_proto::v1::WatchRunnersResponse;
use stratavore_raft::{AppliedBatch, Handle};
use tokio::sync::broadcast::error::{RecvError, TryRecvError};
use tokio::sync::{broadcast, mpsc};
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, Read};
use crate::api::error::ApiError;
use crate::api::{Api, ResponseStream, STREAM_QUEUE};
use crate::convert::runner;
use crate::server::tasks::TaskKind;

/// The most runners in one message of the full list.
const PAGE: usize = 500;

/// The most batches of applied changes that are merged into one message while the reader is slow.
const BATCHES_MAX: usize = 256;

type Item = Result<WatchRunnersResponse, ApiError>;

/// Starts a watch. Names in the filter are resolved once, at the start. Unless `ended_after` is 0, the full list leaves out runners that
/// had ended by that time, in Unix milliseconds.
///
/// # Errors
/// Fails if the filter cannot be resolved, or names something that the caller may not see.
pub(super) fn start(
    api: &Api,
    who: Authorized<Read>,
    filter: &RunnerFilter,
    ended_after: u64,
) -> Result<ResponseStream<WatchRunnersResponse>, Rejected> {
    let raft = api.raft.clone();
    let filter = raft.read(|state| filter.resolve(state)?.restricted_to(state, who.roles(state)))?;
    let (out, stream) = mpsc::channel(STREAM_QUEUE);
    // Subscribe before the first read, so that no change is missed.
    let changes = raft.changes();
    let ended_after = (ended_after > 0).then(|| Millis(ended_after).min(raft.read(State::now)));
    let watch =
        Watch { who, changes, raft, ended_after, filter, known_to_client: BTreeSet::new(), out: out.clone() };
    api.spawn_stream_task(TaskKind::Subscription, out, watch.run());
    Ok(ReceiverStream::new(stream))
}

struct Watch {
    who: Authorized<Read>,
    raft: Handle,
    changes: broadcast::Receiver<std::sync::Arc<AppliedBatch>>,
    filter: ResolvedFilter,
    /// Runners that had ended by this time are left out of the full list.
    ended_after: Option<Millis>,
    /// The runners that were sent to the client and have not been reported as removed.
    known_to_client: BTreeSet<RunnerId>,
    out: mpsc::Sender<Item>,
}

impl Watch {
    async fn run(mut self) {
        if self.send_all().await.is_none() {
            return;
        }
        loop {
            let touched = match self.changes.recv().await {
                Ok(first) => self.merge_queued(&first),
                Err(RecvError::Lagged(_)) => None,
                Err(RecvError::Closed) => return,
            };
            let sent = match touched {
                Some((index, runners)) => self.send_changes(index, &runners).await,
                None => self.send_all().await,
            };
            if sent.is_none() {
                return;
            }
        }
    }

    /// Merges this batch with those queued after it, and returns the last Raft index and the changed runners. Returns `None` if batches
    /// were missed or a snapshot replaced the state; the full list must then be sent again.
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
    async fn send_all(&mut self) -> Option<()> {
        let previously_known = std::mem::take(&mut self.known_to_client);
        let (filter, mut after) = (self.filter.ended_after(self.ended_after), None);
        loop {
            let (applied_index, (runners, continue_after)) =
                self.raft.read_at(|state| runner::page(&filter, state, after, PAGE));
            let is_last = continue_after.is_none();
            after = continue_after;
            self.known_to_client
                .extend(runners.iter().filter_map(|runner| runner.id.parse::<RunnerId>().ok()));
            let mut message =
                WatchRunnersResponse { runners, applied_index, snapshot_end: is_last, ..Default::default() };
            if is_last {
                message.ended_after_unix_ms = self.ended_after.map_or(0, |time| time.0);
                message.removed =
                    previously_known.difference(&self.known_to_client).map(ToString::to_string).collect();
            }
            self.send(message).await?;
            if is_last {
                return Some(());
            }
        }
    }

    async fn send_changes(&mut self, applied_index: u64, touched: &BTreeSet<RunnerId>) -> Option<()> {
        let raft = self.raft.clone();
        let (runners, removed) = raft.read(|state| self.difference(state, touched));
        if runners.is_empty() && removed.is_empty() {
            return Some(());
        }
        let message = WatchRunnersResponse { runners, removed, applied_index, ..Default::default() };
        self.send(message).await
    }

    /// Removes what the caller may not see, and sends the message. Returns `None` if the client has disconnected.
    async fn send(&self, mut message: WatchRunnersResponse) -> Option<()> {
        self.raft.read(|state| self.who.redact(state, &mut message.runners));
        self.out.send(Ok(message)).await.ok()
    }

    /// Returns the changed runners to send, and the ids of removed ones. A runner that was sent before is still sent when it no longer
    /// matches, so that the client sees its new state.
    fn difference(
        &mut self,
        state: &State,
        touched: &BTreeSet<RunnerId>,
    ) -> (Vec<stratavore_proto::v1::Runner>, Vec<String>) {
        let (mut runners, mut removed) = (Vec::new(), Vec::new());
        for id in touched {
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
        (runner::many(runners, state), removed)
    }
}
