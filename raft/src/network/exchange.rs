//! Sends append requests to one peer over a reused gRPC stream. An *exchange* is one call of openraft's `stream_append`: a series
//! of requests and their answers. openraft starts an exchange for every heartbeat, and opening a stream costs more than a
//! heartbeat. So a successful exchange leaves its stream open for the next one.
//!
//! openraft needs two things from an exchange. The exchange must not use the network until openraft has supplied the first
//! request; otherwise openraft retries an unreachable peer in a busy loop. The exchange must also end without an error once every
//! request is answered; otherwise openraft backs off from a healthy peer.

use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, AppendResult};
use stratavore_proto::raft as pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::client::{
    Client, RpcResult, decode_error_to_rpc_error, status_to_rpc_error, unreachable_peer, with_timeout,
};
use super::wire;
use crate::types::TypeConfig;

/// How long a peer has to accept a stream or to answer an append. The check for overdue answers also runs at this interval, so an
/// unanswered append can take up to twice as long to fail. The timeout is longer than a slow disk takes to sync, so that openraft
/// does not back off from a follower that is merely slow.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// How many requests can wait to be sent. This matches the number that openraft on the peer processes at a time.
const REQUESTS_BUFFERED: usize = 64;

/// An open gRPC stream for appends.
pub(super) struct AppendStream {
    requests: mpsc::Sender<pb::AppendRequest>,
    responses: Streaming<pb::AppendResponse>,
}

impl AppendStream {
    async fn new(client: &mut Client) -> RpcResult<Self> {
        let (requests, receiver) = mpsc::channel(REQUESTS_BUFFERED);
        let responses = with_timeout(ANSWER_TIMEOUT, client.append(ReceiverStream::new(receiver))).await?;
        Ok(Self { requests, responses })
    }

    /// Returns `None` if the peer has closed this idle stream. No answer is outstanding, so anything readable means that the
    /// stream has ended.
    fn into_reusable(mut self) -> Option<Self> {
        self.responses.message().now_or_never().is_none().then_some(self)
    }
}

/// The state of one exchange.
pub(super) struct Exchange<'s, S> {
    /// Where the stream is left for the next exchange.
    idle_stream: &'s mut Option<AppendStream>,
    /// The stream that this exchange uses.
    grpc_stream: AppendStream,
    /// The requests that openraft wants sent.
    input: S,
    input_ended: bool,
    /// Taken from `input`, not sent yet.
    unsent: Option<pb::AppendRequest>,
    /// How many requests were sent.
    sent: u64,
    /// How many of them were answered.
    answered: u64,
    /// The value of `sent` at the previous timeout check. That many requests must be answered by the next check.
    sent_at_last_check: u64,
    /// When the next timeout check is due.
    check_at: Instant,
}

