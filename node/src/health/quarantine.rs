//! Detects that this node's replicated state is wrong, and repairs it (rule P24 in docs/protocol.md). The
//! nodes regularly compare *digests*, hashes of their state.
//!
//! A node whose digest differs from the majority's is *quarantined*: it serves no clients or agents and does
//! not lead until it has copied a peer's state. It still replicates the Raft log and votes. If no majority
//! agrees on a digest, the nodes only raise an alarm.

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
use crate::link::hub::{CloseReason, Hub};

/// The interval between comparisons. They are cheap, but corruption is too rare to check more often.
const CHECK_INTERVAL: Duration = Duration::from_secs(60);

/// The shorter interval while this node is quarantined, or a comparison had no result.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);

/// One check in this many also scrubs the state: it reads every row from disk, which is slow.
const SCRUB_EVERY: u32 = 60;

/// Whether this node is quarantined, for the code that serves requests.
#[derive(Debug, Clone)]
pub(crate) struct Quarantine {
    /// The reason for the quarantine; `None` while there is none.
    why: watch::Sender<Option<String>>,
    /// How often this process copied a peer's state.
    rebuilds: Arc<AtomicU64>,
    /// The alarm text while digests differ and no majority agrees.
    dispute: watch::Sender<Option<String>>,
    /// The alarm text once a host has seen a higher Raft index than the cluster has.
    behind_host: watch::Sender<Option<String>>,
}

impl Quarantine {
    /// `damage` describes corruption that was found at startup. If it is set, the node starts in quarantine.
    pub(crate) fn new(damage: Option<String>) -> Self {
        Self {
            why: watch::Sender::new(damage),
            rebuilds: Arc::default(),
            dispute: watch::Sender::new(None),
            behind_host: watch::Sender::new(None),
        }
    }

    /// The reason for the quarantine, or `None` if this node is not quarantined.
    pub(crate) fn why(&self) -> Option<String> {
        self.why.borrow().clone()
    }

    /// Watches the value of [`Self::why`].
    pub(crate) fn watch(&self) -> watch::Receiver<Option<String>> {
        self.why.subscribe()
    }

    /// Resolves when this node is quarantined, with the reason.
    pub(crate) async fn entered(&self) -> String {
        let mut why = self.why.subscribe();
        match why.wait_for(Option::is_some).await.map(|why| why.clone()) {
            Ok(Some(why)) => why,
            // This cannot happen, because `self` owns the sender.
            Ok(None) | Err(_) => std::future::pending().await,
        }
    }

    /// An alarm about a problem that the nodes cannot repair without an administrator.
    pub(crate) fn dispute(&self) -> Option<String> {
        self.dispute.borrow().clone().or_else(|| self.behind_host.borrow().clone())
    }

    /// Raises the alarm that `host` has seen the Raft index `seen`, although the log ends at `ends_at`. The
    /// nodes must have been started from older copies of their data directories. Each start of a runner is
    /// numbered by its Raft index. New starts would get numbers that the host has already seen, so it would ignore them (rule P2).
    /// Only `stratavored recover` fixes this, so the alarm lasts until the process ends.
    pub(crate) fn alarm_if_behind_host(&self, host: &str, seen: u64, ends_at: u64, voters: usize) {
        let alone =
            "stop this node, run `stratavored recover --accept-loss --data-dir DIR`, and start it again";
        let several = "stop all nodes, run `stratavored recover --accept-loss --lost-quorum --data-dir DIR` on the one that \
                       got furthest, start it, and let the others join again";
        let next = if voters > 1 { several } else { alone };
        let text = format!(
            "host {host} has seen this cluster at entry {seen}, but the log ends at {ends_at}: the data directory is an older \
             copy, so launches will hang; {next}"
        );
        if self.behind_host.send_replace(Some(text.clone())).is_none() {
            tracing::error!("{text}");
        }
    }

    /// How often this process copied a peer's state.
    pub(crate) fn rebuilds(&self) -> u64 {
        self.rebuilds.load(Ordering::Relaxed)
    }

    /// Checks that this node may serve a request.
    ///
    /// # Errors
    /// A message for the client if this node is quarantined.
    pub(crate) fn check(&self) -> Result<(), String> {
        self.why()
            .map_or(Ok(()), |why| Err(format!("this node is quarantined and rebuilds its state: {why}")))
    }
}

