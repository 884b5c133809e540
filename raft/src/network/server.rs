//! The gRPC server of the Raft port, on which the nodes call each other. It checks that each call is meant for this cluster and
//! node, and then passes it to openraft or answers it from this node's copy of the replicated state.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{Stream, StreamExt};
use openraft::alias::SnapshotOf;
use openraft::async_runtime::watch::WatchReceiver;
use openraft::raft::AppendEntriesRequest;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::raft_service_server::{RaftService, RaftServiceServer};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::{CLUSTER_KEY, MESSAGE_BYTES_MAX, TARGET_KEY, wire};
use crate::client::core::Core;
use crate::client::forward::serve;
use crate::client::handle::Raft;
use crate::record::RecordError;
use crate::record::raft_types::vote_to_pb;
use crate::state::db::Identity;
use crate::state::digests;
use crate::state::machine::SnapshotData;
use crate::state::snapshot;
use crate::state::snapshot_stream;
use crate::state::store::{StateStore, WeakStateStore};
use crate::types::TypeConfig;

/// The services of the Raft port. The node serves them on its own TLS listener, which admits node certificates only.
#[derive(Clone)]
pub struct RaftServer {
    raft: Raft,
    /// Handles the requests that other nodes forward, and knows whether this node is willing to lead. A node is unwilling
    /// while its state is known to differ from that of the majority.
    core: Core,
    /// The ids of this cluster and this node.
    identity: Identity,
    /// This node's copy of the replicated state. The reference is weak, so that a peer's open connection does not keep the
    /// state's databases open after shutdown.
    store: WeakStateStore,
    /// True while a snapshot is being received or installed. Appends are refused during that time (rule P20 in docs/internals/protocol.md).
    installing: Arc<AtomicBool>,
}

impl std::fmt::Debug for RaftServer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftServer").field("node", &self.identity.node_id).finish_non_exhaustive()
    }
}

/// Clears the `installing` flag on drop, however the snapshot call ends.
struct InstallingGuard(Arc<AtomicBool>);

impl Drop for InstallingGuard {
    fn drop(&mut self) {
        self.0.store(false, Ordering::SeqCst);
    }
}

impl RaftServer {
    pub(crate) fn new(core: Core, store: &StateStore) -> Self {
        Self {
            raft: core.raft.clone(),
            core,
            identity: store.identity().clone(),
            store: store.downgrade(),
            installing: Arc::default(),
        }
    }

    /// The routes to add to a tonic server. The server must put a [`crate::Caller`] into each request, naming the node whose
    /// certificate was presented.
    #[must_use]
    pub fn into_routes(self) -> Routes {
        let service = RaftServiceServer::new(self)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX);
        Routes::new(service)
    }

    /// Refuses a call that is meant for another cluster or node. That happens when an address is reused.
    fn check_target<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let identity = &self.identity;
        for (key, own_id) in
            [(CLUSTER_KEY, identity.cluster_id.to_string()), (TARGET_KEY, identity.node_id.to_string())]
        {
            let intended =
                request.metadata().get(key).and_then(|value| value.to_str().ok()).unwrap_or_default();
            if intended != own_id {
                return Err(Status::failed_precondition(format!(
                    "the call is meant for {key} {intended:?}, but this node has {own_id:?}"
                )));
            }
        }
        Ok(())
    }

    /// Refuses a snapshot while committed entries wait to be applied, because openraft can panic if it installs a snapshot at
    /// such a time. Set `installing` before calling this, so that no new entries are accepted after the check.
    async fn check_all_applied(&self) -> Result<(), Status> {
        // openraft handles messages in order, so this result reflects every append that it accepted earlier.
        let committed = self
            .raft
            .with_raft_state(|state| state.local_committed().copied())
            .await
            .map_err(node_stopped_error)?;
        let applied = self.raft.metrics().borrow_watched().last_applied;
        if applied < committed {
            return Err(Status::unavailable("busy: committed entries are still being applied"));
        }
        Ok(())
    }
}

fn node_stopped_error(error: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("this node has stopped: {error}"))
}

fn malformed_request_error(error: RecordError) -> Status {
    Status::invalid_argument(error.to_string())
}

/// Decodes one request of an append stream. Returns `None`, which ends the stream, on an error or while a snapshot is being
/// installed.
fn decode_append(
    request: Result<pb::AppendRequest, Status>,
    installing: &AtomicBool,
) -> Option<AppendEntriesRequest<TypeConfig>> {
    if installing.load(Ordering::SeqCst) {
        return None;
    }
    let request =
        request.inspect_err(|status| tracing::debug!(%status, "an append stream broke off")).ok()?;
    wire::append_from_pb(request).inspect_err(|error| tracing::warn!(%error, "an append was refused")).ok()
}

type PullStream = Pin<Box<dyn Stream<Item = Result<pb::SnapshotRequest, Status>> + Send>>;
type ForwardStream = ReceiverStream<Result<pb::ForwardResponse, Status>>;
type AppendStream = Pin<Box<dyn Stream<Item = Result<pb::AppendResponse, Status>> + Send>>;

#[tonic::async_trait]
impl RaftService for RaftServer {
    type AppendStream = AppendStream;
    type ForwardStream = ForwardStream;
    type PullSnapshotStream = PullStream;

    /// Serves the proposals and read requests that another node forwards to this node as the leader.
    async fn forward(
        &self,
        request: Request<Streaming<pb::ForwardRequest>>,
    ) -> Result<Response<ForwardStream>, Status> {
        self.check_target(&request)?;
        let caller = request.extensions().get::<serve::Caller>().copied();
        let (responses, receiver) = mpsc::channel(serve::RESPONSES_BUFFERED_MAX);
        tokio::spawn(serve::run(self.core.clone(), caller, request.into_inner(), responses));
        // Respond before reading any request, because the peer waits for the stream to open before it sends one.
        Ok(Response::new(ReceiverStream::new(receiver)))
    }

