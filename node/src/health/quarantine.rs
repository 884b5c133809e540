//! Detects that this node's replicated state is wrong, and repairs it (rule P24 in docs/internals/protocol.md). The nodes regularly compare
//! digests of their state.
//!
//! A node whose digest differs from the majority's is quarantined until it has copied a peer's state. Meanwhile it does not lead,
//! and it serves neither clients nor host agents. It still replicates the Raft log and votes. If no majority agrees on a digest,
//! the nodes only raise an alarm.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use stratavore_model::NodeId;
use stratavore_model::command::NodeNote;
use stratavore_raft::{DigestReport, Handle};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use crate::health::notes::NodeNotes;
use crate::hub::{CloseReason, Hub};

/// The interval between comparisons. Corruption is rare, so there is no need to compare more often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The shorter interval that is used while this node is quarantined, and after a comparison without a result.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// One regular comparison in this many is preceded by a *scrub*, which reads the whole state from disk to look for damage. A
/// scrub is slow.
const SCRUB_EVERY: u32 = 60;

/// Tells the code that serves requests whether this node is quarantined. It also holds the alarms about the replicated state.
#[derive(Debug, Clone)]
pub(crate) struct Quarantine {
    /// The reason for the quarantine; `None` while there is none.
    reason: watch::Sender<Option<String>>,
    /// How many times this process has rebuilt its state by copying a peer's.
    rebuild_count: Arc<AtomicU64>,
    /// The text of the alarm that is raised when a comparison finds a problem that a quarantine would not repair.
    digest_alarm: watch::Sender<Option<String>>,
    /// The text of the alarm that is raised when the nodes turn out to run on outdated data; see [`Self::raise_old_data_alarm`].
    old_data_alarm: watch::Sender<Option<String>>,
}

impl Quarantine {
    /// `damage` describes corruption that was found at startup. If it is set, the node starts in quarantine.
    pub(crate) fn new(damage: Option<String>) -> Self {
        Self {
            reason: watch::Sender::new(damage),
            rebuild_count: Arc::default(),
            digest_alarm: watch::Sender::new(None),
            old_data_alarm: watch::Sender::new(None),
        }
    }

    /// The reason for the quarantine, or `None` if this node is not quarantined.
    pub(crate) fn reason(&self) -> Option<String> {
        self.reason.borrow().clone()
    }

    /// Watches the value of [`Self::reason`].
    pub(crate) fn watch(&self) -> watch::Receiver<Option<String>> {
        self.reason.subscribe()
    }

    /// Resolves when this node is quarantined, with the reason.
    pub(crate) async fn wait_until_quarantined(&self) -> String {
        let mut receiver = self.reason.subscribe();
        match receiver.wait_for(Option::is_some).await.map(|reason| reason.clone()) {
            Ok(Some(reason)) => reason,
            // This cannot happen, because `self` owns the sender.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// An alarm about a problem that the nodes cannot repair without an administrator.
    pub(crate) fn alarm(&self) -> Option<String> {
        self.digest_alarm.borrow().clone().or_else(|| self.old_data_alarm.borrow().clone())
    }

    /// Raises an alarm because `host` has seen the Raft index `seen_index`, although the Raft log ends at `last_index`. This
    /// means that the nodes were started from older copies of their data directories.
    ///
    /// Each start of a command on a host is identified by the index of the Raft entry that ordered it (rule P2). New starts would
    /// reuse indexes that the host has already seen, and the host would ignore those starts. The only fix is to stop the node and
    /// run `stratavored recover`, so the alarm lasts until this process ends.
    pub(crate) fn raise_old_data_alarm(
        &self,
        host: &str,
        seen_index: u64,
        last_index: u64,
        voter_count: usize,
    ) {
        let single_node_advice =
            "stop this node, run `stratavored recover --accept-loss --data-dir DIR`, and start it again";
        let multi_node_advice = "stop all nodes, run `stratavored recover --accept-loss --lost-quorum --data-dir DIR` on the \
                                 node with the most recent data, start that node, and let the others join again";
        let advice = if voter_count > 1 { multi_node_advice } else { single_node_advice };
        let text = format!(
            "host {host} has seen entry {seen_index} of the Raft log, but the log ends at entry {last_index}: the data \
             directory is an older copy, so launches will hang; {advice}"
        );
        if self.old_data_alarm.send_replace(Some(text.clone())).is_none() {
            tracing::error!("{text}");
        }
    }

    /// How many times this process has rebuilt its state by copying a peer's.
    pub(crate) fn rebuild_count(&self) -> u64 {
        self.rebuild_count.load(Ordering::Relaxed)
    }

    /// Checks that this node is allowed to serve a request.
    ///
    /// # Errors
    /// A message for the client if this node is quarantined.
    pub(crate) fn check_can_serve(&self) -> Result<(), String> {
        self.reason().map_or(Ok(()), |reason| {
            Err(format!("this node is quarantined and is rebuilding its state: {reason}"))
        })
    }
}

/// The result of one comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Verdict {
    Matches,
    /// Too few digests were available to decide.
    Unknown,
    /// This node's state is wrong. A correct state can be copied from the nodes in `sources`, which are in order of preference.
    Quarantine {
        reason: String,
        sources: Vec<NodeId>,
    },
    /// Something is wrong, but a quarantine would not repair it.
    Alarm(String),
}

/// The inputs of one comparison.
struct Comparison {
    this_node: NodeId,
    /// All other nodes of the cluster.
    peers: BTreeSet<NodeId>,
    /// Whether this node is the only one that votes in Raft. Quarantining it would then stop the whole cluster.
    is_sole_voter: bool,
    /// A description of corruption that this node has found in its own stored state.
    damage: Option<String>,
    /// Lists the nodes that `agree` with the majority's digest and those that `differ` from it. Its flag `disputed` is set if the
    /// digests differ and there is no majority.
    report: DigestReport,
}

impl Comparison {
    fn verdict(&self) -> Verdict {
        let report = &self.report;
        if let Some(reason) = self.damage.clone() {
            return self.verdict_for_damage(reason);
        }
        if report.differ.contains(&self.this_node) {
            let reason = format!("its digest at index {} differs from the majority's", report.index);
            return Verdict::Quarantine { reason, sources: self.majority_peers().collect() };
        }
        if report.disputed {
            return Verdict::Alarm(format!(
                "digests at index {} differ and no majority agrees",
                report.index
            ));
        }
        if report.agree.contains(&self.this_node) { Verdict::Matches } else { Verdict::Unknown }
    }

