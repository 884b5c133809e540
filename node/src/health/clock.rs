//! Chooses the timestamps that this node gives Raft entries while it leads (rule P4 in docs/protocol.md).
//! Every node polls the voters' wall clocks, so that a new leader already knows whether its own is *off*,
//! that is, far from their median.
//!
//! A leader whose clock is off transfers leadership, and uses the median until another node takes over. No
//! safety guarantee depends on these timestamps.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use futures::future::join_all;
use stratavore_model::command::NodeNote;
use stratavore_model::{Millis, NodeId};
use stratavore_proto::v1::ClockRequest;
use stratavore_proto::v1::peer_service_client::PeerServiceClient;
use stratavore_raft::Handle;
use tokio_util::sync::CancellationToken;

use crate::convert::id::now as wall_clock;
use crate::health::notes::NodeNotes;
use crate::peer::channels::Channels;

/// A clock is off if it differs from the voters' median by more than this.
pub(crate) const OFF_MS: u64 = 5_000;

/// The fewest clocks from which a median is computed.
const SAMPLES_MIN: usize = 3;

/// How long a sample of a voter's clock stays valid. Clocks drift only by milliseconds a minute.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(600);

/// Pause between two polling rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pause between two rounds while too few voters have answered.
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The time limit of one poll. A slower answer would be too imprecise, and a dead voter must not delay the
/// round.
const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// One reading of a voter's wall clock. `at` is the time of the reading by this node's monotonic clock.
#[derive(Debug, Clone, Copy)]
struct ClockSample {
    wall: Millis,
    at: Instant,
}

/// The latest samples of the voters' clocks. This type does no I/O and reads no clock; callers pass this
/// node's wall clock as `own` and its monotonic clock as `now`.
#[derive(Debug)]
pub struct Clocks {
    me: NodeId,
    voters: BTreeSet<NodeId>,
    samples: BTreeMap<NodeId, ClockSample>,
}

impl Clocks {
    /// For the node `me`, before it knows any other.
    #[must_use]
    pub const fn new(me: NodeId) -> Self {
        Self { me, voters: BTreeSet::new(), samples: BTreeMap::new() }
    }

    /// Records that the clock of `node` showed `wall` at `at`.
    pub fn record_sample(&mut self, node: NodeId, wall: Millis, at: Instant) {
        self.samples.insert(node, ClockSample { wall, at });
    }

    /// Sets the voters whose clocks count; samples of other nodes are forgotten.
    pub fn set_voters(&mut self, voters: BTreeSet<NodeId>) {
        self.samples.retain(|node, _| voters.contains(node));
        self.voters = voters;
    }

    /// Estimates what each voter's clock shows now, for the voters that have a valid sample.
    fn estimates(&self, own: Millis, now: Instant) -> Vec<(NodeId, Millis)> {
        let estimate = |voter: &NodeId| {
            if *voter == self.me {
                return Some((*voter, own));
            }
            let sample = self.samples.get(voter)?;
            let since = now.saturating_duration_since(sample.at);
            let passed = u64::try_from(since.as_millis()).unwrap_or(u64::MAX);
            (since < SAMPLE_LIFETIME).then(|| (*voter, Millis(sample.wall.0.saturating_add(passed))))
        };
        self.voters.iter().filter_map(estimate).collect()
    }

    /// The median of the voters' clocks, if at least three are known. Of two middle values it takes the
    /// lower, because the cluster's time never goes back, and so a timestamp in the future would persist.
    fn median(&self, own: Millis, now: Instant) -> Option<Millis> {
        let mut times: Vec<Millis> = self.estimates(own, now).into_iter().map(|(_, time)| time).collect();
        if times.len() < SAMPLES_MIN {
            return None;
        }
        times.sort_unstable();
        times.get((times.len() - 1) / 2).copied()
    }

    /// How far this node's clock is ahead of the median, or behind it when negative; none while unknown.
    #[must_use]
    pub fn ahead_ms(&self, own: Millis, now: Instant) -> Option<i64> {
        self.median(own, now).map(|median| signed(own).saturating_sub(signed(median)))
    }

    /// The timestamp for an entry: this node's own time, or the median if its clock is off. The state machine
    /// ensures that the cluster's time never goes back.
    #[must_use]
    pub fn stamp(&self, own: Millis, now: Instant) -> Millis {
        match self.median(own, now) {
            Some(median) if own.0.abs_diff(median.0) > OFF_MS => median,
            _ => own,
        }
    }

    /// The other voters whose clocks are not off.
    #[must_use]
    pub fn accurate_voters(&self, own: Millis, now: Instant) -> Vec<NodeId> {
        let Some(median) = self.median(own, now) else { return Vec::new() };
        let is_accurate =
            |(node, time): &(NodeId, Millis)| *node != self.me && time.0.abs_diff(median.0) <= OFF_MS;
        self.estimates(own, now).iter().filter(|clock| is_accurate(clock)).map(|(node, _)| *node).collect()
    }
}

