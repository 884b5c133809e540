//! The client for the gRPC service through which the nodes exchange Raft messages. It implements openraft's network traits. Each
//! peer gets one long-lived connection for votes and log appends, and another for snapshots.

use std::future::Future;
use std::io;
use std::time::Duration;

use futures::{Stream, StreamExt};
use hyper_util::rt::TokioIo;
use openraft::OptionalSend;
use openraft::alias::SnapshotOf;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{NetworkError, RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2};
use openraft::raft::{
    AppendEntriesRequest, AppendResult, SnapshotResponse, TransferLeaderRequest, TransferLeaderResponse,
    VoteRequest, VoteResponse,
};
use stratavore_model::{ClusterId, NodeId};
use stratavore_proto::raft as pb;
use stratavore_proto::raft::raft_service_client::RaftServiceClient;
use tonic::codegen::InterceptedService;
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::transport::{Channel, Endpoint, Uri};
use tonic::{Code, Request, Status};

use super::exchange::{AppendStream, Exchange};
use super::{CLUSTER_KEY, Connector, MESSAGE_BYTES_MAX, Peer, TARGET_KEY, wire};
use crate::record::RecordError;
use crate::record::raft_types::required_vote_from_pb;
use crate::state::machine::SnapshotData;
use crate::state::snapshot_stream;
use crate::types::{Member, TypeConfig, Vote};

/// An idle connection is probed after `KEEPALIVE_INTERVAL`, and dropped if the probe is not answered within `KEEPALIVE_TIMEOUT`.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout for sending a whole snapshot. It is also openraft's `install_snapshot_timeout`.
pub(crate) const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(600);

pub(crate) type Client = RaftServiceClient<InterceptedService<Channel, Headers>>;

/// Creates clients for peers.
#[derive(Clone)]
pub(crate) struct Network {
    cluster: ClusterId,
    /// Opens a connection to a peer. `None` if this node was started without networking; every call to a peer then fails.
    connector: Option<Connector>,
}

impl Network {
    pub(crate) fn new(cluster: ClusterId, connector: Option<Connector>) -> Self {
        Self { cluster, connector }
    }

    /// Checks that a peer's Raft port can be reached, by connecting and closing the connection again.
    ///
    /// # Errors
    /// The connector's error, or an error if this node has no connector.
    pub(crate) async fn check_reachable(&self, node: NodeId, address: &str) -> io::Result<()> {
        let connector = self.connector.as_ref().ok_or_else(no_connector_error)?;
        connector(Peer { node, address: address.to_string() }).await.map(drop)
    }

    /// Returns a client for the node with the id `target`. The client has its own connection, which is opened on first use.
    pub(crate) fn client(&self, target: u64, address: &str) -> Client {
        let peer = Peer { node: NodeId(target), address: address.to_string() };
        let connector = self.connector.clone();
        let service = tower::service_fn(move |_: Uri| {
            let (connector, peer) = (connector.clone(), peer.clone());
            async move {
                let connector = connector.ok_or_else(no_connector_error)?;
                Ok::<_, io::Error>(TokioIo::new(connector(peer).await?))
            }
        });
        // tonic requires a URI, but this one is a placeholder that is never resolved. The connector already knows the peer's
        // address.
        let channel = Endpoint::from_static("http://raft.invalid")
            .http2_keep_alive_interval(KEEPALIVE_INTERVAL)
            .keep_alive_timeout(KEEPALIVE_TIMEOUT)
            .keep_alive_while_idle(true)
            .connect_with_connector_lazy(service);
        let headers = Headers { cluster: header_value(&self.cluster), target: header_value(&target) };
        RaftServiceClient::with_interceptor(channel, headers)
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX)
    }
}

fn no_connector_error() -> io::Error {
    io::Error::other("this node was started without a way to connect to peers")
}

/// Converts a cluster id or node id to a header value. These ids have only digits and lowercase letters, so the conversion cannot
/// fail and the fallback `-` is never used.
fn header_value(id: &impl ToString) -> MetadataValue<Ascii> {
    MetadataValue::try_from(id.to_string()).unwrap_or_else(|_| MetadataValue::from_static("-"))
}

/// Adds the ids of the intended cluster and node to every call. If the call reaches a different node, that node sees the mismatch
/// and refuses the call.
#[derive(Clone)]
pub(crate) struct Headers {
    cluster: MetadataValue<Ascii>,
    target: MetadataValue<Ascii>,
}

impl Interceptor for Headers {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        request.metadata_mut().insert(CLUSTER_KEY, self.cluster.clone());
        request.metadata_mut().insert(TARGET_KEY, self.target.clone());
        Ok(request)
    }
}

impl RaftNetworkFactory<TypeConfig> for Network {
    type Network = PeerClient;

