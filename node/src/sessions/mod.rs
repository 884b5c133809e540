//! The node's handling of sessions: it runs this node's copy of the session store, answers calls from hosts, and deletes old
//! sessions. A *session* is one conversation with a coding agent, together with its files.
//!
//! The *store* is the storage for sessions. It is replicated across the nodes, separately from the Raft state. It holds
//! *streams*, which are files that only grow. A stream is either a *journal*, which records a session's conversation, or a
//! *pack*, which holds data of *checkpoints* (snapshots of the session's files). The *archive* is an optional copy of the store
//! in object storage.

pub(crate) mod calls;
mod copy;
pub(crate) mod mail;
mod members;
mod open_run;
pub(crate) mod questions;
pub(crate) mod store_only;
mod upkeep;
mod usage;

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use stratavore_journal::remote::PIECE_BYTES;
use stratavore_journal::{Remote, RemoteError, names, progress};
use stratavore_model::command::InitStore;
use stratavore_model::{Actor, Code, Command, Entry, NodeId, Rejected, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{StoreKey, StoreRequest, StoreResponse, StoreStream};
use stratavore_raft::Handle;
use stratavore_store::{Config, Error, Key, Store};

use crate::api::error::ApiError;
use crate::config;
use crate::convert::id;
use crate::link::hub::Hub;
use crate::peer::channels::Channels;
use crate::propose::propose_until_committed;

pub(crate) use members::MESSAGE_BYTES_MAX;

/// The most streams in one page of a listing. A page must fit into one message to a host.
const PAGE_STREAMS_MAX: usize = 4096;
/// How long a Raft proposal is retried.
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);

/// This node's session store, together with what is needed to serve it. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) store: Store,
    pub(crate) config: Arc<config::Sessions>,
    /// The node's API. Hosts forward the API calls of their coding agents, and this module passes those calls to the API. The API
    /// itself holds this struct, so the reference is weak and is set after construction.
    pub(crate) api: Arc<OnceLock<Weak<crate::api::Api>>>,
    node: NodeId,
    raft: Handle,
    /// The connections to this node from host agents, the daemons on the hosts.
    hub: Hub,
    /// The gRPC connections to the other nodes.
    channels: Channels,
}

impl Sessions {
    /// Opens the store in a node's data directory.
    pub(crate) fn open(
        node: NodeId,
        raft: Handle,
        hub: Hub,
        channels: Channels,
        (config, data_dir): (&config::Sessions, &Path),
    ) -> Result<Self, Error> {
        // Through this view the store finds and calls the other nodes. It gets its own connections, so that its traffic and the
        // node's other traffic do not delay each other.
        let members = members::ClusterView {
            node,
            raft: raft.clone(),
            channels: channels.clone().into_separate_cache(),
        };
        let options = Config {
            dir: data_dir.join("store"),
            bytes_max: config.bytes_max,
            archive: config.archive(),
            // This function extracts the searchable text from a journal's records.
            searchable_text: stratavore_journal::searchable,
        };
        let store = Store::open(options, Arc::new(members))?;
        Ok(Self { store, config: Arc::new(config.clone()), api: Arc::default(), node, raft, hub, channels })
    }

    /// Whether the store might hold a session. With an archive this is always true: after the cluster is restored from a
    /// backup, the archive can hold sessions that the backup does not know about.
    pub(crate) fn might_hold_sessions(&self) -> bool {
        self.raft.read(was_store_used) || !self.config.archive.is_empty()
    }

    /// Returns the store. The first call in a cluster also initializes the store, and records that fact in the replicated state.
    pub(crate) async fn initialized_store(&self) -> Result<&Store, ApiError> {
        if !self.raft.read(was_store_used) {
            // Check the cluster's version before proposing, because a leader that runs Stratavore's first release could not
            // even decode the proposal (rule P22 in docs/protocol.md).
            self.raft.read(check_version)?;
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

    /// Refuses a pack that will not fit completely, since a partial pack would only waste space. `remaining_bytes` is how much
    /// of the pack is still to be appended. The check is skipped if there is an archive, because moving data to the archive
    /// frees space.
    fn check_capacity(&self, key: &Key, remaining_bytes: u64) -> Result<(), Error> {
        let status = self.store.status();
        let free = status.bytes_max.saturating_sub(status.bytes);
        if remaining_bytes <= free || !key.file.starts_with(names::PACK) || !self.config.archive.is_empty() {
            return Ok(());
        }
        let (needed, free) = (progress::format_size(remaining_bytes), progress::format_size(free));
        Err(Error::Full(format!(
            "the files take {needed} and the store has {free} free; \
             delete sessions, raise sessions.bytes_max or set sessions.archive"
        )))
    }

    /// The store's problems that an operator must act on, as texts for `stratavore status`.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let (status, node) = (self.store.status(), self.node);
        let percent = status.bytes.saturating_mul(100) / status.bytes_max.max(1);
        let full_alarm = format!(
            "node {node}: the session store is at {percent} % of sessions.bytes_max, and at 100 % checkpoints stop; \
             delete sessions, raise that limit, or set sessions.archive"
        );
        let catching_up_alarm =
            format!("node {node}: its session store is catching up and does not count toward a majority yet");
        let archive_alarm = |error| {
            format!(
                "node {node}: {} bytes of sessions are waiting to be archived: {error}",
                status.unarchived_bytes
            )
        };
        let alarms = [
            (percent >= 80).then_some(full_alarm),
            (!status.is_caught_up).then_some(catching_up_alarm),
            status.archive_error.as_ref().map(archive_alarm),
        ];
        alarms.into_iter().flatten().collect()
    }
}

/// Whether any node of this cluster has initialized the store.
fn was_store_used(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.has_store)
}

/// Refuses the use of sessions and secrets until the cluster is at version 6, which introduced both. Before that, some nodes
/// might still run Stratavore's first release, which knows neither (rule P22).
pub(crate) fn check_version(state: &State) -> Result<(), Rejected> {
    if state.is_version_at_least(stratavore_model::VERSION_6) {
        return Ok(());
    }
    let next_step = "update every node, then run `stratavore cluster finalize`";
    Err(Rejected::new(
        Code::NotFinalized,
        "this cluster's version has no sessions and no secrets yet",
        next_step,
    ))
}

/// Converts the key of a stream from its protobuf form. `scope` names a group of streams, such as those of one session, and
/// `epoch` says which start of the session wrote the stream.
fn store_key_from_proto(StoreKey { scope, epoch, file }: StoreKey) -> Key {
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
        let mut response = StoreResponse::default();
        match request.verb {
            Some(Verb::Append(data)) => {
                // `request.total` is the length that the stream will have when the upload is complete.
                self.check_capacity(&key, request.total.saturating_sub(offset))?;
                response.length = store.append(&key, offset, data).await?;
            }
            Some(Verb::Read(limit)) => {
                response.data = store.read(&key, offset, limit.min(PIECE_BYTES) as usize).await?
            }
            Some(Verb::Discard(_)) => store.delete_stream(&key).await?,
            Some(Verb::List(_)) => {
                let mut streams = store.list(&key.scope).await?;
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