    /// The verdict if this node's stored state is corrupt. Any peer's state is better than a corrupt one, so peers outside the
    /// majority are sources too. That is safe even if a peer's storage is corrupt as well: the copied state then does not match
    /// the digest that the peer stored with it, and this node rejects the copy.
    fn verdict_for_damage(&self, reason: String) -> Verdict {
        // Quarantining the only voter would stop the cluster, so that node normally keeps serving, with an alarm. It is
        // quarantined only if a non-voting peer has a different digest, and so offers another state to copy.
        if self.is_sole_voter && self.report.differ.is_empty() {
            return Verdict::Alarm(format!("{reason}; there is no other node to copy the state from"));
        }
        let other_peers = self.peers.iter().copied().filter(|peer| !self.report.agree.contains(peer));
        Verdict::Quarantine { reason, sources: self.majority_peers().chain(other_peers).collect() }
    }

    /// The peers that have the majority's state.
    fn majority_peers(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.report.agree.iter().copied().filter(|node| *node != self.this_node)
    }
}

fn report_quarantine(notes: &mut NodeNotes, reason: &str) {
    tracing::error!(why = %reason, "this node is quarantined; it serves nothing and does not lead until its state is rebuilt");
    notes.add(NodeNote::Quarantined, reason.to_owned());
}

/// The task that compares digests, and starts and ends this node's quarantine.
pub(crate) struct QuarantineMonitor {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The host agents' connections to this node.
    pub(crate) hub: Hub,
    pub(crate) quarantine: Quarantine,
}

impl QuarantineMonitor {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        // A note tells the cluster what has happened to this node. Notes are queued until `flush` is called.
        let mut notes = NodeNotes::new(self.node, self.raft.clone());
        if let Some(reason) = self.quarantine.reason() {
            report_quarantine(&mut notes, &reason);
            self.start_quarantine(&reason).await;
        }
        let mut regular_count = 0_u32;
        loop {
            let pause = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                pause = self.compare_and_flush_notes(regular_count, &mut notes) => pause,
            };
            // Count only the regular comparisons, so that quick retries do not make scrubs more frequent.
            regular_count = regular_count.wrapping_add(u32::from(pause == CHECK_INTERVAL));
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Calls [`Self::compare_and_act`], and then sends the queued notes.
    async fn compare_and_flush_notes(&self, regular_count: u32, notes: &mut NodeNotes) -> Duration {
        let pause = self.compare_and_act(regular_count, notes).await;
        notes.flush().await;
        pause
    }

    /// Compares the digests once, acts on the verdict, and returns the pause before the next comparison. `regular_count` is the
    /// number of regular comparisons so far.
    async fn compare_and_act(&self, regular_count: u32, notes: &mut NodeNotes) -> Duration {
        if regular_count % SCRUB_EVERY == SCRUB_EVERY - 1
            && let Err(error) = self.raft.scrub().await
        {
            tracing::warn!(%error, "the state could not be read completely");
        }
        let membership = self.raft.membership();
        let damage = self.raft.state_damage();
        // A single node has no peer to compare with.
        if membership.members.len() <= 1 && damage.is_none() {
            return CHECK_INTERVAL;
        }
        let is_sole_voter = membership.voters().all(|voter| voter == self.node);
        let report = self.raft.compare_digests().await;
        let members = membership.members.iter().map(|member| member.node);
        let peers = members.filter(|node| *node != self.node).collect();
        let comparison = Comparison { this_node: self.node, peers, is_sole_voter, damage, report };
        match comparison.verdict() {
            Verdict::Matches => {
                self.quarantine.digest_alarm.send_replace(None);
                self.end_quarantine();
                CHECK_INTERVAL
            }
            Verdict::Unknown => RETRY_INTERVAL,
            Verdict::Alarm(text) => {
                tracing::error!(what = %text, "the replicated state has a problem that a quarantine would not repair");
                self.quarantine.digest_alarm.send_replace(Some(text));
                CHECK_INTERVAL
            }
            Verdict::Quarantine { reason, sources } => {
                self.quarantine.digest_alarm.send_replace(None);
                if self.quarantine.reason().is_none() {
                    report_quarantine(notes, &reason);
                }
                self.start_quarantine(&reason).await;
                self.rebuild_state(&sources, notes).await;
                RETRY_INTERVAL
            }
        }
    }

