//! [`Handle`], through which the rest of the node proposes entries, reads the replicated state and watches it change. This file
//! has the methods for start, shutdown, reads and metrics; other modules add more methods.
//!
//! "The core" is the running openraft instance. Events are the records of changes that applied entries produce. Old events are
//! deleted (trimmed) by the retention settings.

use std::sync::Arc;
use std::time::Duration;

use model::{EventId, NodeId, RecordedEvent, Reply, RunnerId};
use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver;
use parking_lot::Mutex;
use stratavore_model as model;
use tokio::sync::{Semaphore, broadcast, mpsc, watch};
use tokio::task::{AbortHandle, JoinHandle};

use crate::client::batcher::Batcher;
use crate::client::core::Core;
use crate::client::forward::Forwarder;
use crate::client::linearize::{LastConfirmation, keep_fresh};
use crate::client::read_rounds::ReadRounds;
use crate::cluster::failure_detector::{BROKEN_STREAMS_MAX, FailureDetector};
use crate::cluster::fallback_election;
use crate::cluster::leadership::watch_core;
use crate::cluster::reserve;
use crate::cluster::timings::RaftTimings;
use crate::error::EventError;
use crate::log::size_limit;
use crate::log::store::LogStore;
use crate::metrics::{Counters, RaftMetrics, Role};
use crate::network::client::Network;
use crate::open::Stores;
use crate::state::events;
use crate::state::machine::StateMachine;
use crate::state::store::{AppliedBatch, StateStore, applied_index_of};
use crate::types::{LogId, TypeConfig};

/// Maximum size of one encoded entry (rule P23 in docs/internals/protocol.md).
pub const ENTRY_BYTES_MAX: usize = 1 << 20;

/// Maximum proposals awaiting commit on one node; further callers wait. The limit bounds the memory that waiting proposals take.
/// It does not reduce batching, because one sync of the Raft log covers fewer proposals than this.
const PROPOSALS_MAX: usize = 4096;

/// How long shutdown waits for the databases to close. This normally takes a few milliseconds after the core has ended.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) type Raft = openraft::Raft<TypeConfig, StateMachine>;

/// A committed, applied proposal.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Applied {
    pub index: u64,
    pub term: u64,
    /// The command's reply. A refused command is also committed, and its refusal is the reply.
    pub reply: Reply,
}

/// Which node is the leader, as far as this node knows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Leadership {
    pub leader: Option<NodeId>,
    pub term: u64,
    /// Whether this node is the leader.
    pub is_leader: bool,
}

/// A running Raft node. Cheap to clone.
#[derive(Clone)]
pub struct Handle {
    pub(crate) shared: Arc<Shared>,
}

/// What all clones of a [`Handle`] share.
pub(crate) struct Shared {
    pub(crate) core: Core,
    pub(crate) log: LogStore,
    pub(crate) state: StateStore,
    pub(crate) counters: Arc<Counters>,
    /// One permit for each proposal that awaits its commit.
    pub(crate) proposal_permits: Semaphore,
    /// Writes proposals in batches while this node leads.
    pub(crate) batcher: Batcher,
    /// For linearizable reads on the leader: asks a quorum to confirm that this node is still the leader.
    pub(crate) read_rounds: ReadRounds,
    /// Passes requests on to the leader while another node leads.
    pub(crate) forwarder: Forwarder,
    /// When this node's state was last confirmed to be up to date.
    pub(crate) last_confirmation: LastConfirmation,
    /// Becomes true when this node learns that it was removed from the cluster.
    pub(crate) removed: watch::Sender<bool>,
    /// Background tasks that are aborted when the last handle is dropped.
    tasks: [AbortHandle; 3],
    /// Background tasks that hold a [`Handle`] while they make a request. The databases cannot close while a handle exists, so
    /// `shutdown` ends these tasks first.
    request_tasks: Mutex<Vec<JoinHandle<()>>>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

impl std::fmt::Debug for Handle {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Handle")
            .field("leadership", &self.shared.core.current_leadership())
            .finish_non_exhaustive()
    }
}