    /// Reports this node's applied log index, whether it is willing to lead, and whether it is shutting down.
    async fn standing(
        &self,
        request: Request<pb::StandingRequest>,
    ) -> Result<Response<pb::StandingResponse>, Status> {
        self.check_target(&request)?;
        let applied = self.store.upgrade().map_or(0, |store| *store.subscribe_to_applied_index().borrow());
        let (may_lead, leaving) = (self.core.is_willing_to_lead(), self.core.is_shutting_down());
        Ok(Response::new(pb::StandingResponse { may_lead, applied, leaving, can_migrate: true }))
    }

    /// Reports the hash of this node's state at a log index, so that nodes can compare their states.
    async fn digest(
        &self,
        request: Request<pb::DigestRequest>,
    ) -> Result<Response<pb::DigestResponse>, Status> {
        self.check_target(&request)?;
        let store = self.store.upgrade().ok_or_else(|| node_stopped_error("its state store is closing"))?;
        Ok(Response::new(digests::answer_digest_request(&store, request.get_ref().index).to_pb()))
    }

    /// Sends a snapshot of this node's state to a peer that asks for one.
    async fn pull_snapshot(
        &self,
        request: Request<pb::PullSnapshotRequest>,
    ) -> Result<Response<PullStream>, Status> {
        self.check_target(&request)?;
        let store = self.store.upgrade().ok_or_else(|| node_stopped_error("its state store is closing"))?;
        let vote = self.raft.metrics().borrow_watched().vote;
        let (meta, exported) = tokio::task::spawn_blocking(move || snapshot::export(&store))
            .await
            .map_err(node_stopped_error)?
            .map_err(|error| Status::internal(error.to_string()))?;
        Ok(Response::new(Box::pin(snapshot_stream::stream_parts(vote, meta, exported).map(Ok))))
    }

    async fn append(
        &self,
        request: Request<Streaming<pb::AppendRequest>>,
    ) -> Result<Response<AppendStream>, Status> {
        self.check_target(&request)?;
        let installing = self.installing.clone();
        if installing.load(Ordering::SeqCst) {
            return Err(Status::unavailable("busy: a snapshot is being installed"));
        }
        // If the stream ends early, the leader sees unanswered requests and retries.
        let requests = request.into_inner().map(move |request| decode_append(request, &installing));
        let requests = requests
            .take_while(|request| std::future::ready(request.is_some()))
            .filter_map(std::future::ready);
        let responses = self.raft.stream_append(requests).map(|result| match result {
            Ok(result) => Ok(wire::append_result_to_pb(result)),
            Err(fatal) => Err(node_stopped_error(fatal)),
        });
        Ok(Response::new(Box::pin(responses)))
    }

    async fn vote(&self, request: Request<pb::VoteRequest>) -> Result<Response<pb::VoteResponse>, Status> {
        self.check_target(&request)?;
        let own = self.raft.metrics().borrow_watched().vote;
        let vote = wire::vote_request_from_pb(request.into_inner(), own).map_err(malformed_request_error)?;
        let response = self.raft.vote(vote).await.map_err(node_stopped_error)?;
        Ok(Response::new(wire::vote_response_to_pb(&response)))
    }

    async fn pre_vote(
        &self,
        request: Request<pb::PreVoteRequest>,
    ) -> Result<Response<pb::PreVoteResponse>, Status> {
        self.check_target(&request)?;
        let request = request
            .into_inner()
            .request
            .ok_or(RecordError::Missing("request"))
            .map_err(malformed_request_error)?;
        let own = self.raft.metrics().borrow_watched().vote;
        let vote = wire::vote_request_from_pb(request, own).map_err(malformed_request_error)?;
        let response = self.raft.pre_vote(vote).await.map_err(node_stopped_error)?;
        Ok(Response::new(pb::PreVoteResponse { response: Some(wire::vote_response_to_pb(&response)) }))
    }

    /// Receives a snapshot from the leader, and installs it.
    async fn snapshot(
        &self,
        request: Request<Streaming<pb::SnapshotRequest>>,
    ) -> Result<Response<pb::SnapshotResponse>, Status> {
        self.check_target(&request)?;
        if self.installing.swap(true, Ordering::SeqCst) {
            return Err(Status::unavailable("busy: another snapshot is being installed"));
        }
        let _installing = InstallingGuard(self.installing.clone());
        self.check_all_applied().await?;
        let store = self.store.upgrade().ok_or_else(|| node_stopped_error("its state store is closing"))?;
        let received = snapshot_stream::receive(&store, request.into_inner()).await?;
        let snapshot =
            SnapshotOf::<TypeConfig, SnapshotData> { meta: received.meta, snapshot: received.snapshot };
        let response =
            self.raft.install_full_snapshot(received.vote, snapshot).await.map_err(node_stopped_error)?;
        Ok(Response::new(pb::SnapshotResponse { vote: Some(vote_to_pb(&response.vote)) }))
    }

    async fn transfer_leader(
        &self,
        request: Request<pb::TransferLeaderRequest>,
    ) -> Result<Response<pb::TransferLeaderResponse>, Status> {
        self.check_target(&request)?;
        let transfer = wire::transfer_from_pb(request.into_inner()).map_err(malformed_request_error)?;
        if *transfer.to_node_id() == *self.raft.node_id() && !self.core.is_willing_to_lead() {
            return Err(Status::failed_precondition("this node may not lead"));
        }
        let response = self.raft.handle_transfer_leader(transfer).await.map_err(node_stopped_error)?;
        Ok(Response::new(wire::transfer_result_to_pb(response)))
    }
}
