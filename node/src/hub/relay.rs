//! Relays a stream between a viewer and a host agent. The node stores none of the data.
//!
//! If the host's gateway is not this node, the stream goes through the gateway over gRPC.
//! A *viewer* is an API client that attaches to a runner's terminal, or reads the runner's logs or screen.

use stratavore_proto::frame::{self, FrameError, FrameReader};
use stratavore_proto::v1::{
    self, HostStreamReply, HostStreamRequest, HostStreamResponse, StreamHeader, host_stream_reply,
    host_stream_request, stream_header,
};
use tokio::sync::mpsc;
use tokio_stream::{Stream, StreamExt};
use tonic::Streaming;

use crate::hub::LinkHandle;
use crate::limits::OPEN_TIMEOUT;

/// The QUIC priority of an attached terminal's stream. It is above the default, so terminal data is sent before log downloads
/// on the same connection.
const ATTACH_PRIORITY: i32 = 5;

/// Why a stream to a host failed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RelayError {
    /// The agent refused the request or failed to carry it out. `code` and `message` come from its `StreamError` reply.
    #[error("{message}")]
    Refused { code: String, message: String },
    /// The connection to the agent broke.
    #[error("the connection to the host broke: {0}")]
    Broken(String),
    /// The agent does not answer.
    #[error("the host did not answer within {} s", OPEN_TIMEOUT.as_secs())]
    TimedOut,
    /// The agent sent an unexpected reply.
    #[error("the host answered with an unexpected frame")]
    UnexpectedReply,
}

impl From<FrameError> for RelayError {
    fn from(error: FrameError) -> Self {
        Self::Broken(error.to_string())
    }
}

/// Replies from the host.
pub(crate) enum Replies {
    /// Replies that come directly from an agent that is connected to this node.
    Direct(FrameReader<quinn::RecvStream>),
    /// Replies that come through the host's gateway. `_channel` is the gRPC connection to the gateway. This node counts the
    /// streams on that connection by the `Arc`'s reference count, so each stream must hold a clone.
    ViaGateway {
        responses: Streaming<HostStreamResponse>,
        _channel: std::sync::Arc<tonic::transport::Channel>,
    },
}

impl Replies {
    /// The next reply, `None` at the end of the stream. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the agent replies with an error or an unexpected frame, or if the connection breaks.
    pub(crate) async fn next(&mut self) -> Result<Option<host_stream_reply::Reply>, RelayError> {
        let reply = match self {
            Self::Direct(reader) => reader.next::<HostStreamReply>().await?,
            Self::ViaGateway { responses, .. } => match responses.message().await {
                Ok(response) => response.and_then(|response| response.reply),
                Err(status) => return Err(RelayError::Broken(status.message().to_owned())),
            },
        };
        match reply {
            None => Ok(None),
            Some(HostStreamReply { reply: Some(host_stream_reply::Reply::Error(error)) }) => {
                Err(RelayError::Refused { code: error.code, message: error.message })
            }
            Some(HostStreamReply { reply: Some(reply) }) => Ok(Some(reply)),
            Some(HostStreamReply { reply: None }) => Err(RelayError::UnexpectedReply),
        }
    }

    /// Reads the reply to a request that has exactly one reply.
    ///
    /// # Errors
    /// Fails in the same cases as [`Replies::next`], and if no reply arrives in time.
    pub(crate) async fn single_reply(mut self) -> Result<host_stream_reply::Reply, RelayError> {
        match tokio::time::timeout(OPEN_TIMEOUT, self.next()).await {
            Ok(Ok(Some(reply))) => Ok(reply),
            Ok(Ok(None)) => Err(RelayError::Broken("the stream ended without an answer".to_owned())),
            Ok(Err(error)) => Err(error),
            Err(_) => Err(RelayError::TimedOut),
        }
    }
}

/// The sending half of a stream to the host, which carries an attached viewer's input.
pub(crate) enum Requests {
    /// Requests that go directly to an agent that is connected to this node.
    Direct(quinn::SendStream),
    /// Requests that go through the host's gateway.
    ViaGateway(mpsc::Sender<HostStreamRequest>),
}

impl Requests {
    /// Sends one message of the viewer to the host.
    ///
    /// # Errors
    /// Fails if the connection to the agent has broken.
    pub(crate) async fn send(&mut self, request: &v1::AttachRequest) -> Result<(), RelayError> {
        match self {
            Self::Direct(stream) => Ok(frame::write(stream, request).await?),
            Self::ViaGateway(to_gateway) => {
                let message = host_stream_request::Message::Attach(request.clone());
                let sent = to_gateway.send(HostStreamRequest { message: Some(message) }).await;
                sent.map_err(|_| RelayError::Broken("the gateway ended the stream".to_owned()))
            }
        }
    }

    /// Tells the host that the viewer will send no more input.
    pub(crate) fn finish(self) {
        // `stream.finish` fails only if the stream is already closed, which is fine. A stream through a gateway needs no call:
        // dropping `self` closes the `mpsc` channel, which signals the end.
        if let Self::Direct(mut stream) = self {
            stream.finish().ok();
        }
    }
}

/// Opens a stream to the agent, and writes the stream's header at once, because QUIC shows a new stream to the other side only
/// when its first bytes arrive.
///
/// # Errors
/// Fails if the agent does not accept the stream in time, or if the connection has broken.
pub(crate) async fn open(
    link: &LinkHandle,
    request: stream_header::Request,
) -> Result<(Requests, Replies), RelayError> {
    let is_attach = matches!(request, stream_header::Request::Attach(_));
    let opening = async {
        let (mut send, recv) =
            link.quic().open_bi().await.map_err(|error| RelayError::Broken(error.to_string()))?;
        if is_attach {
            send.set_priority(ATTACH_PRIORITY).ok();
        }
        frame::write(&mut send, &StreamHeader { request: Some(request) }).await?;
        Ok((Requests::Direct(send), Replies::Direct(FrameReader::new(recv))))
    };
    tokio::time::timeout(OPEN_TIMEOUT, opening).await.unwrap_or(Err(RelayError::TimedOut))
}

/// Relays the viewer's input to the host and the host's replies to the viewer, until the host ends the stream
/// or the viewer is gone. `convert` turns a reply into a message for the viewer. If it returns an error, that
/// error is the last item sent.
pub(crate) async fn relay_both_ways<T, E>(
    mut input: impl Stream<Item = v1::AttachRequest> + Unpin,
    (mut requests, mut replies): (Requests, Replies),
    to_viewer: mpsc::Sender<Result<T, E>>,
    convert: impl Fn(Result<host_stream_reply::Reply, RelayError>) -> Result<T, E>,
) {
    let forward_input = async {
        while let Some(request) = input.next().await {
            if requests.send(&request).await.is_err() {
                break;
            }
        }
        // The input has ended. Once the host learns this, it ends the stream. Never return from here, so that the host's
        // remaining output is still relayed.
        requests.finish();
        std::future::pending::<()>().await;
    };
    let forward_output = async {
        while let Some(reply) = replies.next().await.transpose() {
            let item = convert(reply);
            let failed = item.is_err();
            if to_viewer.send(item).await.is_err() || failed {
                break;
            }
        }
    };
    tokio::select! {
        () = forward_input => {}
        () = forward_output => {}
        () = to_viewer.closed() => {}
    }
}
