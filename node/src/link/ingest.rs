//! Commits the reports of host agents, and acknowledges them. A report is a list of *observations*, each of which gives the state
//! of one runner. If no proposal is in flight, a report is proposed to Raft at once. Otherwise it waits, and the waiting reports
//! are batched into the next proposal.
//!
//! Each report names its host epoch, and the state machine refuses the report if that host epoch has ended.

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
use crate::hub::{CloseReason, LinkHandle};
use crate::propose::{is_transient, propose_until_committed};

/// The maximum number of reports that wait to be proposed. When the queue is full, the node stops reading from any agent that
/// sends another report.
const QUEUE_CAPACITY: usize = 4096;

/// The maximum number of reports in one proposal.
const BATCH_MAX: usize = 512;

/// The maximum size of the encoded observations in one proposal. This leaves room for the surrounding fields within the size
/// limit of a Raft entry (rule P23 in docs/internals/protocol.md).
const BATCH_BYTES_MAX: usize = 384 * 1024;

/// A warning is logged if a proposal has waited this long for a quorum. A normal election takes less time.
const QUORUM_WARNING_DELAY: Duration = Duration::from_secs(10);

/// A report, or one part of a report that was too large for a single proposal.
struct QueuedReport {
    link: LinkHandle,
    host_epoch: Epoch,
    observations: Vec<v1::Observation>,
    /// The encoded size of the observations.
    bytes: usize,
}

/// Passes reports from the links to the [`Ingest`] task.
#[derive(Debug, Clone)]
pub(crate) struct IngestHandle {
    queue: mpsc::Sender<QueuedReport>,
}

impl IngestHandle {
    /// Queues a report that arrived on `link`. Waits while the queue is full, which slows that link's agent down.
    pub(crate) async fn submit(&self, link: &LinkHandle, host_epoch: Epoch, message: v1::Observed) {
        for observations in split_report(message.runners) {
            let bytes = observations.iter().map(Message::encoded_len).sum();
            let report = QueuedReport { link: link.clone(), host_epoch, observations, bytes };
            // An error means that the node is shutting down.
            self.queue.send(report).await.ok();
        }
    }
}