fn signed(at: Millis) -> i64 {
    i64::try_from(at.0).unwrap_or(i64::MAX)
}

#[must_use]
pub fn is_off(ahead_ms: i64) -> bool {
    ahead_ms.unsigned_abs() > OFF_MS
}

/// Formats an offset for a message, such as "3600 s ahead of" or "3600 s behind".
pub(crate) fn describe_offset(ahead_ms: i64) -> String {
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{} s {side}", ahead_ms.unsigned_abs() / 1000)
}

/// A shared handle to [`Clocks`]. It reads this node's real clocks, and passes them in. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    clocks: Arc<Mutex<Clocks>>,
}

impl Clock {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { clocks: Arc::new(Mutex::new(Clocks::new(me))) }
    }

    fn lock(&self) -> MutexGuard<'_, Clocks> {
        self.clocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The current time by this node's clock, or by the voters' median if that clock is off.
    pub(crate) fn now(&self) -> Millis {
        self.lock().stamp(wall_clock(), Instant::now())
    }

    /// How far this node's clock is ahead of the voters' median; none while unknown.
    pub(crate) fn ahead_ms(&self) -> Option<i64> {
        self.lock().ahead_ms(wall_clock(), Instant::now())
    }
}

/// The loop that polls the clocks and hands over leadership.
pub(crate) struct ClockWatch {
    pub(crate) node: NodeId,
    pub(crate) raft: Handle,
    /// The gRPC connections to the other nodes.
    pub(crate) channels: Channels,
    pub(crate) clock: Clock,
}

