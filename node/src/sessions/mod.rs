//! The node's handling of sessions: it runs this node's copy of the session store, answers calls from hosts, and deletes old
//! sessions.
//!
//! The store is replicated across the nodes, separately from the Raft state. It holds *streams*, which are files that only grow.
//! A stream is either a journal or a *pack*, which holds data of checkpoints.

pub(crate) mod calls;
pub(crate) mod check_runs;
mod copy;
mod definition;
mod diffs;
mod displaced;
mod forge_calls;
mod found;
pub(crate) mod given;
mod handover;
pub(crate) mod images;
mod late_calls;
mod lost_period;
pub(crate) mod mail;
mod members;
pub(crate) mod merged;
mod needs;
mod open_run;
pub(crate) mod overlaps;
pub(crate) mod own_history;
mod parent_registries;
mod previews;
mod prune;
mod publishing;
pub(crate) mod questions;
pub(crate) mod repositories;
mod repository_file;
mod resend;
mod restored;
pub(crate) mod setups;
mod share;
mod signed_budgets;
pub(crate) mod store_only;
mod stored_index;
mod sweep;
mod trail;
mod turns;
mod upkeep;
mod usage;

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::{Duration, Instant};

use bytes::Bytes;
use stratavore_journal::remote::PIECE_BYTES;
use stratavore_journal::{Remote, RemoteError, names, progress};
use stratavore_model::command::InitStore;
use stratavore_model::{Actor, Code, Command, Entry, NodeId, Rejected, SessionRecord, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreKey, StoreRequest, StoreResponse, StoreStream};
use stratavore_raft::Handle;
use stratavore_store::{Config, DiskShortage, Error, Key, Status, Store};

use crate::config;
use crate::convert::id;
use crate::error::ApiError;
use crate::gate::Gate;
use crate::hub::Hub;
use crate::peer::channels::Channels;
use crate::propose::propose_until_committed;

pub(crate) use members::{MESSAGE_BYTES_MAX, archive_keys};
pub(crate) use share::with_live_key;

/// In a node's data directory.
pub(crate) const STORE_DIR: &str = "store";
/// The most streams in one page of a listing. A page must fit into one message to a host.
const PAGE_STREAMS_MAX: usize = 4096;
/// The part of `sessions.bytes_max` from which a node raises an alarm.
const ALARM_PERCENT: u64 = 80;
/// How long a Raft proposal is retried.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's session store, together with what is needed to serve it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) store: Store,
    pub(crate) forges: crate::forges::Forges,
    pub(crate) config: Arc<config::Sessions>,
    /// Whatever answers runners holds this struct, so the reference is weak and is set after construction.
    pub(crate) runner_api: Arc<OnceLock<Weak<dyn calls::RunnerApi>>>,
    pub(crate) gate: Gate,
    node: NodeId,
    raft: Handle,
    /// The connections to this node from host agents.
    hub: Hub,
    /// The gRPC connections to the other nodes.
    channels: Channels,
    earlier_runs: Arc<restored::EarlierRuns>,
    late_journals: Arc<late_calls::LateJournals>,
    unreported_tasks: Arc<lost_period::UnreportedTasks>,
    found: Arc<found::Found>,
    resent: Arc<resend::Resent>,
    repositories: Arc<repositories::Repositories>,
    diffs: Arc<diffs::Diffs>,
    overlap_problems: Arc<overlaps::Problems>,
    file_readings: Arc<repository_file::Readings>,
    started_at: Instant,
}