impl Handle {
    pub(crate) fn start(raft: Raft, stores: Stores, network: Network, timings: RaftTimings) -> Self {
        let Stores { log, state, counters, fatal } = stores;
        let (leadership_sender, leadership) = watch::channel(Leadership::default());
        let removed = watch::Sender::new(false);
        let watcher = watch_core(raft.clone(), leadership_sender, removed.clone(), fatal.clone());
        let log_size_limiter = size_limit::run(raft.clone(), log.clone());
        let core = Core::new(raft, leadership, fatal, state.refusals().clone());
        // The forwarder tells the failure detector when its stream to the leader breaks. If the leader's process has exited, the
        // detector then starts an election without waiting for a timeout.
        let (broken_stream_sender, broken_streams) = mpsc::channel(BROKEN_STREAMS_MAX);
        let detector = FailureDetector { core: core.clone(), network: network.clone(), broken_streams };
        let tasks = [
            tokio::spawn(watcher).abort_handle(),
            tokio::spawn(log_size_limiter).abort_handle(),
            tokio::spawn(detector.run()).abort_handle(),
        ];
        let shared = Arc::new(Shared {
            forwarder: Forwarder::new(network, core.id(), broken_stream_sender),
            batcher: Batcher::new(core.clone()),
            read_rounds: ReadRounds::new(core.clone()),
            core,
            log,
            state,
            counters,
            proposal_permits: Semaphore::new(PROPOSALS_MAX),
            last_confirmation: LastConfirmation::new(Duration::from_millis(timings.election_max_ms)),
            removed,
            tasks,
            request_tasks: Mutex::default(),
        });
        // Regularly confirms that this node's state is up to date.
        let freshness = tokio::spawn(keep_fresh(Arc::downgrade(&shared)));
        let election_max = Duration::from_millis(timings.election_max_ms);
        // A node stays out of elections while it is unwilling to lead, for example because its replicated state differs from the
        // majority's (rule P24). This task makes it a candidate anyway if no other node can win.
        let fallback = tokio::spawn(fallback_election::run(Arc::downgrade(&shared), election_max));
        shared.request_tasks.lock().extend([freshness, fallback]);
        Self { shared }
    }

    pub(crate) fn from_shared(shared: Arc<Shared>) -> Self {
        Self { shared }
    }

    pub(crate) fn core(&self) -> &Core {
        &self.shared.core
    }

    pub(crate) fn raft(&self) -> &Raft {
        &self.shared.core.raft
    }

    pub(crate) fn fatal_reason(&self) -> Option<String> {
        self.shared.core.fatal.first_reason()
    }

    /// Reads the state that this node has applied. `f` runs under the state's lock, so it must be short and must not start
    /// another read.
    pub fn read<R>(&self, f: impl FnOnce(&model::State) -> R) -> R {
        self.read_passing_applied_index(|state, _| f(state))
    }

    /// Like [`Self::read`], and also returns the index of the last entry that was applied to the state.
    pub fn read_with_applied_index<R>(&self, f: impl FnOnce(&model::State) -> R) -> (u64, R) {
        self.read_passing_applied_index(|state, index| (index, f(state)))
    }

    /// Like [`Self::read`], and also passes the index of the last applied entry to `f`.
    pub fn read_passing_applied_index<R>(&self, f: impl FnOnce(&model::State, u64) -> R) -> R {
        let _reading = super::nested_read::NestedReadGuard::begin();
        // `image` is a read lock on the in-memory state and its position in the log.
        let image = self.shared.state.image();
        f(&image.state, applied_index_of(&image))
    }

    /// Watches the index of the last applied entry.
    #[must_use]
    pub fn subscribe_to_applied_index(&self) -> watch::Receiver<u64> {
        self.shared.state.subscribe_to_applied_index()
    }

    /// Subscribes to a summary of each batch of applied entries: the ids of the runners, hosts and sessions that the batch
    /// changed, and its events. A receiver that lags has missed summaries, and must read the state again with [`Self::read`].
    #[must_use]
    pub fn subscribe_to_changes(&self) -> broadcast::Receiver<Arc<AppliedBatch>> {
        self.shared.state.subscribe_to_changes()
    }

    /// Returns the events after `after`, oldest first. With `None` it starts at the oldest stored event. The result has at most
    /// `limit` events, and never more than [`crate::EVENTS_READ_MAX`].
    ///
    /// # Errors
    /// [`EventError::Trimmed`] when retention deleted events after `after`.
    pub fn events_after(
        &self,
        after: Option<EventId>,
        limit: usize,
    ) -> Result<Vec<RecordedEvent>, EventError> {
        events::read_after(&self.shared.state.db(), after, limit)
    }

    /// Returns the stored events up to and including `upto`, newest first. The result has at most `limit` events, and never more
    /// than [`crate::EVENTS_READ_MAX`].
    pub fn events_upto(&self, upto: EventId, limit: usize) -> Result<Vec<RecordedEvent>, EventError> {
        events::read_upto(&self.shared.state.db(), upto, limit)
    }

    /// The id of the oldest stored event.
    pub fn oldest_event(&self) -> Result<Option<EventId>, EventError> {
        Ok(events::oldest_id(&self.shared.state.db())?)
    }