impl ClockWatch {
    /// Runs until cancelled.
    pub(crate) async fn run(self, stop: CancellationToken) -> Result<(), Infallible> {
        let mut leadership = self.raft.leadership();
        let mut was_off = false;
        // Notes are reports about this node that go into the cluster's event log.
        let mut notes = NodeNotes::new(self.node, self.raft.clone());
        loop {
            leadership.mark_unchanged();
            let round = async {
                let has_enough = self.poll_voters().await;
                was_off = self.check_own_clock(was_off, &mut notes).await;
                notes.flush().await;
                if has_enough { POLL_INTERVAL } else { RETRY_INTERVAL }
            };
            let pause = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                pause = round => pause,
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                // An error means that raft has ended, which ends the process.
                Ok(()) = leadership.changed() => {}
                () = tokio::time::sleep(pause) => {}
            }
        }
    }

    /// Polls the other voters' clocks. Returns false if the cluster has enough voters for a median, but too
    /// few have answered.
    async fn poll_voters(&self) -> bool {
        let voters: BTreeSet<NodeId> = self.raft.membership().voters().collect();
        let others: Vec<NodeId> = voters.iter().copied().filter(|voter| *voter != self.node).collect();
        let has_enough_voters = voters.len() >= SAMPLES_MIN;
        self.clock.lock().set_voters(voters);
        if !has_enough_voters {
            return true;
        }
        let answers = join_all(others.into_iter().map(|voter| self.clock_of(voter))).await;
        let mut clocks = self.clock.lock();
        for (voter, wall, at) in answers.into_iter().flatten() {
            clocks.record_sample(voter, wall, at);
        }
        clocks.estimates(wall_clock(), Instant::now()).len() >= SAMPLES_MIN
    }

    async fn clock_of(&self, voter: NodeId) -> Option<(NodeId, Millis, Instant)> {
        let mut client = PeerServiceClient::new(self.channels.channel(voter).ok()?);
        let asked = Instant::now();
        let answer = tokio::time::timeout(POLL_TIMEOUT, client.clock(ClockRequest {})).await.ok()?.ok()?;
        let wall = u64::try_from(answer.into_inner().unix_ms).ok()?;
        // Assume that the peer read its clock halfway between request and response.
        Some((voter, Millis(wall), asked + asked.elapsed() / 2))
    }

    /// Logs when this node's clock goes off or is corrected, and transfers leadership while it is off.
    /// Returns whether it is off.
    async fn check_own_clock(&self, was_off: bool, notes: &mut NodeNotes) -> bool {
        let off = self.clock.ahead_ms().filter(|ahead| is_off(*ahead));
        match off {
            Some(ahead) if !was_off => {
                let by = describe_offset(ahead);
                tracing::error!(clock = %by, "this machine's clock differs from the other voters' clocks: set it");
                notes.add(NodeNote::ClockOff, format!("its clock is {by} the others'"));
            }
            None if was_off => tracing::info!("this machine's clock is right again"),
            _ => {}
        }
        if off.is_some() && self.raft.leadership().borrow().is_leader {
            self.hand_over().await;
        }
        off.is_some()
    }

    async fn hand_over(&self) {
        let candidates = self.clock.lock().accurate_voters(wall_clock(), Instant::now());
        for voter in candidates {
            match self.raft.transfer_leadership(Some(voter)).await {
                Ok(leader) => {
                    tracing::warn!(%leader, "another node leads, because this one's clock is off");
                    return;
                }
                Err(error) => tracing::info!(%voter, %error, "cannot hand leadership to this voter"),
            }
            if !self.raft.leadership().borrow().is_leader {
                return;
            }
        }
        tracing::warn!(
            "no other voter can lead: this node uses the median of the voters' clocks as the cluster's time"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TRUE_TIME: u64 = 1_800_000_000_000;
    const HOUR: u64 = 3_600_000;

    /// Node 1's view of voters 1 to `voters`, of which the others showed `others` at `at`.
    fn clocks(voters: u64, others: &[u64], at: Instant) -> Clocks {
        let mut clocks = Clocks::new(NodeId(1));
        clocks.set_voters((1..=voters).map(NodeId).collect());
        for (node, wall) in (2..).zip(others) {
            clocks.record_sample(NodeId(node), Millis(*wall), at);
        }
        clocks
    }

    #[test]
    fn p4_a_clock_an_hour_off_stamps_the_median_and_another_node_may_lead() {
        let now = Instant::now();
        for own in [TRUE_TIME + HOUR, TRUE_TIME - HOUR] {
            let clocks = clocks(3, &[TRUE_TIME - 300, TRUE_TIME + 200], now);
            let median = if own > TRUE_TIME { TRUE_TIME + 200 } else { TRUE_TIME - 300 };
            assert_eq!(clocks.stamp(Millis(own), now), Millis(median));
            assert!(is_off(clocks.ahead_ms(Millis(own), now).unwrap()));
            assert_eq!(clocks.accurate_voters(Millis(own), now), [NodeId(2), NodeId(3)]);
        }
    }

    #[test]
    fn p4_a_clock_within_five_seconds_is_believed() {
        let now = Instant::now();
        let clocks = clocks(3, &[TRUE_TIME, TRUE_TIME], now);
        assert_eq!(clocks.stamp(Millis(TRUE_TIME + OFF_MS), now), Millis(TRUE_TIME + OFF_MS));
        assert_eq!(clocks.stamp(Millis(TRUE_TIME + OFF_MS + 1), now), Millis(TRUE_TIME));
    }

    #[test]
    fn p4_no_clock_is_off_with_fewer_than_three_samples() {
        let now = Instant::now();
        let own = Millis(TRUE_TIME + HOUR);
        for clocks in [clocks(2, &[TRUE_TIME], now), clocks(3, &[TRUE_TIME], now), clocks(1, &[], now)] {
            assert_eq!((clocks.stamp(own, now), clocks.ahead_ms(own, now)), (own, None));
        }
        // Old samples expire.
        let late = now + SAMPLE_LIFETIME;
        assert_eq!(clocks(3, &[TRUE_TIME, TRUE_TIME], now).ahead_ms(own, late), None);
    }

    #[test]
    fn p4_a_voter_whose_clock_is_off_is_not_asked_to_lead() {
        let now = Instant::now();
        let clocks = clocks(5, &[TRUE_TIME, TRUE_TIME + 2 * HOUR, TRUE_TIME, TRUE_TIME], now);
        assert_eq!(clocks.accurate_voters(Millis(TRUE_TIME + HOUR), now), [2, 4, 5].map(NodeId));
    }

    #[test]
    fn p4_samples_advance_with_time_so_a_jump_of_the_own_clock_is_seen_at_once() {
        let sampled_at = Instant::now();
        let clocks = clocks(3, &[TRUE_TIME, TRUE_TIME], sampled_at);
        let later = sampled_at + Duration::from_secs(60);
        assert_eq!(clocks.ahead_ms(Millis(TRUE_TIME + 60_000), later), Some(0));
        assert_eq!(clocks.stamp(Millis(TRUE_TIME + 60_000 + HOUR), later), Millis(TRUE_TIME + 60_000));
    }

    #[test]
    fn p4_a_learner_measures_its_clock_but_does_not_affect_the_median() {
        let now = Instant::now();
        let mut clocks = clocks(4, &[TRUE_TIME, TRUE_TIME, TRUE_TIME], now);
        clocks.set_voters([2, 3, 4].map(NodeId).into());
        assert_eq!(clocks.ahead_ms(Millis(TRUE_TIME - HOUR), now), Some(-3_600_000));
        assert_eq!(describe_offset(-3_600_000), "3600 s behind");
    }
}