impl Sessions {
    /// Opens the store in a node's data directory.
    pub(crate) fn open(
        node: NodeId,
        raft: Handle,
        hub: Hub,
        channels: Channels,
        gate: Gate,
        (config::Config { sessions: config, daemon, .. }, data_dir): (&config::Config, &Path),
    ) -> Result<Self, Error> {
        // Through this view the store finds and calls the other nodes. It gets its own connections, so that its traffic and the
        // node's other traffic do not delay each other.
        let members = members::ClusterView {
            node,
            raft: raft.clone(),
            channels: channels.clone().into_separate_cache(),
            gate: gate.clone(),
        };
        let options = Config {
            dir: data_dir.join(STORE_DIR),
            bytes_max: config.bytes_max,
            archive: config.archive(),
            // This function extracts the searchable text from a journal's records.
            searchable_text: stratavore_journal::searchable,
        };
        let store = Store::open(options, Arc::new(members))?;
        Ok(Self {
            store,
            config: Arc::new(config.clone()),
            runner_api: Arc::default(),
            forges: crate::forges::Forges::new(gate.clone(), raft.clone(), &daemon.trusted_servers),
            gate,
            started_at: Instant::now(),
            node,
            raft,
            hub,
            channels,
            earlier_runs: Arc::default(),
            late_journals: Arc::default(),
            unreported_tasks: Arc::default(),
            resent: Arc::default(),
            found: Arc::new(found::Found::open(data_dir)),
            repositories: Arc::new(repositories::Repositories::new(data_dir)),
            diffs: Arc::new(diffs::Diffs::new(data_dir)),
            overlap_problems: Arc::default(),
            file_readings: Arc::default(),
        })
    }

    /// Whether the store might hold a session. With an archive this is always true: after the cluster is restored from a
    /// backup, the archive can hold sessions that the backup does not know about.
    pub(crate) fn might_hold_sessions(&self) -> bool {
        self.raft.read(was_store_used) || !self.config.archive.is_empty()
    }

    /// Returns the store. The first call in a cluster also initializes the store, and records that fact in the replicated state.
    pub(crate) async fn initialized_store(&self) -> Result<&Store, ApiError> {
        if !self.raft.read(was_store_used) {
            match self.propose(Actor::Node(self.node), Command::InitStore(InitStore {})).await {
                // This node's proposal was the first, so this node initializes the empty store.
                Ok(()) => self.store.initialize().await?,
                Err(ApiError::Rejected(Rejected { code: Code::AlreadyInitialized, .. })) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(&self.store)
    }

    /// Proposes `command` to Raft. The proposal is retried, so the command must be idempotent.
    async fn propose(&self, actor: Actor, command: Command) -> Result<(), ApiError> {
        let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
        Ok(Box::pin(propose_until_committed(&self.raft, entry, PROPOSAL_TIMEOUT))
            .await?
            .reply
            .into_result()
            .map(drop)?)
    }

    /// Appends a piece of a stream that will have `total` bytes. A part of a pack would only waste space, so a pack that cannot fit
    /// with the `following` bytes of its history is refused at its first piece, unless an archive makes room.
    /// If a shared pack is refused later, its pieces are deleted.
    async fn append(
        &self,
        key: &Key,
        offset: u64,
        data: Bytes,
        total: u64,
        following: u64,
    ) -> Result<u64, Error> {
        let is_pack = key.file.starts_with(names::PACK);
        if is_pack && offset == 0 && total > data.len() as u64 && self.config.archive.is_empty() {
            self.store.check_room(key, total.saturating_add(following)).await?;
        }
        let appended = self.store.append(key, offset, data).await;
        if is_pack && offset > 0 && share::is_shared(key) && matches!(appended, Err(Error::Full(_))) {
            self.delete_if_shorter(key, total).await.ok();
        }
        appended
    }

    /// The store's problems that an operator must act on, as texts for `stratavore status`.
    pub(crate) fn alarms(&self, status: &Status) -> Vec<String> {
        let percent = percent_used(status);
        let full_alarm = format!(
            "the session store is at {percent} % of sessions.bytes_max, and at 100 % checkpoints stop; \
             run `stratavore cluster prune`, raise that limit, or set sessions.archive or sessions.keep"
        );
        let disk_alarm = |DiskShortage { free, blobs_stop_at }| {
            let effect = match free < blobs_stop_at {
                true => "so it refuses checkpoints".to_owned(),
                false => format!("and at {} it refuses checkpoints", progress::format_size(blobs_stop_at)),
            };
            format!(
                "the disk of its session store has {} free, {effect}; make room there, or run `stratavore cluster prune`",
                progress::format_size(free)
            )
        };
        let catching_up_alarm = "its session store is catching up and does not count toward a majority yet";
        let archive_alarm = |error| {
            format!("{} bytes of sessions are waiting to be archived: {error}", status.unarchived_bytes)
        };
        let alarms = [
            (percent >= ALARM_PERCENT).then_some(full_alarm),
            status.disk_shortage.map(disk_alarm),
            (!status.is_caught_up).then(|| catching_up_alarm.to_owned()),
            status.archive_error.as_ref().map(archive_alarm),
        ];
        alarms.into_iter().flatten().map(|alarm| format!("node {}: {alarm}", self.node)).collect()
    }
}

/// Whether the store must have a journal of the session.
pub(crate) const fn has_stored_work(session: &SessionRecord) -> bool {
    !session.deleted && (session.summary.turns > 0 || !session.summary.checkpoint.is_empty())
}

fn percent_used(status: &Status) -> u64 {
    status.bytes.saturating_mul(100) / status.bytes_max.max(1)
}

/// Whether one of the alarms about the store's room is raised.
pub(crate) fn is_short_of_room(status: &Status) -> bool {
    percent_used(status) >= ALARM_PERCENT || status.disk_shortage.is_some()
}

/// Whether any node of this cluster has initialized the store.
fn was_store_used(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.has_store)
}

/// Converts the key of a stream from its protobuf form. `scope` names a group of streams, such as those of one session, and
/// `epoch` says which start of the session wrote the stream.
pub(crate) fn store_key_from_proto(StoreKey { scope, epoch, file }: StoreKey) -> Key {
    Key { scope, epoch, file }
}

/// Serves requests to the store. `Remote` is the trait through which the journal code reaches a store, wherever that store runs.
/// This implementation does no authorization: the modules `calls` and `api` do that.
impl Remote for Sessions {
    type Error = ApiError;

