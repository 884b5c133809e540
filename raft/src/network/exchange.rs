//! Runs one peer's append exchanges over one open stream. openraft starts an exchange for every heartbeat, and opening a stream costs
//! more than a heartbeat, so a successful exchange leaves its stream to the next one.
//!
//! Two rules of openraft's replication are kept: the first request is taken before the network is touched (else an
//! unreachable peer is retried in a hot loop), and an exchange that answered everything ends without error (else a healthy
//! peer is put on back-off).

use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use openraft::raft::{AppendEntriesRequest, StreamAppendResult};
use stratavore_proto::raft as pb;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::client::{Client, RpcResult, from_record, from_status, unreachable_peer, within};
use super::wire;
use crate::types::TypeConfig;

/// An append unanswered for twice this long is abandoned. Above a slow disk's worst sync, so that a stalled follower is not put on
/// back-off for being slow.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// Requests buffered for the network; as many as openraft keeps in flight on the other side.
const REQUESTS_AHEAD: usize = 64;

/// A stream with no unanswered requests.
pub(super) struct Open {
    requests: mpsc::Sender<pb::AppendRequest>,
    responses: Streaming<pb::AppendResponse>,
}

impl Open {
    async fn new(client: &mut Client) -> RpcResult<Self> {
        let (requests, receiver) = mpsc::channel(REQUESTS_AHEAD);
        let responses = within(ANSWER_TIMEOUT, client.append(ReceiverStream::new(receiver))).await?;
        Ok(Self { requests, responses })
    }

    /// None if the peer has closed the stream meanwhile: no answer is due, so anything readable means that it has ended.
    fn alive(mut self) -> Option<Self> {
        self.responses.message().now_or_never().is_none().then_some(self)
    }
}

/// One exchange.
pub(super) struct Exchange<'s, S> {
    /// Where the stream is left for the next exchange.
    kept: &'s mut Option<Open>,
    open: Open,
    input: S,
    exhausted: bool,
    /// Taken from `input`, not sent yet.
    ready: Option<pb::AppendRequest>,
    sent: u64,
    answered: u64,
    /// Requests sent before `check_at - ANSWER_TIMEOUT` must be answered by then.
    due: u64,
    check_at: Instant,
}

impl<'s, S> Exchange<'s, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    /// Begins with `first`, which was taken from `input`.
    pub(super) async fn begin(
        client: &mut Client,
        kept: &'s mut Option<Open>,
        first: &AppendEntriesRequest<TypeConfig>,
        input: S,
    ) -> RpcResult<Self> {
        let alive = kept.take().and_then(Open::alive);
        let open = match alive {
            Some(open) => open,
            None => Open::new(client).await?,
        };
        let ready = Some(wire::append_to_pb(first));
        let check_at = Instant::now() + ANSWER_TIMEOUT;
        Ok(Self { kept, open, input, exhausted: false, ready, sent: 0, answered: 0, due: 0, check_at })
    }

    /// The answers in order. Ends after a refusal, after an error, and when everything is answered.
    pub(super) fn answers(self) -> impl Stream<Item = RpcResult<StreamAppendResult<TypeConfig>>> + Send + 's {
        futures::stream::unfold(Some(self), Self::next)
    }

    async fn next(this: Option<Self>) -> Option<(RpcResult<StreamAppendResult<TypeConfig>>, Option<Self>)> {
        let mut exchange = this?;
        match exchange.answer().await {
            Ok(Some(response)) => match wire::append_result_from_pb(response) {
                Ok(Ok(matched)) => {
                    exchange.answered += 1;
                    Some((Ok(Ok(matched)), Some(exchange)))
                }
                // A conflict or a higher vote ends the exchange, on the other side as well.
                Ok(Err(refused)) => Some((Ok(Err(refused)), None)),
                Err(error) => Some((Err(from_record(error)), None)),
            },
            Ok(None) => {
                *exchange.kept = Some(exchange.open);
                None
            }
            Err(error) => Some((Err(error), None)),
        }
    }

    fn is_complete(&self) -> bool {
        self.exhausted && self.ready.is_none() && self.sent == self.answered
    }

    /// Sends pending requests until an answer arrives; none when all are answered. Gives up when a request sent a whole period ago is
    /// still unanswered.
    async fn answer(&mut self) -> RpcResult<Option<pb::AppendResponse>> {
        loop {
            if self.is_complete() {
                return Ok(None);
            }
            tokio::select! {
                biased;
                message = self.open.responses.message(), if self.sent > self.answered => {
                    return match message.map_err(from_status)? {
                        Some(response) => Ok(Some(response)),
                        None => Err(unreachable_peer("the peer ended the stream early")),
                    };
                }
                permit = self.open.requests.reserve(), if self.ready.is_some() => {
                    let permit = permit.map_err(|_| unreachable_peer("the peer ended the stream early"))?;
                    if let Some(request) = self.ready.take() {
                        permit.send(request);
                        self.sent += 1;
                    }
                }
                request = self.input.next(), if self.ready.is_none() && !self.exhausted => match request {
                    Some(request) => self.ready = Some(wire::append_to_pb(&request)),
                    None => self.exhausted = true,
                },
                () = sleep_until(self.check_at) => {
                    if self.due > self.answered {
                        return Err(unreachable_peer("an append was not answered in time"));
                    }
                    self.due = self.sent;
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
    async fn a_stream_that_the_peer_has_ended_since_is_opened_again() {
        let node = Node::start(2).await;
        let mut client = client_of(&node);
        let mut open = Open::new(&mut client).await.unwrap();
        node.cut_connections();
        let end = timeout(TIMEOUT, open.responses.message()).await.expect("the end is noticed");
        assert!(!matches!(end, Ok(Some(_))), "{end:?}");
        // The client sees the stream's end a moment before it drops the connection; requests in between are cancelled, and openraft
        // retries.
        let again = async { while Open::new(&mut client).await.is_err() {} };
        timeout(TIMEOUT, again).await.expect("the peer is reached again");

        let mut kept = Some(open);
        let exchange = Exchange::begin(&mut client, &mut kept, &heartbeat(), stream::empty()).await.unwrap();
        let answers: Vec<_> = exchange.answers().collect().await;
        assert!(matches!(answers[..], [Ok(Ok(_))]), "{answers:?}");
        assert!(kept.is_some(), "the next exchange has it");
    }
}