/// Splits a report into parts that each fit into one proposal.
fn split_report(observations: Vec<v1::Observation>) -> Vec<Vec<v1::Observation>> {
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

/// The task that batches and proposes reports.
pub(crate) struct Ingest {
    raft: Handle,
    queue: mpsc::Receiver<QueuedReport>,
    /// A report that was taken from the queue but did not fit into the previous proposal.
    carried_over: Option<QueuedReport>,
}

impl Ingest {
    pub(crate) fn new(raft: Handle) -> (Self, IngestHandle) {
        let (sender, queue) = mpsc::channel(QUEUE_CAPACITY);
        (Self { raft, queue, carried_over: None }, IngestHandle { queue: sender })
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

    /// Waits for a report, and returns it together with the reports queued behind it. The result is empty if the queue is closed.
    /// This is cancel-safe, because nothing is taken from the queue until the only `await` has completed.
    async fn next_batch(&mut self) -> Vec<QueuedReport> {
        let first = match self.carried_over.take() {
            Some(carried_over) => carried_over,
            None => match self.queue.recv().await {
                Some(first) => first,
                None => return Vec::new(),
            },
        };
        let mut bytes = first.bytes;
        let mut batch = vec![first];
        while batch.len() < BATCH_MAX {
            let Ok(report) = self.queue.try_recv() else { break };
            if bytes + report.bytes > BATCH_BYTES_MAX {
                self.carried_over = Some(report);
                break;
            }
            bytes += report.bytes;
            batch.push(report);
        }
        batch
    }

    /// Proposes the batch as one entry, and tells each agent which of its reports were committed.
    async fn commit(&self, batch: Vec<QueuedReport>) {
        let (links, entries): (Vec<LinkHandle>, Vec<Entry>) = batch.into_iter().map(into_entry).unzip();
        let proposal = Entry {
            actor: Actor::System,
            request_id: None,
            at: id::now(),
            term: None,
            command: Command::Batch(entries),
        };
        match self.propose_with_retries(proposal).await.map(|applied| applied.reply) {
            Ok(Reply::Batch(replies)) if replies.len() == links.len() => {
                links.iter().zip(&replies).for_each(|(link, reply)| acknowledge(link, reply));
            }
            Ok(other) => close_failed_links(&links, &format!("unexpected reply {other:?}")),
            Err(error) => close_failed_links(&links, &error.to_string()),
        }
    }

    /// Retries for as long as the cluster has no quorum (rule P17). Giving up would close the links, and so cut users off from
    /// the runners' terminals. Terminal input and output travel over the same links, and need no quorum.
    async fn propose_with_retries(&self, proposal: Entry) -> Result<Applied, ProposeError> {
        let mut has_warned = false;
        loop {
            match propose_until_committed(&self.raft, proposal.clone(), QUORUM_WARNING_DELAY).await {
                Err(error) if is_transient(&error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        tracing::warn!(%error, "reports of agents wait until the cluster has a quorum again");
                    }
                }
                outcome => return outcome,
            }
        }
    }
}

fn into_entry(report: QueuedReport) -> (LinkHandle, Entry) {
    let QueuedReport { link, host_epoch, observations, .. } = report;
    let entry =
        build_report_entry(link.host(), host_epoch, link.connection_number(), observations, id::now());
    (link, entry)
}

/// Builds the Raft entry for a report. `connection` is the sequence number of the link on which the report arrived, and `at` is
/// the wall-clock time of the node that received the report.
#[must_use]
pub fn build_report_entry(
    host: HostId,
    host_epoch: Epoch,
    connection: u64,
    observations: Vec<v1::Observation>,
    at: Millis,
) -> Entry {
    let observations = agent::observations_from_proto(host, observations);
    let command = Command::Report(Report { host, host_epoch, connection, observations });
    Entry { actor: Actor::Host(host), request_id: None, at, term: None, command }
}

/// Builds the acknowledgement of a report. Returns `None` if the report was refused because the host epoch
/// has ended, the host was removed, or the host has a newer connection. The agent must then reconnect and report
/// all its runners again.
#[must_use]
pub fn build_acknowledgement(reply: &Reply) -> Option<node_message::Message> {
    let Reply::Observed { acknowledged } = reply else { return None };
    Some(node_message::Message::ObservedAck(agent::build_observed_ack(acknowledged.iter().copied())))
}

fn acknowledge(link: &LinkHandle, reply: &Reply) {
    match build_acknowledgement(reply) {
        Some(message) => link.send(message),
        None => {
            tracing::info!(host = %link.host(), ?reply, "report refused, the agent has to connect again");
            link.close(CloseReason::ReportFailed);
        }
    }
}

/// Closes the links whose reports failed in a way that a retry would not fix. Each agent reports all its
/// runners when it reconnects, so nothing is lost.
fn close_failed_links(links: &[LinkHandle], why: &str) {
    tracing::warn!(%why, links = links.len(), "reports were not committed");
    links.iter().for_each(|link| link.close(CloseReason::ReportFailed));
}

#[cfg(test)]
mod tests {
    use super::*;

    fn observation(reason_bytes: usize) -> v1::Observation {
        v1::Observation { reason: "x".repeat(reason_bytes), ..Default::default() }
    }

    #[test]
    fn a_large_report_is_split_into_parts_that_fit_and_nothing_is_lost() {
        assert!(split_report(Vec::new()).is_empty());
        let parts = split_report((0..300).map(|_| observation(4000)).collect());
        assert!(parts.len() > 2);
        assert_eq!(parts.iter().map(Vec::len).sum::<usize>(), 300);
        for part in parts {
            assert!(part.iter().map(Message::encoded_len).sum::<usize>() <= BATCH_BYTES_MAX);
        }
    }

    #[test]
    fn many_small_observations_are_split_by_count() {
        let parts = split_report((0..OBSERVATIONS_MAX + 1).map(|_| observation(1)).collect());
        assert_eq!(parts.iter().map(Vec::len).collect::<Vec<_>>(), [OBSERVATIONS_MAX, 1]);
    }
}