    /// Starts the quarantine: gives up leadership and disconnects all host agents.
    async fn start_quarantine(&self, reason: &str) {
        self.quarantine.reason.send_replace(Some(reason.to_owned()));
        self.raft.set_willing_to_lead(false);
        let is_leader = self.raft.leadership().borrow().is_leader;
        // `None` lets Raft choose the next leader.
        if is_leader && let Err(error) = self.raft.transfer_leadership(None).await {
            tracing::warn!(%error, "a quarantined node still leads");
        }
        for link in self.hub.all() {
            link.close(CloseReason::Quarantined);
        }
    }

    /// Copies the state from the first node in `sources` that can supply it.
    async fn rebuild_state(&self, sources: &[NodeId], notes: &mut NodeNotes) {
        for peer in sources {
            match self.raft.rebuild_state_from(*peer).await {
                Ok(index) => {
                    self.quarantine.rebuild_count.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(index, %peer, "the state was rebuilt from a peer");
                    notes.add(NodeNote::Rebuilt, format!("it has the state of node {peer} at index {index}"));
                    return;
                }
                Err(error) => tracing::warn!(%peer, %error, "cannot copy the state from this peer"),
            }
        }
    }

    /// Ends the quarantine, if there is one. Called when a comparison finds this node in the majority.
    fn end_quarantine(&self) {
        if self.quarantine.reason.send_replace(None).is_some() {
            self.raft.set_willing_to_lead(true);
            tracing::info!("the quarantine is over");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn report(agree: &[u64], differ: &[u64], disputed: bool) -> DigestReport {
        let nodes = |ids: &[u64]| ids.iter().map(|id| NodeId(*id)).collect();
        DigestReport {
            index: 9,
            majority: (!agree.is_empty()).then_some([1; 32]),
            agree: nodes(agree),
            differ: nodes(differ),
            without_digest: nodes(&[]),
            disputed,
        }
    }

    fn comparison(this_node: u64, voters: &[u64], damage: Option<&str>, report: DigestReport) -> Comparison {
        let peers = voters.iter().filter(|voter| **voter != this_node).map(|voter| NodeId(*voter)).collect();
        Comparison {
            this_node: NodeId(this_node),
            peers,
            is_sole_voter: voters == [this_node],
            damage: damage.map(str::to_owned),
            report,
        }
    }

    #[test]
    fn p24_only_the_minority_is_quarantined_and_rebuilds_from_the_majority() {
        let verdict_at =
            |this_node| comparison(this_node, &[1, 2, 3], None, report(&[1, 2], &[3], false)).verdict();
        assert_eq!(verdict_at(1), Verdict::Matches);
        let Verdict::Quarantine { sources, .. } = verdict_at(3) else { panic!("not quarantined") };
        assert_eq!(sources, [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn p24_without_a_majority_there_is_an_alarm_only() {
        let verdict = comparison(1, &[1, 2, 3], None, report(&[], &[], true)).verdict();
        assert!(matches!(verdict, Verdict::Alarm(_)));
    }

    #[test]
    fn p24_without_digests_from_peers_the_result_is_unknown() {
        assert_eq!(comparison(1, &[1, 2, 3], None, report(&[], &[], false)).verdict(), Verdict::Unknown);
    }

    #[test]
    fn p24_local_damage_is_repaired_from_any_peer_preferring_the_majority() {
        let sources_for = |report| match comparison(3, &[1, 2, 3], Some("rows differ"), report).verdict() {
            Verdict::Quarantine { sources, .. } => sources,
            other => panic!("{other:?}"),
        };
        assert_eq!(sources_for(report(&[2, 3], &[1], false)), [NodeId(2), NodeId(1)]);
        assert_eq!(sources_for(report(&[], &[], true)), [NodeId(1), NodeId(2)]);
        assert_eq!(sources_for(report(&[], &[], false)), [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn p24_the_only_voter_keeps_serving_with_an_alarm() {
        let verdict = comparison(1, &[1], Some("rows differ"), report(&[1], &[], false)).verdict();
        assert!(matches!(verdict, Verdict::Alarm(_)));
    }

    #[test]
    fn p24_a_quarantined_node_says_why_it_serves_nothing() {
        assert_eq!(Quarantine::new(None).check_can_serve(), Ok(()));
        let damaged_at_startup = Quarantine::new(Some("rows differ".to_owned()));
        assert!(damaged_at_startup.check_can_serve().unwrap_err().contains("rows differ"));
    }
}
