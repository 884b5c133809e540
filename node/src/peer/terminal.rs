//! Reaches a host that is connected to another node through that node, its gateway.

use stratavore_model::{Actor, HostId, HostRecord, NodeId};
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_proto::v1::{
    HostStreamOpen, HostStreamRequest, StreamHeader, host_stream_request, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Code;

use crate::link::OPEN_TIMEOUT;
use crate::link::hub::{Hub, LinkHandle};
use crate::link::relay::{self, RelayError, Replies, Requests};
use crate::peer::channels::Channels;

/// Frames queued for the gateway; beyond that the viewer waits.
const UP_QUEUE: usize = 16;

/// Where a host is reached.
#[derive(Clone)]
pub(crate) enum HostRoute {
    /// It is connected to this node.
    Here(LinkHandle),
    /// It is connected to another one.
    There { gateway: NodeId, channels: Channels },
}

impl HostRoute {
    /// The route from node `me` through the node that accepted the host's last hello, and the number of that connection. An older local
    /// link may belong to a dead agent: it looks alive for as long as an idle connection is kept.
    pub(crate) fn to(host: &HostRecord, me: NodeId, hub: &Hub, channels: &Channels) -> Option<(Self, u64)> {
        let gateway = host.gateway?;
        let way = if gateway == me {
            Self::Here(hub.connected(host)?)
        } else {
            Self::There { gateway, channels: channels.clone() }
        };
        Some((way, host.connection))
    }

    /// Opens a stream to the host, for `caller`.
    ///
    /// # Errors
    /// The host or its gateway does not accept the stream.
    pub(crate) async fn open(
        &self,
        host: HostId,
        caller: &Actor,
        request: stream_header::Request,
    ) -> Result<(Requests, Replies), RelayError> {
        match self {
            Self::Here(link) => relay::open(link, request).await,
            Self::There { gateway, channels } => through(*gateway, channels, host, caller, request).await,
        }
    }
}

async fn through(
    gateway: NodeId,
    channels: &Channels,
    host: HostId,
    caller: &Actor,
    request: stream_header::Request,
) -> Result<(Requests, Replies), RelayError> {
    let broken = |why: String| RelayError::Broken(format!("its gateway, node {gateway}: {why}"));
    let channel = channels.for_viewer(gateway).map_err(|error| broken(error.to_string()))?;
    let (up, requests) = mpsc::channel(UP_QUEUE);
    let open = HostStreamOpen {
        host: host.to_string(),
        caller: caller.to_string(),
        header: Some(StreamHeader { request: Some(request) }),
    };
    let first = HostStreamRequest { message: Some(host_stream_request::Message::Open(open)) };
    // The queue is empty, so this cannot fail.
    up.try_send(first).ok();
    let mut client = PeerServiceClient::new((*channel).clone());
    match tokio::time::timeout(OPEN_TIMEOUT, client.host_stream(ReceiverStream::new(requests))).await {
        Ok(Ok(response)) => {
            Ok((Requests::Peer(up), Replies::Peer { responses: response.into_inner(), _room: channel }))
        }
        Ok(Err(status)) if status.code() == Code::PermissionDenied => {
            Err(RelayError::Refused { code: "not_allowed".to_owned(), message: status.message().to_owned() })
        }
        Ok(Err(status)) => Err(broken(status.message().to_owned())),
        Err(_) => Err(RelayError::TimedOut),
    }
}