    /// The id of the newest event.
    pub fn newest_event(&self) -> Result<Option<EventId>, EventError> {
        Ok(events::newest_id(&self.shared.state.db())?)
    }

    /// The id of the newest stored event at or before `id`. If there is none, returns the id of the newest trimmed event,
    /// provided that it is at or before `id`. Otherwise returns `None`.
    pub fn newest_event_upto(&self, id: EventId) -> Result<Option<EventId>, EventError> {
        Ok(events::newest_id_upto(&self.shared.state.db(), id)?)
    }

    /// The id of the newest trimmed event. All later events are still stored.
    pub fn events_trimmed_upto(&self) -> Result<Option<EventId>, EventError> {
        Ok(self.shared.state.db().trimmed_upto()?)
    }

    /// Returns the newest events about a runner, newest first: at most `limit`, and never more than [`crate::EVENTS_READ_MAX`].
    pub fn runner_events(&self, runner: RunnerId, limit: usize) -> Result<Vec<RecordedEvent>, EventError> {
        events::read_for_runner(&self.shared.state.db(), runner, limit)
    }

    /// A sample of the node's raft metrics.
    #[must_use]
    pub fn metrics(&self) -> RaftMetrics {
        let receiver = self.raft().metrics();
        let core_metrics = receiver.borrow_watched();
        let counters = &self.shared.counters;
        let (commit_latency, sync_latency) = counters.latencies();
        let index = |id: &Option<LogId>| id.as_ref().map_or(0, LogId::index);
        RaftMetrics {
            role: role(core_metrics.running_state.is_ok(), core_metrics.state),
            term: core_metrics.current_term,
            leader: core_metrics.current_leader.map(NodeId),
            last_log_index: core_metrics.last_log_index.unwrap_or(0),
            committed: index(&core_metrics.local_committed),
            last_applied: index(&core_metrics.last_applied),
            snapshot_index: index(&core_metrics.snapshot),
            purged_index: index(&core_metrics.purged),
            commit_latency,
            sync_latency,
            synced_writes: Counters::read(&counters.synced_writes),
            applied_entries: Counters::read(&counters.applied_entries),
            apply_batches: Counters::read(&counters.apply_batches),
            apply_panics: Counters::read(&counters.apply_panics),
            snapshots_installed: Counters::read(&counters.snapshots_installed),
            // The reserve is a file that holds disk space, and is deleted to make room when the disk is full.
            reserve_present: reserve::exists(&self.shared.state.layout().disk_reserve_file()),
        }
    }

    /// The applied index, and the hash of the state at that index. Nodes compare these hashes to detect diverging states (rule
    /// P24).
    #[must_use]
    pub fn digest(&self) -> (u64, [u8; 32]) {
        self.read_with_applied_index(model::State::digest)
    }

    /// Waits until the storage fails or the core crashes, and returns the reason. The process must then exit and be restarted.
    pub async fn wait_for_fatal_error(&self) -> String {
        self.shared.core.fatal.wait().await
    }

    /// Stops cleanly: ends the core, syncs the Raft log, and records the log's end in a separate file, so that the next start can
    /// detect missing entries. If this was the last handle, it also waits for the databases to close.
    pub async fn shutdown(self) {
        self.shared.proposal_permits.close();
        let request_tasks = std::mem::take(&mut *self.shared.request_tasks.lock());
        for task in request_tasks {
            task.abort();
            // The task was aborted, so its result does not matter.
            drop(task.await);
        }
        if let Err(error) = self.raft().shutdown().await {
            tracing::warn!(%error, "the raft core did not end cleanly");
        }
        if let Err(error) = self.shared.log.close().await {
            tracing::warn!(%error, "the log was not synced at shutdown");
        }
        let closed = [self.shared.log.subscribe_to_close(), self.shared.state.subscribe_to_close()];
        if Arc::strong_count(&self.shared) > 1 {
            tracing::debug!("another raft handle is held; the databases close when that handle is dropped");
            return;
        }
        drop(self);
        let all_closed = async {
            for mut closed in closed {
                // The sender is dropped when the database is closed; it never sends.
                while closed.changed().await.is_ok() {}
            }
        };
        if tokio::time::timeout(CLOSE_TIMEOUT, all_closed).await.is_err() {
            tracing::warn!("the databases are still in use by a reader; they close when the reader finishes");
        }
    }
}

fn role(running: bool, state: ServerState) -> Role {
    if !running {
        return Role::Stopped;
    }
    match state {
        ServerState::Leader => Role::Leader,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Learner => Role::Learner,
        ServerState::Shutdown => Role::Stopped,
    }
}
