//! The node's API, independent of the transport, with roughly one file per service. Each handler takes an authorized caller and a
//! request, proposes a command to Raft or reads the replicated state, and builds the response. The transports (`grpc` and `web`)
//! authenticate the caller and carry the messages.
//!
//! A quarantined node refuses calls until it has copied the majority's state (rule P24 in docs/internals/protocol.md).

mod audit;
mod backup;
pub(crate) mod bearers;
mod budgets;
pub(crate) mod caller;
mod certificate;
mod change_action;
pub(crate) mod clock_reset;
mod cluster;
mod continuation;
mod corrections;
mod dry_run;
mod environments;
mod events;
mod export;
mod forges;
mod gate;
mod history;
mod hosts;
mod inbox;
mod input_guard;
mod isolation;
mod launch;
mod leadership_transfer;
pub(crate) mod logins;
mod messages;
mod notify;
mod obstacles;
pub(crate) mod page;
mod peer_status;
mod pools;
mod previews;
mod profiles;
mod projects;
mod prompts;
mod providers;
mod publishing;
mod pushes;
mod quotas;
mod resolve;
mod retry;
pub(crate) mod runner_calls;
mod runner_tasks;
mod runners;
mod schedules;
mod secrets;
mod sessions;
mod setups;
mod similar;
mod targets;
mod tasks;
mod terminal;
mod terminal_audit;
mod threads;
mod tokens;
mod uncommitted;
mod unsaved;
mod users;
mod watch;
mod workflows;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use stratavore_model::{Code, Command, Entry, Millis, NodeId, Rejected, Reply, State};
use stratavore_proto::v1;
use stratavore_raft::{Handle, ReadError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, RequiredPermission};
use crate::convert::id;
use crate::error::ApiError;
use crate::health::clock::Clock;
use crate::health::quarantine::Quarantine;
use crate::history::History;
use crate::hub::Hub;
use crate::identity::issuer::Issuer;
use crate::leader::liveness::RenewalQueue;
use crate::leader::speculative::SpeculativePlacer;
use crate::notify::Notifier;
use crate::peer::channels::Channels;
use crate::peer::environments::EnvironmentCalls;
use crate::project_file::ProjectFiles;
use crate::sessions::Sessions;
use crate::tasks::{TaskKind, Tasks};

/// The maximum number of messages that are queued for a slow reader of a response stream. When the queue is full, the sender
/// waits. A call that streams changes of the state can miss some while it waits, and then sends the full state again.
const STREAM_QUEUE_CAPACITY: usize = 16;

/// How long the node keeps retrying to commit a change. This is long enough for several elections. The retries end earlier if the
/// caller's own deadline passes, because the call is then cancelled.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a read waits for a leader. This leaves time for several elections, which take two seconds each.
const READ_WAIT_LIMIT: Duration = Duration::from_secs(6);

/// The pause between two attempts to confirm that the local state is current.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// How long the call behind `stratavore status` waits for a quorum to confirm that the local state is current. After that time
/// the call reports that there is no quorum, and marks its response as stale.
const STATUS_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream of responses. It ends after the first error.
pub(crate) type ResponseStream<T> = ReceiverStream<Result<T, ApiError>>;

/// Everything the services share.
pub(crate) struct Api {
    /// This node.
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    pub(crate) gate: crate::gate::Gate,
    /// Proposes entries to Raft. For a launch, it also tries to choose the runners' hosts in advance, and proposes that choice
    /// along with the launch.
    pub(crate) placer: SpeculativePlacer,
    /// The connections to this node from host agents.
    pub(crate) hub: Hub,
    /// Queues the hosts' lease renewals (heartbeats), and knows how long each host has been silent.
    pub(crate) renewals: RenewalQueue,
    /// Spawns background tasks, and cancels them when the node stops.
    pub(crate) tasks: Tasks,
    /// Connections to the API ports of the other nodes.
    pub(crate) channels: Channels,
    pub(crate) clock: Clock,
    /// Gives access to the cluster's past events.
    pub(crate) history: History,
    pub(crate) backups: crate::backups::status::BackupStatus,
    /// Notifies people of cluster events, for example by e-mail.
    pub(crate) notifier: Notifier,
    /// This node's store of session data.
    pub(crate) sessions: Sessions,
    /// Reads a project's `.stratavore.yaml` from the hosts.
    pub(crate) project_files: ProjectFiles,
    pub(crate) environments: EnvironmentCalls,
    /// The table of sessions and runners that the web page's clients share.
    pub(crate) overview: page::OverviewCache,
    pub(crate) sign_on: std::sync::Arc<crate::sign_on::SignOnService>,
    /// Issues certificates.
    pub(crate) issuer: Issuer,
    /// Whether this node is quarantined.
    pub(crate) quarantine: Quarantine,
    pub(crate) started_at: Instant,
    /// The node's data directory. The API writes a backup there before sending it to the caller.
    pub(crate) data_dir: PathBuf,
    /// The configured `web.url`, if any. Browsers that have no client certificate reach the web page at this address.
    pub(crate) web_origin: Option<String>,
    /// The URL below which this node links to previews, if it has a preview domain.
    pub(crate) preview_links: Option<String>,
    /// What is wrong with the web port, on a node that is configured to have one.
    pub(crate) web_problem: Option<tokio::sync::watch::Receiver<Option<String>>>,
}

impl Api {
    /// Returns the current time to use in responses. `state.now()` alone would lag, because it advances only when an entry is
    /// applied.
    fn current_time(&self, state: &State) -> Millis {
        self.clock.now().max(state.now())
    }