    async fn call(&self, request: StoreRequest) -> Result<StoreResponse, ApiError> {
        let (store, key, offset) = (
            self.initialized_store().await?,
            store_key_from_proto(request.key.unwrap_or_default()),
            request.offset,
        );
        let (mut response, total) = (StoreResponse::default(), request.total);
        match request.verb {
            Some(Verb::Append(data)) => {
                let append = |key: Key, data| async move {
                    self.append(&key, offset, data, total, request.following).await
                };
                response.length = with_live_key(store, key, |key| append(key, data.clone())).await?;
            }
            Some(Verb::Read(limit)) => {
                let read =
                    |key: Key| async move { store.read(&key, offset, limit.min(PIECE_BYTES) as usize).await };
                response.data = with_live_key(store, key, read).await?;
            }
            Some(Verb::Discard(_)) => store.delete_stream(&key).await?,
            Some(Verb::List(_)) => {
                let mut streams = Box::pin(self.list_for_client(&key.scope)).await?;
                streams.retain(|stream| stream.key.file.starts_with(&key.file));
                // In a listing, the response's `length` counts all matching streams, and the request's `offset` says how many
                // of them to skip.
                response.length = streams.len() as u64;
                let page = streams
                    .into_iter()
                    .skip(usize::try_from(offset).unwrap_or(usize::MAX))
                    .take(PAGE_STREAMS_MAX);
                response.streams = page
                    .map(|stream| StoreStream {
                        epoch: stream.key.epoch,
                        file: stream.key.file,
                        length: stream.length,
                    })
                    .collect();
            }
            None => return Err(Rejected::bad_argument("verb", "the request names no operation", "").into()),
        }
        Ok(response)
    }
}

/// A `RemoteError` says that a stream's data is missing from the store, or that something is wrong with a local file.
impl From<RemoteError> for ApiError {
    fn from(problem: RemoteError) -> Self {
        Self::Store(Error::Conflict(problem.0))
    }
}
