//! The task that forwards requests to one peer, the presumed leader. A request is a proposal, or a read, which asks for the log index
//! that this node must reach to be up to date. The task opens a gRPC stream, packs waiting requests into messages (frames), and matches
//! the answers to the requests by id.

use std::collections::BTreeMap;
use std::time::Duration;

use model::NodeId;
use stratavore_model as model;
use stratavore_proto::raft as pb;
use stratavore_proto::raft::forward_outcome::Outcome;
use tokio::sync::{mpsc, oneshot};
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

use super::{ForwardResult, QueuedRequest};
use crate::network::client::Client;

/// Maximum requests and bytes per frame. One sync of the leader's log covers about this much, and it is far below the size limit of a
/// message.
const FRAME_ITEMS_MAX: usize = 512;
const FRAME_BYTES_MAX: usize = 2 << 20;

/// Frames buffered for the network.
const FRAMES_BUFFERED: usize = 4;

/// Opening a stream includes connecting and handshakes; a leader that takes longer counts as unavailable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// Pause after a stream could not be opened, so that a dead peer is not dialled in a loop.
const OPEN_PAUSE: Duration = Duration::from_millis(50);

/// Tells the failure detector that the stream to `node` broke or cannot be reopened.
pub(super) struct StreamLossNotifier {
    pub(super) node: NodeId,
    /// The failure detector's channel.
    pub(super) to: mpsc::Sender<NodeId>,
}

impl StreamLossNotifier {
    /// Ignores a full channel, because the failure detector then has enough reports to act on.
    fn notify(&self) {
        self.to.try_send(self.node).ok();
    }
}

/// Sends the queued requests until the queue is closed, and reopens the stream whenever it breaks.
pub(super) async fn run(
    mut client: Client,
    me: NodeId,
    mut queue: mpsc::Receiver<QueuedRequest>,
    notifier: StreamLossNotifier,
) {
    let mut batch = Vec::new();
    // A failure to connect is reported only after an earlier success. Before that the address may be outdated: a leader that has moved
    // can send heartbeats before this node learns its new address.
    let mut was_connected = false;
    while fill_batch(&mut queue, &mut batch).await {
        match ForwardStream::open(&mut client, me).await {
            Ok(stream) => {
                was_connected = true;
                stream.run(&mut queue, &mut batch).await;
                notifier.notify();
            }
            Err(reason) => {
                if was_connected {
                    notifier.notify();
                }
                for item in batch.drain(..) {
                    send_answer(item.into_answer(), ForwardResult::NotSent(reason.clone()));
                }
                tokio::time::sleep(OPEN_PAUSE).await;
            }
        }
    }
}

/// If `batch` is empty, waits for a request and moves all queued requests into it. Returns false once the queue is closed.
async fn fill_batch(queue: &mut mpsc::Receiver<QueuedRequest>, batch: &mut Vec<QueuedRequest>) -> bool {
    !batch.is_empty() || queue.recv_many(batch, FRAME_ITEMS_MAX).await > 0
}

/// Ignores a closed channel, because that caller has stopped waiting.
fn send_answer(waiter: oneshot::Sender<ForwardResult>, answer: ForwardResult) {
    drop(waiter.send(answer));
}

struct ForwardStream {
    me: NodeId,
    frames: mpsc::Sender<pb::ForwardRequest>,
    answers: Streaming<pb::ForwardResponse>,
    next_id: u64,
    /// The callers that wait for an answer, by request id.
    waiters: BTreeMap<u64, Vec<oneshot::Sender<ForwardResult>>>,
}

impl ForwardStream {
    /// Opens the stream before any request is sent, so that after a failure here all requests are known to be unsent.
    async fn open(client: &mut Client, me: NodeId) -> Result<Self, String> {
        let (frames, receiver) = mpsc::channel(FRAMES_BUFFERED);
        let call = client.forward(ReceiverStream::new(receiver));
        match tokio::time::timeout(OPEN_TIMEOUT, call).await {
            Ok(Ok(response)) => {
                Ok(Self { me, frames, answers: response.into_inner(), next_id: 1, waiters: BTreeMap::new() })
            }
            Ok(Err(status)) => Err(status.message().to_string()),
            Err(_) => Err(format!("no answer within {} s", OPEN_TIMEOUT.as_secs())),
        }
    }

