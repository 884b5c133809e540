//! Proposes agents' reports to the log, with no tick and no delay. While one proposal is in flight, arriving reports are collected for
//! the next one.

use std::convert::Infallible;
use std::time::Duration;

use prost::Message;
use stratavore_model::command::{OBSERVATIONS_MAX, Report};
use stratavore_model::{Actor, Command, Entry, Epoch, HostId, Millis, Reply};
use stratavore_proto::v1::{self, node_message};
use stratavore_raft::{Applied, Handle, ProposeError};
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

use crate::convert::{agent, id};
use crate::link::hub::{Cut, LinkHandle};
use crate::propose::{may_pass, until_committed};

/// Frames that wait while a proposal is in flight; beyond it agents are slowed down by their own streams.
const QUEUE: usize = 4096;

/// Frames in one proposal.
const BATCH_MAX: usize = 512;

/// Bytes of encoded observations in one proposal: well below an entry's limit (P23), which must also hold their envelope.
const BATCH_BYTES_MAX: usize = 384 * 1024;

/// Longer than any election: a longer wait for a quorum is logged.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);

/// What one link reported in one frame, or a part of it.
struct Item {
    link: LinkHandle,
    host_epoch: Epoch,
    observations: Vec<v1::Observation>,
    bytes: usize,
}

/// Takes reports.
#[derive(Debug, Clone)]
pub(crate) struct IngestHandle {
    items: mpsc::Sender<Item>,
}

impl IngestHandle {
    /// Queues a report of `link`; waits while the queue is full, which slows that agent's stream down.
    pub(crate) async fn submit(&self, link: &LinkHandle, host_epoch: Epoch, observed: v1::Observed) {
        for observations in parts(observed.runners) {
            let bytes = observations.iter().map(Message::encoded_len).sum();
            let item = Item { link: link.clone(), host_epoch, observations, bytes };
            // An error means that the node stops.
            self.items.send(item).await.ok();
        }
    }
}

/// Cuts a frame into parts that each fit into one proposal.
fn parts(observations: Vec<v1::Observation>) -> Vec<Vec<v1::Observation>> {
    let mut parts: Vec<Vec<v1::Observation>> = Vec::new();
    let mut bytes = 0;
    for observation in observations {
        let length = observation.encoded_len();
        let fits = parts
            .last()
            .is_some_and(|part| part.len() < OBSERVATIONS_MAX && bytes + length <= BATCH_BYTES_MAX);
        if !fits {
            parts.push(Vec::new());
            bytes = 0;
        }
        bytes += length;
        if let Some(part) = parts.last_mut() {
            part.push(observation);
        }
    }
    parts
}

/// The loop behind the handle.
pub(crate) struct Ingest {
    raft: Handle,
    items: mpsc::Receiver<Item>,
    /// Taken from the queue, but too much for the last proposal.
    held: Option<Item>,
}

impl Ingest {
    pub(crate) fn new(raft: Handle) -> (Self, IngestHandle) {
        let (sender, items) = mpsc::channel(QUEUE);
        (Self { raft, items, held: None }, IngestHandle { items: sender })
    }

