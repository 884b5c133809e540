//! The API, independent of transport: one file per service. Each function takes an authorized caller and a request, and is a few lines:
//! parse the request, propose or read, build the response. The transports (`grpc`, `web`) identify the caller and carry the messages.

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

use stratavore_model::command::REVISED_SINCE;
use stratavore_model::{Code, Command, Entry, Millis, NodeId, Rejected, Reply, State};
use stratavore_proto::v1;
use stratavore_raft::{Handle, ReadError};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;

use crate::api::caller::{Authorized, Needs};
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

/// Longest request: an entry's limit (P23) and its envelope.
pub(crate) const REQUEST_BYTES_MAX: usize = 1024 * 1024;

/// Messages that wait for a slow reader of a stream; then the sender waits, and a watcher falls behind and is resynced.
const STREAM_QUEUE: usize = 16;

/// How long a mutation is proposed again under its request id, for callers without a deadline of their own: several
/// elections. A deadline of the caller's ends it earlier, because it drops the call.
const MUTATION_TIMEOUT: Duration = Duration::from_secs(30);

/// How long a read waits for a leader: an election takes two seconds.
const READ_WAIT_LIMIT: Duration = Duration::from_secs(6);

/// Between two attempts of a read.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// A single node confirms a read immediately; longer means that there is no quorum, and the answer is labelled instead.
const STATUS_READ_TIMEOUT: Duration = Duration::from_secs(1);

/// A stream of responses; an error is its last item.
pub(crate) type Answers<T> = ReceiverStream<Result<T, ApiError>>;

/// Everything the services share.
pub(crate) struct Api {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    pub(crate) placer: SpeculativePlacer,
    pub(crate) hub: Hub,
    pub(crate) renewals: Renewals,
    pub(crate) tasks: Tasks,
    /// To the API ports of other nodes.
    pub(crate) channels: Channels,
    pub(crate) clock: Clock,
    pub(crate) history: History,
    pub(crate) notifier: Notifier,
    pub(crate) sessions: Sessions,
    pub(crate) project_files: ProjectFiles,
    pub(crate) overview: page::Overview,
    pub(crate) diff_dir: page::DiffDir,
    pub(crate) issuer: Issuer,
    /// P24: reads are refused while this node is quarantined.
    pub(crate) quarantine: Quarantine,
    pub(crate) started: Instant,
    /// Where a backup is written before it is sent.
    pub(crate) data_dir: PathBuf,
    /// Where browsers without a certificate find the page.
    pub(crate) web_origin: Option<String>,
}

impl Api {
    /// The time for display. State time does not advance while nothing happens.
    fn time(&self, state: &State) -> Millis {
        self.clock.now().max(state.now())
    }

    /// Proposes a caller's request, under its request id, and shows the outcome as of the applied entry.
    ///
    /// # Errors
    /// The refusal, or that the proposal was not committed.
    async fn mutate<P: Needs, T>(
        &self,
        who: &Authorized<P>,
        request_id: &str,
        command: Result<Command, Rejected>,
        show: impl FnOnce(&State, &Reply) -> Option<T>,
    ) -> Result<T, ApiError> {
        self.serves()?;
        let request_id = Some(id::request_id(request_id)?);
        let entry =
            Entry { actor: who.actor().clone(), request_id, at: id::now(), term: None, command: command? };
        if entry.command.since() >= REVISED_SINCE {
            self.check_finalized("this request").await?;
        }
        let reply = self.placer.propose(entry, MUTATION_TIMEOUT).await?.reply.into_result()?;
        self.raft.read(|state| show(state, &reply)).ok_or_else(|| {
            ApiError::Internal(format!("the reply {reply:?} does not fit the request, or its object is gone"))
        })
    }

    /// # Errors
    /// This node is quarantined (P24).
    fn serves(&self) -> Result<(), ApiError> {
        self.quarantine.check().map_err(|why| ReadError::Unavailable(why).into())
    }

    /// P22: nodes of the first release cannot read a new command, and would apply an old one without its new fields.
    ///
    /// # Errors
    /// `not_finalized`.
    async fn check_finalized(&self, what: &str) -> Result<(), ApiError> {
        let is_finalized = || self.raft.read(|state| state.is_at(REVISED_SINCE));
        if is_finalized() || self.fresh(None).await.map(|_| is_finalized())? {
            return Ok(());
        }
        let next = "update every node, then run `stratavore cluster finalize`";
        Err(Rejected::new(Code::NotFinalized, format!("{what} needs cluster version {REVISED_SINCE}"), next)
            .into())
    }

    /// Makes the local state fresh enough for a read, and says how fresh that is.
    ///
    /// # Errors
    /// No quorum confirmed the read.
    async fn fresh(&self, read: Option<v1::ReadOptions>) -> Result<v1::ReadInfo, ApiError> {
        self.serves()?;
        if read.is_some_and(|read| read.stale) {
            return Ok(self.stale());
        }
        let give_up = Instant::now() + READ_WAIT_LIMIT;
        loop {
            let seen = self.stale();
            match self.raft.linearize().await {
                Ok(applied_index) => return Ok(v1::ReadInfo { applied_index, stale: false, ..seen }),
                Err(error @ ReadError::Stopped(_)) => return Err(error.into()),
                Err(error) if Instant::now() >= give_up => return Err(error.into()),
                Err(_) => tokio::time::sleep(RETRY_PAUSE).await,
            }
        }
    }

    /// Confirms a read, for answers that are never stale.
    ///
    /// # Errors
    /// As [`Self::fresh`], without its waiting.
    async fn confirmed(&self) -> Result<(), ApiError> {
        self.serves()?;
        Ok(self.raft.linearize().await.map(drop)?)
    }

    /// Runs the task that fills a stream, until its reader is gone, or this node stops, or this node is quarantined, which the reader is
    /// told (P24).
    fn fill<T: Send + 'static>(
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

    /// How fresh the local state is. The incarnation is read first: `declare-dead` attests the state that was seen, and a recovery in
    /// between must not widen that.
    fn stale(&self) -> v1::ReadInfo {
        let incarnation = self.raft.read(State::incarnation);
        v1::ReadInfo { applied_index: *self.raft.applied().borrow(), stale: true, incarnation }
    }
}