    /// Runs until the stream ends or the queue is closed. Requests that were sent but not answered by then have an unknown outcome.
    /// Unsent requests remain in `batch`.
    async fn run(mut self, queue: &mut mpsc::Receiver<QueuedRequest>, batch: &mut Vec<QueuedRequest>) {
        let reason = loop {
            tokio::select! {
                permit = self.frames.clone().reserve_owned(), if !batch.is_empty() => match permit {
                    Ok(permit) => drop(permit.send(self.frame(batch))),
                    Err(_) => break "the stream to the leader was lost".to_string(),
                },
                taken = queue.recv_many(batch, FRAME_ITEMS_MAX), if batch.is_empty() => if taken == 0 {
                    break "this node is stopping".to_string();
                },
                answers = self.answers.message() => match answers {
                    Ok(Some(answers)) => answers.outcomes.into_iter().for_each(|outcome| self.deliver_outcome(outcome)),
                    Ok(None) => break "the leader ended the stream".to_string(),
                    Err(status) => break format!("the stream to the leader was lost: {}", status.message()),
                },
            }
        };
        for waiter in self.waiters.into_values().flatten() {
            send_answer(waiter, ForwardResult::Unknown(reason.clone()));
        }
    }

    /// Moves requests from `batch` into the next frame. All reads in a frame share one id, and so one confirmation by the leader.
    fn frame(&mut self, batch: &mut Vec<QueuedRequest>) -> pb::ForwardRequest {
        let mut frame = pb::ForwardRequest { node_id: self.me.0, ..pb::ForwardRequest::default() };
        let mut bytes = 0;
        let mut readers = Vec::new();
        let first_excess = batch.iter().position(|item| {
            if let QueuedRequest::Propose(entry, _) = item {
                bytes += entry.len();
            }
            bytes > FRAME_BYTES_MAX
        });
        // A single entry always fits, because the size limit of an entry is below that of a frame.
        let count = first_excess.unwrap_or(batch.len()).max(1);
        for item in batch.drain(..count) {
            match item {
                // The caller gave up before the request was sent, so skip it.
                QueuedRequest::Propose(_, waiter) | QueuedRequest::Read(waiter) if waiter.is_closed() => {}
                QueuedRequest::Propose(entry, waiter) => {
                    let id = self.register_waiters(vec![waiter]);
                    frame.entries.push(pb::ForwardedEntry { id, entry });
                }
                QueuedRequest::Read(waiter) => readers.push(waiter),
            }
        }
        if !readers.is_empty() {
            let id = self.register_waiters(readers);
            frame.reads.push(id);
        }
        frame
    }

    fn register_waiters(&mut self, waiters: Vec<oneshot::Sender<ForwardResult>>) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        self.waiters.insert(id, waiters);
        id
    }

    fn deliver_outcome(&mut self, outcome: pb::ForwardOutcome) {
        let Some(waiters) = self.waiters.remove(&outcome.id) else {
            return tracing::warn!(id = outcome.id, "an answer without a matching request");
        };
        for waiter in waiters {
            send_answer(waiter, result_from_pb(outcome.outcome.clone()));
        }
    }
}

fn result_from_pb(outcome: Option<Outcome>) -> ForwardResult {
    match outcome {
        Some(Outcome::Applied(pb::ForwardApplied { index, term })) => ForwardResult::Applied { index, term },
        Some(Outcome::Read(pb::ForwardRead { index, member })) => ForwardResult::Read { index, member },
        Some(Outcome::NotLeader(pb::ForwardNotLeader { leader })) => {
            ForwardResult::NotLeader { leader: leader.map(NodeId) }
        }
        Some(Outcome::Unknown(reason)) => ForwardResult::Unknown(reason),
        Some(Outcome::Refused(reason)) => ForwardResult::Refused(reason),
        Some(Outcome::Unavailable(reason)) => ForwardResult::Unavailable(reason),
        None => {
            ForwardResult::Unknown("the leader runs a newer version, its answer is not understood".into())
        }
    }
}