impl<'s, S> Exchange<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Starts an exchange on the idle stream, or on a new one. `first` is the request that the caller has already taken from
    /// `input`.
    pub(super) async fn begin(
        client: &mut Client,
        idle_stream: &'s mut Option<AppendStream>,
        first: &AppendEntriesRequest<TypeConfig>,
        input: S,
    ) -> RpcResult<Self> {
        let reusable = idle_stream.take().and_then(AppendStream::into_reusable);
        let grpc_stream = match reusable {
            Some(grpc_stream) => grpc_stream,
            None => AppendStream::new(client).await?,
        };
        let unsent = Some(wire::append_to_pb(first));
        let check_at = Instant::now() + ANSWER_TIMEOUT;
        Ok(Self {
            idle_stream,
            grpc_stream,
            input,
            input_ended: false,
            unsent,
            sent: 0,
            answered: 0,
            sent_at_last_check: 0,
            check_at,
        })
    }

    /// Returns the peer's answers in order. They end when the peer refuses a request, when an error occurs, or when every request
    /// is answered.
    pub(super) fn answers(self) -> impl Stream<Item = RpcResult<AppendResult<TypeConfig>>> + Send + 's {
        futures::stream::unfold(Some(self), Self::step)
    }

    /// One step of [`Self::answers`]: returns the next answer, and the exchange if it continues.
    async fn step(state: Option<Self>) -> Option<(RpcResult<AppendResult<TypeConfig>>, Option<Self>)> {
        let mut exchange = state?;
        match exchange.wait_for_answer().await {
            Ok(Some(response)) => match wire::append_result_from_pb(response) {
                Ok(Ok(matched)) => {
                    exchange.answered += 1;
                    Some((Ok(Ok(matched)), Some(exchange)))
                }
                // The peer refused, because its log conflicts or it knows a higher Raft vote. The peer then ends the exchange
                // too.
                Ok(Err(refused)) => Some((Ok(Err(refused)), None)),
                Err(error) => Some((Err(decode_error_to_rpc_error(error)), None)),
            },
            Ok(None) => {
                *exchange.idle_stream = Some(exchange.grpc_stream);
                None
            }
            Err(error) => Some((Err(error), None)),
        }
    }

    fn is_complete(&self) -> bool {
        self.input_ended && self.unsent.is_none() && self.sent == self.answered
    }

    /// Sends requests until an answer arrives, and returns it. Returns `None` when all requests are answered. Fails if a request
    /// is not answered in time; see [`ANSWER_TIMEOUT`].
    async fn wait_for_answer(&mut self) -> RpcResult<Option<pb::AppendResponse>> {
        loop {
            if self.is_complete() {
                return Ok(None);
            }
            tokio::select! {
                biased;
                message = self.grpc_stream.responses.message(), if self.sent > self.answered => {
                    return match message.map_err(status_to_rpc_error)? {
                        Some(response) => Ok(Some(response)),
                        None => Err(unreachable_peer("the peer ended the stream early")),
                    };
                }
                permit = self.grpc_stream.requests.reserve(), if self.unsent.is_some() => {
                    let permit = permit.map_err(|_| unreachable_peer("the peer ended the stream early"))?;
                    if let Some(request) = self.unsent.take() {
                        permit.send(request);
                        self.sent += 1;
                    }
                }
                request = self.input.next(), if self.unsent.is_none() && !self.input_ended => match request {
                    Some(request) => self.unsent = Some(wire::append_to_pb(&request)),
                    None => self.input_ended = true,
                },
                () = sleep_until(self.check_at) => {
                    if self.sent_at_last_check > self.answered {
                        return Err(unreachable_peer("an append was not answered in time"));
                    }
                    self.sent_at_last_check = self.sent;
                    self.check_at = Instant::now() + ANSWER_TIMEOUT;
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use futures::stream;
    use tokio::time::timeout;

    use super::*;
    use crate::tests::raft_port::{client_of, heartbeat};
    use crate::tests::three_nodes::{Node, TIMEOUT};

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn a_stream_that_the_peer_closed_is_reopened() {
        let node = Node::start(2).await;
        let mut client = client_of(&node);
        let mut grpc_stream = AppendStream::new(&mut client).await.unwrap();
        node.cut_connections();
        let end = timeout(TIMEOUT, grpc_stream.responses.message())
            .await
            .expect("the client notices that the stream has ended");
        assert!(!matches!(end, Ok(Some(_))), "{end:?}");
        // The gRPC client discards the broken connection only a moment after the stream ends. Calls made in between fail, so
        // retry as openraft would.
        let reconnect = async { while AppendStream::new(&mut client).await.is_err() {} };
        timeout(TIMEOUT, reconnect).await.expect("the peer is reached again");

        let mut idle_stream = Some(grpc_stream);
        let exchange =
            Exchange::begin(&mut client, &mut idle_stream, &heartbeat(), stream::empty()).await.unwrap();
        let answers: Vec<_> = exchange.answers().collect().await;
        assert!(matches!(answers[..], [Ok(Ok(_))]), "{answers:?}");
        assert!(idle_stream.is_some(), "the stream is left for the next exchange");
    }
}
