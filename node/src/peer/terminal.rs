//! Lets any node open a stream to a host, for example to attach to a terminal or to read logs. If the host's gateway is not this
//! node, the stream goes through the gateway.

use stratavore_model::{Actor, HostId, HostRecord, NodeId};
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_proto::v1::{
    HostStreamOpen, HostStreamRequest, StreamHeader, host_stream_request, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::hub::relay::{self, RelayError, Replies, Requests};
use crate::hub::{Hub, LinkHandle};
use crate::limits::OPEN_TIMEOUT;
use crate::peer::channels::Channels;

/// The most messages that are queued for the gateway. When the queue is full, the user's client has to wait.
const REQUEST_QUEUE_CAPACITY: usize = 16;

/// How this node reaches a host.
#[derive(Clone)]
pub(crate) enum HostRoute {
    /// The host agent is connected to this node.
    Local(LinkHandle),
    /// The host agent is connected to the node `gateway`.
    ViaGateway { gateway: NodeId, channels: Channels },
}

impl HostRoute {
    /// Returns the route from node `this_node` to the host, and the sequence number of the host agent's current connection.
    /// Returns `None` if the host is not connected.
    ///
    /// A host agent might have moved to another node while its old connection to this node still looks open, until the idle
    /// timeout. So the gateway is taken from `host`, the record in the replicated state, and not from the local connections.
    ///
    /// `hub` holds the host agents' connections to this node, and `channels` holds this node's connections to other nodes.
    pub(crate) fn for_host(
        host: &HostRecord,
        this_node: NodeId,
        hub: &Hub,
        channels: &Channels,
    ) -> Option<(Self, u64)> {
        let gateway = host.gateway?;
        let route = if gateway == this_node {
            Self::Local(hub.get_current(host)?)
        } else {
            Self::ViaGateway { gateway, channels: channels.clone() }
        };
        Some((route, host.connection))
    }

    /// Opens a stream to the host on behalf of `caller`.
    ///
    /// # Errors
    /// Fails if the host or its gateway does not accept the stream.
    pub(crate) async fn open(
        &self,
        host: HostId,
        caller: &Actor,
        request: stream_header::Request,
    ) -> Result<(Requests, Replies), RelayError> {
        match self {
            Self::Local(link) => relay::open(link, request).await,
            Self::ViaGateway { gateway, channels } => {
                open_through_gateway(*gateway, channels, host, caller, request).await
            }
        }
    }
}

async fn open_through_gateway(
    gateway: NodeId,
    channels: &Channels,
    host: HostId,
    caller: &Actor,
    request: stream_header::Request,
) -> Result<(Requests, Replies), RelayError> {
    let gateway_error =
        |why: String| RelayError::Broken(format!("at the host's gateway (node {gateway}): {why}"));
    // A *viewer* is a client with a stream to a host. Such streams can last for days, so they have their own gRPC channels. The
    // returned `Replies` keeps this channel for as long as the stream is in use.
    let channel = channels.channel_for_viewer(gateway).map_err(|error| gateway_error(error.to_string()))?;
    let (to_gateway, requests) = mpsc::channel(REQUEST_QUEUE_CAPACITY);
    let open = HostStreamOpen {
        host: host.to_string(),
        caller: caller.to_string(),
        header: Some(StreamHeader { request: Some(request) }),
    };
    let first = HostStreamRequest { message: Some(host_stream_request::Message::Open(open)) };
    // The queue is empty, so this cannot fail.
    to_gateway.try_send(first).ok();
    let mut client = PeerServiceClient::new((*channel).clone());
    match tokio::time::timeout(OPEN_TIMEOUT, client.host_stream(ReceiverStream::new(requests))).await {
        Ok(Ok(response)) => Ok((
            Requests::ViaGateway(to_gateway),
            Replies::ViaGateway { responses: response.into_inner(), _channel: channel },
        )),
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            Err(RelayError::Refused { code: "not_allowed".to_owned(), message: status.message().to_owned() })
        }
        Ok(Err(status)) => Err(gateway_error(status.message().to_owned())),
        Err(_) => Err(RelayError::TimedOut),
    }
}
