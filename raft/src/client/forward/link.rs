//! The task that forwards requests to the peer that this node believes to be the Raft leader. There are two kinds of request. A
//! *proposal* asks the leader to commit a log entry. A *read* asks the leader for a log index; this node is up to date once it
//! has applied the log up to that index.
//!
//! The task opens a gRPC stream, packs waiting requests into messages called *frames*, and matches the answers to the requests by
//! id.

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

/// The maximum number of requests and of bytes in a frame. The leader writes about this much to its log with one disk sync. A
/// full frame is far below the size limit of a gRPC message.
const FRAME_REQUESTS_MAX: usize = 512;
const FRAME_BYTES_MAX: usize = 2 << 20;

/// How many frames can wait to be sent.
const FRAMES_BUFFERED: usize = 4;

/// Opening a stream includes connecting and handshakes; a leader that takes longer counts as unavailable.
const OPEN_TIMEOUT: Duration = Duration::from_secs(2);

/// The delay after a stream could not be opened, so that a dead peer is not dialled in a busy loop.
const REOPEN_DELAY: Duration = Duration::from_millis(50);

/// Reports that the stream to `node` broke or cannot be reopened. The reports go to the failure detector, the task that checks
/// whether the leader has failed.
pub(super) struct StreamLossNotifier {
    pub(super) node: NodeId,
    pub(super) failure_detector: mpsc::Sender<NodeId>,
}

impl StreamLossNotifier {
    /// Sends a report. If the channel is full, the report is dropped, because the failure detector already has enough to act on.
    fn notify(&self) {
        self.failure_detector.try_send(self.node).ok();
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
    // A leader whose address has changed can send heartbeats before this node learns the new address. Connecting then fails
    // although the leader is alive. So a failure to connect is reported to the failure detector only if an earlier attempt
    // succeeded.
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
                for request in batch.drain(..) {
                    send_result(request.into_result_sender(), ForwardResult::NotSent(reason.clone()));
                }
                tokio::time::sleep(REOPEN_DELAY).await;
            }
        }
    }
}

/// If `batch` is empty, waits for a request, and then moves queued requests into `batch`, up to the limit of a frame. Returns
/// false if no request is left and the queue is closed.
async fn fill_batch(queue: &mut mpsc::Receiver<QueuedRequest>, batch: &mut Vec<QueuedRequest>) -> bool {
    !batch.is_empty() || queue.recv_many(batch, FRAME_REQUESTS_MAX).await > 0
}

/// Sends a result to the caller that made the request. If the caller has stopped waiting, the result is dropped.
fn send_result(waiter: oneshot::Sender<ForwardResult>, result: ForwardResult) {
    drop(waiter.send(result));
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

    /// Runs until the stream ends or the queue is closed. Requests that were sent but not answered by then have an unknown
    /// outcome. Unsent requests remain in `batch`.
    async fn run(mut self, queue: &mut mpsc::Receiver<QueuedRequest>, batch: &mut Vec<QueuedRequest>) {
        let reason = loop {
            tokio::select! {
                permit = self.frames.clone().reserve_owned(), if !batch.is_empty() => match permit {
                    Ok(permit) => drop(permit.send(self.build_frame(batch))),
                    Err(_) => break "the stream to the leader was lost".to_string(),
                },
                received = queue.recv_many(batch, FRAME_REQUESTS_MAX), if batch.is_empty() => if received == 0 {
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
            send_result(waiter, ForwardResult::Unknown(reason.clone()));
        }
    }

    /// Moves requests from `batch` into a new frame. All reads in the frame share one id, so the leader answers them together.
    fn build_frame(&mut self, batch: &mut Vec<QueuedRequest>) -> pb::ForwardRequest {
        let mut frame = pb::ForwardRequest { node_id: self.me.0, ..pb::ForwardRequest::default() };
        let mut bytes = 0;
        let mut read_waiters = Vec::new();
        let first_over_limit = batch.iter().position(|request| {
            if let QueuedRequest::Propose(entry, ..) = request {
                bytes += entry.len();
            }
            bytes > FRAME_BYTES_MAX
        });
        // Take at least one request. A single entry cannot overfill the frame, because the size limit of an entry is below that
        // of a frame.
        let count = first_over_limit.unwrap_or(batch.len()).max(1);
        for request in batch.drain(..count) {
            match request {
                // The caller gave up before the request was sent, so skip it.
                QueuedRequest::Propose(_, _, waiter) | QueuedRequest::Read(waiter) if waiter.is_closed() => {}
                QueuedRequest::Propose(entry, applied, waiter) => {
                    let id = self.register_waiters(vec![waiter]);
                    frame.entries.push(pb::ForwardedEntry { id, entry, applied: Some(applied) });
                }
                QueuedRequest::Read(waiter) => read_waiters.push(waiter),
            }
        }
        if !read_waiters.is_empty() {
            let id = self.register_waiters(read_waiters);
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
            send_result(waiter, result_from_pb(outcome.outcome.clone()));
        }
    }
}

fn result_from_pb(outcome: Option<Outcome>) -> ForwardResult {
    match outcome {
        Some(Outcome::Applied(pb::ForwardApplied { index, term })) => ForwardResult::Applied { index, term },
        Some(Outcome::Read(pb::ForwardRead { index, member })) => {
            ForwardResult::ReadConfirmed { index, is_member: member }
        }
        Some(Outcome::NotLeader(pb::ForwardNotLeader { leader })) => {
            ForwardResult::NotLeader { leader: leader.map(NodeId) }
        }
        Some(Outcome::Unknown(reason)) => ForwardResult::Unknown(reason),
        Some(Outcome::Refused(reason)) => ForwardResult::Refused(reason),
        Some(Outcome::Unavailable(reason)) => ForwardResult::Unavailable(reason),
        None => ForwardResult::Unknown(
            "the leader runs a newer version, and this node does not understand its answer".into(),
        ),
    }
}