    async fn new_client(&mut self, target: u64, node: &Member) -> PeerClient {
        PeerClient {
            main_client: self.client(target, &node.raft_address),
            snapshot_client: self.client(target, &node.raft_address),
            idle_stream: None,
        }
    }
}

/// openraft's client for one peer.
pub(crate) struct PeerClient {
    /// The connection for everything but snapshots.
    main_client: Client,
    /// Snapshots have their own connection, so that they do not delay heartbeats.
    snapshot_client: Client,
    /// The stream that the previous call of `stream_append` left open for reuse.
    idle_stream: Option<AppendStream>,
}

pub(super) type RpcResult<T> = Result<T, RPCError<TypeConfig>>;

pub(super) fn unreachable_peer(error: impl ToString) -> RPCError<TypeConfig> {
    RPCError::Unreachable(Unreachable::from_string(error.to_string()))
}

pub(super) fn status_to_rpc_error(status: Status) -> RPCError<TypeConfig> {
    match status.code() {
        // These codes mean that the peer is unreachable or is not the intended node. `RPCError::Unreachable` makes openraft wait
        // before it retries.
        Code::Unavailable | Code::FailedPrecondition | Code::Unimplemented => {
            unreachable_peer(status.message())
        }
        _ => RPCError::Network(NetworkError::from_string(status.message())),
    }
}

pub(super) fn decode_error_to_rpc_error(error: RecordError) -> RPCError<TypeConfig> {
    RPCError::Network(NetworkError::from_string(error))
}

pub(super) async fn with_timeout<T>(
    limit: Duration,
    call: impl Future<Output = Result<tonic::Response<T>, Status>>,
) -> RpcResult<T> {
    match tokio::time::timeout(limit, call).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(status_to_rpc_error(status)),
        Err(_) => Err(unreachable_peer("no answer in time")),
    }
}

impl RaftNetworkV2<TypeConfig> for PeerClient {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<AppendResult<TypeConfig>> {
        // The gRPC method `append` takes a stream of requests, but here only one request is sent. `soft_ttl` is openraft's time
        // limit for the call.
        let requests = futures::stream::iter([wire::append_to_pb(&rpc)]);
        let mut responses = with_timeout(option.soft_ttl(), self.main_client.append(requests)).await?;
        let response = tokio::time::timeout(option.soft_ttl(), responses.message())
            .await
            .map_err(|_| unreachable_peer("no answer in time"))?
            .map_err(status_to_rpc_error)?
            .ok_or_else(|| unreachable_peer("the append was not answered"))?;
        wire::append_result_from_pb(response).map_err(decode_error_to_rpc_error)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let call = self.main_client.vote(wire::vote_request_to_pb(&rpc));
        wire::vote_response_from_pb(with_timeout(option.soft_ttl(), call).await?)
            .map_err(decode_error_to_rpc_error)
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<VoteResponse<TypeConfig>> {
        let request = pb::PreVoteRequest { request: Some(wire::vote_request_to_pb(&rpc)) };
        let response = with_timeout(option.soft_ttl(), self.main_client.pre_vote(request)).await?;
        let response =
            response.response.ok_or(RecordError::Missing("pre-vote")).map_err(decode_error_to_rpc_error)?;
        wire::vote_response_from_pb(response).map_err(decode_error_to_rpc_error)
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: SnapshotOf<TypeConfig, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let unreachable_error = |error: String| StreamingError::Unreachable(Unreachable::from_string(error));
        let parts = snapshot_stream::stream_parts(vote, snapshot.meta, snapshot.snapshot);
        let call = with_timeout(SNAPSHOT_TIMEOUT, self.snapshot_client.snapshot(parts));
        let response = tokio::select! {
            closed = cancel => return Err(StreamingError::Closed(closed)),
            response = call => response.map_err(|error| unreachable_error(error.to_string()))?,
        };
        let vote =
            required_vote_from_pb(response.vote).map_err(|error| unreachable_error(error.to_string()))?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        option: RPCOption,
    ) -> RpcResult<TransferLeaderResponse<TypeConfig>> {
        let call = self.main_client.transfer_leader(wire::transfer_to_pb(&request));
        wire::transfer_result_from_pb(with_timeout(option.soft_ttl(), call).await?)
            .map_err(decode_error_to_rpc_error)
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        _option: RPCOption,
    ) -> BoxFuture<'s, RpcResult<BoxStream<'s, RpcResult<AppendResult<TypeConfig>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            let Some(first) = input.next().await else {
                return Ok(Box::pin(futures::stream::empty()) as BoxStream<'s, _>);
            };
            // An `Exchange` sends the requests from `input` over a gRPC stream and yields the peer's answers. It reuses
            // `idle_stream` if that is set.
            let exchange =
                Exchange::begin(&mut self.main_client, &mut self.idle_stream, &first, input).await?;
            Ok(Box::pin(exchange.answers()) as BoxStream<'s, _>)
        })
    }
}