/// The result of one comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
enum DigestCheck {
    Matches,
    /// Too few digests were available to decide.
    Unknown,
    /// This node's state is wrong. It can be copied from the nodes in `from`, best first.
    Quarantine {
        why: String,
        from: Vec<NodeId>,
    },
    /// Something is wrong, but a quarantine would not repair it.
    Alarm(String),
}

/// The inputs of one comparison.
struct DigestSample {
    me: NodeId,
    /// All other members.
    peers: BTreeSet<NodeId>,
    /// Whether this is the only voter, so that its quarantine would stop the whole cluster.
    sole_voter: bool,
    /// A description of corruption that this node has found in its own stored state.
    damage: Option<String>,
    /// Which nodes `agree` with the majority's digest and which `differ`. It is `disputed` if digests differ and there is no majority.
    report: DigestReport,
}

impl DigestSample {
    fn verdict(&self) -> DigestCheck {
        let report = &self.report;
        if let Some(why) = self.damage.clone() {
            return self.damaged(why);
        }
        if report.differ.contains(&self.me) {
            let why = format!("its digest at index {} differs from the majority's", report.index);
            return DigestCheck::Quarantine { why, from: self.sources().collect() };
        }
        if report.disputed {
            return DigestCheck::Alarm(format!(
                "digests at index {} differ and no majority agrees",
                report.index
            ));
        }
        if report.agree.contains(&self.me) { DigestCheck::Matches } else { DigestCheck::Unknown }
    }

    /// Decides for a node whose stored rows are corrupt. Any peer's state is better than that. A peer cannot
    /// pass on corrupt rows of its own, because they would not match their digest.
    fn damaged(&self, why: String) -> DigestCheck {
        if self.sole_voter && self.report.differ.is_empty() {
            return DigestCheck::Alarm(format!("{why}; no other node can give its state"));
        }
        let others = self.peers.iter().copied().filter(|peer| !self.report.agree.contains(peer));
        DigestCheck::Quarantine { why, from: self.sources().chain(others).collect() }
    }

    /// The nodes that have the majority's state.
    fn sources(&self) -> impl Iterator<Item = NodeId> + '_ {
        self.report.agree.iter().copied().filter(|node| *node != self.me)
    }
}

fn report_quarantine(notes: &mut NodeNotes, why: &str) {
    tracing::error!(%why, "quarantined: no reads, no agents, no leadership until the state is rebuilt");
    notes.add(NodeNote::Quarantined, why.to_owned());
}

/// The task that compares digests, and starts and ends this node's quarantine.
pub(crate) struct QuarantineGuard {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The agents' connections to this node.
    pub(crate) hub: Hub,
    pub(crate) quarantine: Quarantine,
}

impl QuarantineGuard {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        // Notes report to the cluster what happened to this node. They are queued until `flush`.
        let mut notes = NodeNotes::new(self.node, self.raft.clone());
        if let Some(why) = self.quarantine.why() {
            report_quarantine(&mut notes, &why);
            self.enter(&why).await;
        }
        let mut checks = 0_u32;
        loop {
            let pause = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                pause = self.check_once(checks, &mut notes) => pause,
            };
            // Count only the regular checks, so that quick retries do not make scrubs more frequent.
            checks = checks.wrapping_add(u32::from(pause == CHECK_INTERVAL));
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Makes one comparison and returns the pause before the next. `checks` is the number of regular checks so far.
    async fn check_once(&self, checks: u32, notes: &mut NodeNotes) -> Duration {
        let pause = self.compare(checks, notes).await;
        notes.flush().await;
        pause
    }

    async fn compare(&self, checks: u32, notes: &mut NodeNotes) -> Duration {
        if checks % SCRUB_EVERY == SCRUB_EVERY - 1
            && let Err(error) = self.raft.scrub().await
        {
            tracing::warn!(%error, "the state could not be read completely");
        }
        let membership = self.raft.membership();
        let damage = self.raft.state_damage();
        if membership.members.len() <= 1 && damage.is_none() {
            return CHECK_INTERVAL;
        }
        let sole_voter = membership.voters().all(|voter| voter == self.node);
        let report = self.raft.compare_digests().await;
        let members = membership.members.iter().map(|member| member.node);
        let peers = members.filter(|node| *node != self.node).collect();
        let sample = DigestSample { me: self.node, peers, sole_voter, damage, report };
        match sample.verdict() {
            DigestCheck::Matches => {
                self.quarantine.dispute.send_replace(None);
                self.lift();
                CHECK_INTERVAL
            }
            DigestCheck::Unknown => RETRY_INTERVAL,
            DigestCheck::Alarm(what) => {
                tracing::error!(%what, "states differ");
                self.quarantine.dispute.send_replace(Some(what));
                CHECK_INTERVAL
            }
            DigestCheck::Quarantine { why, from } => {
                self.quarantine.dispute.send_replace(None);
                if self.quarantine.why().is_none() {
                    report_quarantine(notes, &why);
                }
                self.enter(&why).await;
                self.rebuild(&from, notes).await;
                RETRY_INTERVAL
            }
        }
    }

