//! The node's part in sessions: it connects the store to the cluster, answers hosts' calls, and deletes old sessions. A *session* is one
//! conversation of a coding agent, with its files.
//!
//! The *store* is the replicated storage for sessions. It holds *streams*, which are files that only grow: *journals* with the records
//! of a session, and *packs* with its checkpointed files. The *archive* is an optional copy of the store in object storage.

pub(crate) mod calls;
mod copy;
pub(crate) mod found;
mod joint;
mod members;
pub(crate) mod questions;
mod upkeep;
mod usage;

use std::path::Path;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use stratavore_journal::remote::PIECE_BYTES;
use stratavore_journal::{Remote, RemoteError, names, progress};
use stratavore_model::command::OpenStore;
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
use crate::propose::until_committed;

pub(crate) use members::MESSAGE_BYTES_MAX;

/// The most streams in one page of a listing. A page must fit into one message to a host.
const PAGE_MAX: usize = 4096;
/// How long a proposal is retried.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The handle of this node's session store. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Sessions {
    pub(crate) store: Store,
    pub(crate) config: Arc<config::Sessions>,
    /// The API, which serves calls that runners make. It is set later and held weakly, because the API itself
    /// holds this struct.
    pub(crate) api: Arc<OnceLock<Weak<crate::api::Api>>>,
    node: NodeId,
    raft: Handle,
    /// The connections of the agents that are connected to this node.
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
        let members =
            members::Members { node, raft: raft.clone(), channels: channels.clone().with_own_connections() };
        let options = Config {
            dir: data_dir.join("store"),
            bytes_max: config.bytes_max,
            archive: config.archive(),
            text_of: stratavore_journal::searchable,
        };
        let store = Store::open(options, Arc::new(members))?;
        Ok(Self { store, config: Arc::new(config.clone()), api: Arc::default(), node, raft, hub, channels })
    }

    /// Whether the store may hold any session. With an archive it always may, since the archive can be newer
    /// than the backup from which the cluster was restored.
    pub(crate) fn may_hold_any(&self) -> bool {
        self.raft.read(has_store) || !self.config.archive.is_empty()
    }

    /// Returns the store. At the first use in a cluster, this initializes it and records that in the
    /// replicated state.
    pub(crate) async fn initialized_store(&self) -> Result<&Store, ApiError> {
        if !self.raft.read(has_store) {
            // Check first, because a leader of the first release could not even decode the proposal (rule P22
            // in docs/protocol.md).
            self.raft.read(check_version)?;
            match self.propose(Actor::Node(self.node), Command::OpenStore(OpenStore {})).await {
                // This node's proposal was the first, so it founds (initializes) the empty store.
                Ok(()) => self.store.found().await?,
                Err(ApiError::Rejected(Rejected { code: Code::AlreadyInitialized, .. })) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(&self.store)
    }

    /// Proposes `command` with retries, so it must be idempotent.
    async fn propose(&self, actor: Actor, command: Command) -> Result<(), ApiError> {
        let entry = Entry { actor, request_id: None, at: id::now(), term: None, command };
        Ok(Box::pin(until_committed(&self.raft, entry, TIMEOUT)).await?.reply.into_result().map(drop)?)
    }

    /// Refuses a pack that will not fit completely, since a partial one would only waste space. `bytes` is what remains to
    /// be appended. There is no check with an archive, which frees space as it takes over data.
    fn check_capacity(&self, key: &Key, bytes: u64) -> Result<(), Error> {
        let status = self.store.status();
        let free = status.bytes_max.saturating_sub(status.bytes);
        if bytes <= free || !key.file.starts_with(names::PACK) || !self.config.archive.is_empty() {
            return Ok(());
        }
        let (wanted, free) = (progress::bytes(bytes), progress::bytes(free));
        Err(Error::Full(format!(
            "the files take {wanted} and the store has {free} free; delete sessions, raise sessions.bytes_max or set sessions.archive"
        )))
    }

    /// The store's problems that an operator must act on, as texts for `stratavore status`.
    pub(crate) fn alarms(&self) -> Vec<String> {
        let (status, node) = (self.store.status(), self.node);
        let percent = status.bytes.saturating_mul(100) / status.bytes_max.max(1);
        let full = format!(
            "node {node}: the store of sessions is at {percent} % of sessions.bytes_max, and at 100 % checkpoints stop; \
             delete sessions, raise it, or set sessions.archive"
        );
        let behind =
            format!("node {node}: its session store is catching up and does not count toward a majority yet");
        let archive = |error| {
            format!(
                "node {node}: {} bytes of sessions are waiting to be archived: {error}",
                status.unarchived_bytes
            )
        };
        let alarms = [
            (percent >= 80).then_some(full),
            // A store is whole once it has caught up with all acknowledged data.
            (!status.whole).then_some(behind),
            status.archive_error.as_ref().map(archive),
        ];
        alarms.into_iter().flatten().collect()
    }
}

/// Whether the store was ever used in this cluster.
fn has_store(state: &State) -> bool {
    state.cluster().is_some_and(|cluster| cluster.has_store)
}

/// Refuses sessions and secrets while nodes of the first release may be members (rule P22).
pub(crate) fn check_version(state: &State) -> Result<(), Rejected> {
    if state.is_at(stratavore_model::VERSION_6) {
        return Ok(());
    }
    let next = "update every node, then run `stratavore cluster finalize`";
    Err(Rejected::new(Code::NotFinalized, "this cluster's version has no sessions and no secrets yet", next))
}

fn key_of(StoreKey { scope, epoch, file }: StoreKey) -> Key {
    Key { scope, epoch, file }
}

/// Serves requests to the store. It does no authorization: the modules `calls` and `api` do that.
impl Remote for Sessions {
    type Error = ApiError;

    async fn call(&self, request: StoreRequest) -> Result<StoreResponse, ApiError> {
        let (store, key, offset) =
            (self.initialized_store().await?, key_of(request.key.unwrap_or_default()), request.offset);
        let mut response = StoreResponse::default();
        match request.verb {
            Some(Verb::Append(data)) => {
                self.check_capacity(&key, request.total.saturating_sub(offset))?;
                response.length = store.append(&key, offset, data).await?;
            }
            Some(Verb::Read(limit)) => {
                response.data = store.read(&key, offset, limit.min(PIECE_BYTES) as usize).await?
            }
            Some(Verb::Discard(_)) => store.discard(&key).await?,
            Some(Verb::List(_)) => {
                let mut all = store.list(&key.scope).await?;
                all.retain(|stream| stream.key.file.starts_with(&key.file));
                // In a listing, `length` is the number of all matching streams, and `offset` is the number of the page's first one.
                response.length = all.len() as u64;
                let page = all.into_iter().skip(usize::try_from(offset).unwrap_or(usize::MAX)).take(PAGE_MAX);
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

impl From<RemoteError> for ApiError {
    fn from(problem: RemoteError) -> Self {
        Self::Store(Error::Conflict(problem.0))
    }
}
