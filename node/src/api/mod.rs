//! The node's API, independent of the transport, with roughly one file per service. Each function takes an authorized caller and a
//! request, proposes a command to Raft or reads the state, and builds the response. The transports (`grpc` and `web`) authenticate the
//! caller and carry the messages.
//!
//! A node is quarantined when its state differs from that of the majority. It then refuses calls until it has copied their state (rule
//! P24 in docs/protocol.md).

mod audit;
mod backup;
pub(crate) mod bearers;
mod budgets;
pub(crate) mod caller;
mod certificate;
pub(crate) mod clock_reset;
mod cluster;
pub(crate) mod error;
mod events;
mod export;
pub(crate) mod for_runner;
mod hand_over;
mod history;
mod hosts;
mod inbox;
mod notify;
pub(crate) mod page;
mod preview;
mod projects;
mod quotas;
mod runners;
mod schedules;
mod secrets;
mod sessions;
mod survey;
mod terminal;
mod terminal_audit;
mod tokens;
mod users;
mod watch;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use stratavore_model::command::VERSION_6;
use stratavore_model::{Code, Command, Entry, Millis, NodeId, Rejected, Reply, State};
use stratavore_proto::v1;
use stratavore_raft::{Handle, ReadError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, RequiredPermission};
use crate::api::error::ApiError;
use crate::convert::id;
use crate::health::clock::Clock;
use crate::health::quarantine::Quarantine;
use crate::history::History;
use crate::leader::liveness::Renewals;
use crate::leader::speculative::SpeculativePlacer;
use crate::link::certificate::Issuer;
use crate::link::hub::Hub;
use crate::notify::Notifier;
use crate::peer::channels::Channels;
use crate::project_file::ProjectFiles;
use crate::server::tasks::{TaskKind, Tasks};
use crate::sessions::Sessions;

/// The size limit of a request: that of a Raft entry (rule P23), plus the fields around it.
pub(crate) const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// The most messages that are queued for a slow reader of a stream. When the queue is full, the sender waits. A watch call that
/// falls too far behind sends the full state again.
const STREAM_QUEUE: usize = 16;

/// How long the proposal of a change is retried under its request id. This is long enough for several elections. If the caller has a
/// shorter deadline, the call is dropped then, which ends the retries.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a read waits for a leader: an election takes two seconds.
const READ_WAIT_LIMIT: Duration = Duration::from_secs(6);

/// The pause between two attempts to confirm a read.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long `status` waits for a quorum to confirm its read. After that it reports that there is no quorum, and marks its response as
/// stale.
const STATUS_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream of responses; an error is its last item.
pub(crate) type ResponseStream<T> = ReceiverStream<Result<T, ApiError>>;

/// Everything the services share.
pub(crate) struct Api {
    /// This node.
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// Proposes entries to Raft. It adds the placements on hosts to a launch, if they can be predicted.
    pub(crate) placer: SpeculativePlacer,
    /// The connections from the hosts' agents to this node.
    pub(crate) hub: Hub,
    /// Queues the hosts' lease renewals, and knows how long each host has been silent.
    pub(crate) renewals: Renewals,
    pub(crate) tasks: Tasks,
    /// Connections to the API ports of the other nodes.
    pub(crate) channels: Channels,
    pub(crate) clock: Clock,
    pub(crate) history: History,
    pub(crate) notifier: Notifier,
    /// This node's store of session data.
    pub(crate) sessions: Sessions,
    /// Reads a project's `.stratavore.yaml` from the hosts.
    pub(crate) project_files: ProjectFiles,
    /// The table of sessions and runners that the web page's clients share.
    pub(crate) overview: page::Overview,
    /// The directory in which checkpoints of a session's files are compared.
    pub(crate) diff_dir: page::DiffDir,
    /// Issues certificates.
    pub(crate) issuer: Issuer,
    /// Whether this node is quarantined.
    pub(crate) quarantine: Quarantine,
    /// When this node started.
    pub(crate) started: Instant,
    /// Where a backup is written before it is sent.
    pub(crate) data_dir: PathBuf,
    /// The URL of the web page for browsers without a certificate, if `web.url` is configured.
    pub(crate) web_origin: Option<String>,
}

impl Api {
    /// Returns the current time for responses. The state's own time is not enough, since it advances only when an entry is applied.
    fn time(&self, state: &State) -> Millis {
        self.clock.now().max(state.now())
    }