    /// Proposes a command for the caller and waits until it is applied. Requests with the same `request_id` take effect only
    /// once. `respond` then builds the response from the state and the command's reply. `command` is an `Err` if the handler
    /// could not build a valid command from the request; this method then returns that error.
    ///
    /// # Errors
    /// Fails if the command is rejected or could not be committed.
    async fn propose_and_respond<P: RequiredPermission, T>(
        &self,
        caller: &Authorized<P>,
        request_id: &str,
        command: Result<Command, Rejected>,
        respond: impl FnOnce(&State, &Reply) -> Option<T>,
    ) -> Result<T, ApiError> {
        self.check_not_quarantined()?;
        let request_id = Some(id::parse_request_id(request_id)?);
        let entry =
            Entry { actor: caller.actor().clone(), request_id, at: id::now(), term: None, command: command? };
        self.require_cluster_version(entry.command.min_cluster_version()).await?;
        let reply = self.placer.propose(entry, MUTATION_TIMEOUT).await?.reply.into_result()?;
        self.raft.read(|state| respond(state, &reply)).ok_or_else(|| {
            ApiError::Internal(format!(
                "the reply {reply:?} does not match the request, or refers to a deleted object"
            ))
        })
    }

    /// Puts into the audit log what `caller` has done outside the replicated state.
    async fn record_action(&self, caller: &Authorized<caller::Administer>, action: &str, details: String) {
        let command =
            Command::RecordAction(stratavore_model::command::RecordAction { action: action.into(), details });
        let request_id = uuid::Uuid::new_v4().to_string();
        if let Err(error) =
            Box::pin(self.propose_and_respond(caller, &request_id, Ok(command), |_, _| Some(()))).await
        {
            tracing::warn!(by = %caller.actor(), action, %error, "this action might be missing from the audit log");
        }
    }

    fn check_not_quarantined(&self) -> Result<(), ApiError> {
        self.quarantine.check_can_serve().map_err(|reason| ReadError::Unavailable(reason).into())
    }

    /// Refuses a request that is newer than the cluster's version. That cannot be left to apply, because a node of the previous
    /// release stops at a command that it cannot read (rule P22).
    async fn require_cluster_version(&self, version: u32) -> Result<(), ApiError> {
        let is_finalized = || self.raft.read(|state| state.is_version_at_least(version));
        // The local state might be out of date, so let it catch up and check again before refusing.
        if is_finalized() || self.prepare_read(None).await.map(|_| is_finalized())? {
            return Ok(());
        }
        let message = format!("this request needs cluster version {version}");
        let next_step = "update every node, then run `stratavore cluster finalize`";
        Err(Rejected::new(Code::NotFinalized, message, next_step).into())
    }

    /// Waits until the local state includes everything that is committed, unless `options` allows a stale result. Retries during
    /// an election. Returns the position of the local state in the Raft log, and whether that state might be stale.
    ///
    /// # Errors
    /// Fails if no quorum confirms within [`READ_WAIT_LIMIT`] that the local state is current.
    async fn prepare_read(&self, options: Option<v1::ReadOptions>) -> Result<v1::ReadInfo, ApiError> {
        self.check_not_quarantined()?;
        if options.is_some_and(|options| options.stale) {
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

    /// Waits until the local state includes everything that is committed, for calls that never accept a stale result.
    ///
    /// # Errors
    /// Fails if no quorum confirms that the local state is current. Unlike [`Self::prepare_read`], this method does not retry.
    async fn confirm_state_is_current(&self) -> Result<(), ApiError> {
        self.check_not_quarantined()?;
        Ok(self.raft.linearize().await.map(drop)?)
    }

    /// Spawns `work`, which writes to the response stream `out`. The task ends early if the reader disconnects, the node stops,
    /// or the node is quarantined; in the last two cases the reader gets an error.
    fn spawn_stream_task<T: Send + 'static>(
        &self,
        kind: TaskKind,
        out: mpsc::Sender<Result<T, ApiError>>,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let quarantine = self.quarantine.clone();
        self.tasks.spawn_stream(kind, out.clone(), shutting_down(), async move {
            tokio::select! {
                () = work => {}
                _ = quarantine.wait_until_quarantined() => if let Err(reason) = quarantine.check_can_serve() {
                    out.send(Err(ReadError::Unavailable(reason).into())).await.ok();
                }
            }
        });
    }

    /// Returns the position of the local state in the Raft log, marked as stale because no quorum has confirmed it. The position
    /// consists of the applied index and the incarnation.
    ///
    /// A client can send this position back to say which state an operator saw. For example, `stratavore hosts declare-dead` does
    /// so, and is refused if a runner was placed on the host after that position. If the position were newer than the state that
    /// the operator saw, that check could miss a runner.
    ///
    /// Positions are compared by incarnation first, so the incarnation is read before the index. If a recovery happens between the
    /// two reads, the position has the old incarnation and is at worst too old, which is safe.
    fn stale_read_info(&self) -> v1::ReadInfo {
        let incarnation = self.raft.read(State::incarnation);
        v1::ReadInfo {
            applied_index: *self.raft.subscribe_to_applied_index().borrow(),
            stale: true,
            incarnation,
        }
    }
}

/// The error of a call that the node's shutdown cuts short. Clients try another node.
fn shutting_down() -> ApiError {
    ReadError::Stopped("it is shutting down".to_owned()).into()
}