    /// Runs until cancelled.
    pub(crate) async fn run(mut self, stop: CancellationToken) -> Result<(), Infallible> {
        loop {
            let batch = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                batch = self.next_batch() => batch,
            };
            if batch.is_empty() {
                return Ok(());
            }
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = self.commit(batch) => {}
            }
        }
    }

    /// The first item, once there is one, and those queued after it. Cancel-safe: nothing is taken before the wait is over.
    async fn next_batch(&mut self) -> Vec<Item> {
        let first = match self.held.take() {
            Some(held) => held,
            None => match self.items.recv().await {
                Some(first) => first,
                None => return Vec::new(),
            },
        };
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < BATCH_MAX {
            let Ok(item) = self.items.try_recv() else { break };
            if bytes + item.bytes > BATCH_BYTES_MAX {
                self.held = Some(item);
                break;
            }
            bytes += item.bytes;
            batch.push(item);
        }
        batch
    }

    /// One proposal for all; each link is told which of its own reports are committed.
    async fn commit(&self, batch: Vec<Item>) {
        let (links, entries): (Vec<LinkHandle>, Vec<Entry>) = batch.into_iter().map(entry).unzip();
        let proposal = Entry {
            actor: Actor::System,
            request_id: None,
            at: id::now(),
            term: None,
            command: Command::Batch(entries),
        };
        match self.once_committed(proposal).await.map(|applied| applied.reply) {
            Ok(Reply::Batch(replies)) if replies.len() == links.len() => {
                links.iter().zip(&replies).for_each(|(link, reply)| acknowledge(link, reply));
            }
            Ok(other) => unreported(&links, &format!("unexpected reply {other:?}")),
            Err(error) => unreported(&links, &error.to_string()),
        }
    }

    /// Waits for the outcome, however long there is no quorum (P17): agents' connections carry terminals, which work without one.
    async fn once_committed(&self, proposal: Entry) -> Result<Applied, ProposeError> {
        let mut told = false;
        loop {
            match until_committed(&self.raft, proposal.clone(), ELECTION_TIMEOUT).await {
                Err(error) if may_pass(&error) => {
                    if !std::mem::replace(&mut told, true) {
                        tracing::warn!(%error, "reports of agents wait until the cluster has a quorum again");
                    }
                }
                outcome => return outcome,
            }
        }
    }
}

fn entry(item: Item) -> (LinkHandle, Entry) {
    let Item { link, host_epoch, observations, .. } = item;
    let entry = report_entry(link.host(), host_epoch, link.connection(), observations, id::now());
    (link, entry)
}

/// A report as its gateway proposes it at wall time `at`.
#[must_use]
pub fn report_entry(
    host: HostId,
    host_epoch: Epoch,
    connection: u64,
    observations: Vec<v1::Observation>,
    at: Millis,
) -> Entry {
    let observations = agent::observations(host, observations);
    let command = Command::Report(Report { host, host_epoch, connection, observations });
    Entry { actor: Actor::Host(host), request_id: None, at, term: None, command }
}

/// The agent's acknowledgement of a report; `None`: fenced, removed, or superseded by a newer connection, so the agent has to reconnect
/// and report everything again in its hello.
#[must_use]
pub fn acknowledgement(reply: &Reply) -> Option<node_message::Message> {
    let Reply::Observed { acknowledged } = reply else { return None };
    Some(node_message::Message::ObservedAck(agent::observed_ack(acknowledged.iter().copied())))
}

fn acknowledge(link: &LinkHandle, reply: &Reply) {
    match acknowledgement(reply) {
        Some(message) => link.send(message),
        None => {
            tracing::info!(host = %link.host(), ?reply, "report refused, the agent has to connect again");
            link.cut(Cut::Unreported);
        }
    }
}

/// Another attempt would end the same; a new connection brings the full list, which is idempotent.
fn unreported(links: &[LinkHandle], why: &str) {
    tracing::warn!(%why, links = links.len(), "reports were not committed");
    links.iter().for_each(|link| link.cut(Cut::Unreported));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(reason_bytes: usize) -> v1::Observation {
        v1::Observation { reason: "x".repeat(reason_bytes), ..Default::default() }
    }

    #[test]
    fn a_large_frame_is_cut_into_parts_that_fit_and_nothing_is_lost() {
        assert!(parts(Vec::new()).is_empty());
        let parts = parts((0..300).map(|_| observation(4000)).collect());
        assert!(parts.len() > 2);
        assert_eq!(parts.iter().map(Vec::len).sum::<usize>(), 300);
        for part in parts {
            assert!(part.iter().map(Message::encoded_len).sum::<usize>() <= BATCH_BYTES_MAX);
        }
    }

    #[test]
    fn many_small_ones_are_cut_by_number() {
        let parts = parts((0..OBSERVATIONS_MAX + 1).map(|_| observation(1)).collect());
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [OBSERVATIONS_MAX, 1]);
    }
}