    /// Proposes a command for the caller and waits until it is applied. A repeated `request_id` takes effect only once. `respond` then
    /// builds the response from the state and the command's reply.
    ///
    /// # Errors
    /// Fails if the command is rejected or could not be committed.
    async fn mutate<P: RequiredPermission, T>(
        &self,
        who: &Authorized<P>,
        request_id: &str,
        command: Result<Command, Rejected>,
        respond: impl FnOnce(&State, &Reply) -> Option<T>,
    ) -> Result<T, ApiError> {
        self.check_not_quarantined()?;
        let request_id = Some(id::request_id(request_id)?);
        let entry =
            Entry { actor: who.actor().clone(), request_id, at: id::now(), term: None, command: command? };
        // `since` is the cluster version that the command needs.
        if entry.command.since() >= VERSION_6 {
            self.check_finalized("this request").await?;
        }
        let reply = self.placer.propose(entry, MUTATION_TIMEOUT).await?.reply.into_result()?;
        self.raft.read(|state| respond(state, &reply)).ok_or_else(|| {
            ApiError::Internal(format!("the reply {reply:?} does not fit the request, or its object is gone"))
        })
    }

    /// # Errors
    /// Fails if this node is quarantined.
    fn check_not_quarantined(&self) -> Result<(), ApiError> {
        self.quarantine.check().map_err(|why| ReadError::Unavailable(why).into())
    }

    /// Refuses a feature until the operator has finalized the upgrade from the first release. Nodes of that release cannot read new
    /// commands, and would ignore new fields of old ones (rule P22). `what` names the feature in the error.
    ///
    /// # Errors
    /// Returns `not_finalized` until the upgrade is finalized.
    async fn check_finalized(&self, what: &str) -> Result<(), ApiError> {
        let is_finalized = || self.raft.read(|state| state.is_at(VERSION_6));
        // The local state may lag, so it catches up before the request is refused.
        if is_finalized() || self.prepare_read(None).await.map(|_| is_finalized())? {
            return Ok(());
        }
        let next = "update every node, then run `stratavore cluster finalize`";
        Err(Rejected::new(Code::NotFinalized, format!("{what} needs cluster version {VERSION_6}"), next)
            .into())
    }

    /// Waits until the local state includes everything that is committed, unless `read` allows a stale result. Retries during an
    /// election. Returns how current the state is.
    ///
    /// # Errors
    /// Fails if no quorum confirms the read within [`READ_WAIT_LIMIT`].
    async fn prepare_read(&self, read: Option<v1::ReadOptions>) -> Result<v1::ReadInfo, ApiError> {
        self.check_not_quarantined()?;
        if read.is_some_and(|read| read.stale) {
            return Ok(self.stale_read_info());
        }
        let deadline = Instant::now() + READ_WAIT_LIMIT;
        loop {
            let unconfirmed = self.stale_read_info();
            match self.raft.linearize().await {
                Ok(applied_index) => return Ok(v1::ReadInfo { applied_index, stale: false, ..unconfirmed }),
                Err(error @ ReadError::Stopped(_)) => return Err(error.into()),
                Err(error) if Instant::now() >= deadline => return Err(error.into()),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Waits until the local state includes everything that is committed, for calls that have no stale mode.
    ///
    /// # Errors
    /// Fails if no quorum confirms the read. Unlike [`Self::prepare_read`], it does not retry.
    async fn confirm_read(&self) -> Result<(), ApiError> {
        self.check_not_quarantined()?;
        Ok(self.raft.linearize().await.map(drop)?)
    }

    /// Spawns `work`, which writes to the response stream `out`. The task ends early if the reader disconnects, the node stops, or the
    /// node is quarantined; in the last case the reader gets an error.
    fn spawn_stream_task<T: Send + 'static>(
        &self,
        kind: TaskKind,
        out: mpsc::Sender<Result<T, ApiError>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let (stop, quarantine) = (self.tasks.token().clone(), self.quarantine.clone());
        self.tasks.spawn_infallible(kind, async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = out.closed() => {}
                () = work => {}
                _ = quarantine.entered() => if let Err(why) = quarantine.check() {
                    out.send(Err(ReadError::Unavailable(why).into())).await.ok();
                }
            }
        });
    }

    /// Describes the local state without confirming it. The incarnation is a number that each restore or forced recovery raises.
    ///
    /// `declare-dead` sends the incarnation and the index back, to say which state the operator saw. The incarnation is read first, so
    /// that a recovery between the two reads cannot make that state look newer.
    fn stale_read_info(&self) -> v1::ReadInfo {
        let incarnation = self.raft.read(State::incarnation);
        v1::ReadInfo { applied_index: *self.raft.applied().borrow(), stale: true, incarnation }
    }
}