    /// Starts the quarantine: gives up leadership and disconnects all agents.
    async fn enter(&self, why: &str) {
        self.quarantine.why.send_replace(Some(why.to_owned()));
        self.raft.set_may_lead(false);
        let leads = self.raft.leadership().borrow().is_leader;
        if leads && let Err(error) = self.raft.transfer_leadership(None).await {
            tracing::warn!(%error, "a quarantined node still leads");
        }
        for link in self.hub.all() {
            link.close(CloseReason::Quarantined);
        }
    }

    /// Copies the state from the first node in `from` that can supply it.
    async fn rebuild(&self, from: &[NodeId], notes: &mut NodeNotes) {
        for peer in from {
            match self.raft.rebuild_state_from(*peer).await {
                Ok(index) => {
                    self.quarantine.rebuilds.fetch_add(1, Ordering::Relaxed);
                    tracing::warn!(index, %peer, "the state was rebuilt from a peer");
                    notes.add(NodeNote::Rebuilt, format!("it has the state of node {peer} at index {index}"));
                    return;
                }
                Err(error) => tracing::warn!(%peer, %error, "cannot copy the state from this peer"),
            }
        }
    }

    /// Ends the quarantine, if there is one. Called when a comparison finds this node in the majority.
    fn lift(&self) {
        if self.quarantine.why.send_replace(None).is_some() {
            self.raft.set_may_lead(true);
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

    fn sample(me: u64, voters: &[u64], damage: Option<&str>, report: DigestReport) -> DigestSample {
        let peers = voters.iter().filter(|voter| **voter != me).map(|voter| NodeId(*voter)).collect();
        DigestSample {
            me: NodeId(me),
            peers,
            sole_voter: voters == [me],
            damage: damage.map(str::to_owned),
            report,
        }
    }

    #[test]
    fn p24_only_the_minority_is_quarantined_and_rebuilds_from_the_majority() {
        let verdict_at = |me| sample(me, &[1, 2, 3], None, report(&[1, 2], &[3], false)).verdict();
        assert_eq!(verdict_at(1), DigestCheck::Matches);
        let DigestCheck::Quarantine { from, .. } = verdict_at(3) else { panic!("not quarantined") };
        assert_eq!(from, [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn p24_without_a_majority_there_is_an_alarm_only() {
        let verdict = sample(1, &[1, 2, 3], None, report(&[], &[], true)).verdict();
        assert!(matches!(verdict, DigestCheck::Alarm(_)));
    }

    #[test]
    fn p24_without_answers_the_result_is_unknown() {
        assert_eq!(sample(1, &[1, 2, 3], None, report(&[], &[], false)).verdict(), DigestCheck::Unknown);
    }

    #[test]
    fn p24_local_damage_is_repaired_from_any_peer_preferring_the_majority() {
        let from = |report| match sample(3, &[1, 2, 3], Some("rows differ"), report).verdict() {
            DigestCheck::Quarantine { from, .. } => from,
            other => panic!("{other:?}"),
        };
        assert_eq!(from(report(&[2, 3], &[1], false)), [NodeId(2), NodeId(1)]);
        assert_eq!(from(report(&[], &[], true)), [NodeId(1), NodeId(2)]);
        assert_eq!(from(report(&[], &[], false)), [NodeId(1), NodeId(2)]);
    }

    #[test]
    fn p24_the_only_voter_keeps_serving_with_an_alarm() {
        let verdict = sample(1, &[1], Some("rows differ"), report(&[1], &[], false)).verdict();
        assert!(matches!(verdict, DigestCheck::Alarm(_)));
    }

    #[test]
    fn p24_a_quarantined_node_says_why_it_serves_nothing() {
        assert_eq!(Quarantine::new(None).check(), Ok(()));
        let found_at_the_start = Quarantine::new(Some("rows differ".to_owned()));
        assert!(found_at_the_start.check().unwrap_err().contains("rows differ"));
    }
}
