//! Chooses the timestamps of Raft entries while this node is the leader (rule P4 in docs/internals/protocol.md). A wall clock is *off* if
//! it is far from the median of the Raft voters' clocks. Every node polls the voters' clocks, so that a new leader already
//! knows whether its clock is off.
//!
//! A leader whose clock is off transfers leadership, and uses the median until another node takes over. The timestamps advance
//! the *cluster's time*, which is part of the replicated state. No safety guarantee depends on the timestamps.
//!
//! That time never goes back, and the median can rest on a sample of a clock that has been corrected since. So timestamps never
//! jump ahead of the monotonic clock until samples that were taken after the jump confirm it.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::join_all;
use parking_lot::{Mutex, MutexGuard};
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
pub(crate) const SKEW_TOLERANCE_MS: u64 = 5_000;

/// The fewest clocks from which a median is computed.
const SAMPLES_MIN: usize = 3;

/// How long a sample of a voter's clock stays valid. Clocks drift only by milliseconds a minute.
const SAMPLE_LIFETIME: Duration = Duration::from_secs(600);

/// Pause between two polling rounds.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// The pause between two rounds while too few voters have answered, or a jump awaits confirmation.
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

impl ClockSample {
    /// What the clock shows at `now`, unless somebody has set it.
    fn advanced_to(self, now: Instant) -> Millis {
        self.wall.plus(u64::try_from(now.saturating_duration_since(self.at).as_millis()).unwrap_or(u64::MAX))
    }
}

/// The latest samples of the voters' clocks. This type does no I/O and reads no clock. Callers pass this node's wall-clock time
/// as `own_wall`, and its monotonic time as `now`.
#[derive(Debug)]
pub struct VoterClocks {
    own_id: NodeId,
    voters: BTreeSet<NodeId>,
    samples: BTreeMap<NodeId, ClockSample>,
    /// The newest timestamp that was not in doubt.
    trusted: Option<ClockSample>,
    /// When a jump ahead of `trusted` was first seen, while it is not confirmed.
    jump_seen_at: Option<Instant>,
}

impl VoterClocks {
    /// Starts without any voters or samples. `own_id` is this node's id.
    #[must_use]
    pub const fn new(own_id: NodeId) -> Self {
        Self { own_id, voters: BTreeSet::new(), samples: BTreeMap::new(), trusted: None, jump_seen_at: None }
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
    fn estimate_clocks(&self, own_wall: Millis, now: Instant) -> Vec<(NodeId, Millis)> {
        let estimate = |voter: &NodeId| {
            if *voter == self.own_id {
                return Some((*voter, own_wall));
            }
            let sample = self.samples.get(voter)?;
            (now.saturating_duration_since(sample.at) < SAMPLE_LIFETIME)
                .then(|| (*voter, sample.advanced_to(now)))
        };
        self.voters.iter().filter_map(estimate).collect()
    }

    /// The median of the voters' clocks, if at least three are known. If there are two middle values, the lower one is used.
    /// The cluster's time never goes back, so a timestamp in the future would do lasting harm, unlike one in the past.
    fn median(&self, own_wall: Millis, now: Instant) -> Option<Millis> {
        let mut times: Vec<Millis> =
            self.estimate_clocks(own_wall, now).into_iter().map(|(_, time)| time).collect();
        if times.len() < SAMPLES_MIN {
            return None;
        }
        times.sort_unstable();
        times.get((times.len() - 1) / 2).copied()
    }

    /// How far this node's clock is ahead of the median; negative if it is behind. `None` while the median is unknown.
    #[must_use]
    pub fn ahead_ms(&self, own_wall: Millis, now: Instant) -> Option<i64> {
        self.median(own_wall, now).map(|median| to_signed_ms(own_wall).saturating_sub(to_signed_ms(median)))
    }

    /// This node's time, or the median if this node's clock is off.
    fn best_wall_time(&self, own_wall: Millis, now: Instant) -> Millis {
        match self.median(own_wall, now) {
            Some(median) if own_wall.0.abs_diff(median.0) > SKEW_TOLERANCE_MS => median,
            _ => own_wall,
        }
    }

    /// If the wall time has jumped ahead and a majority of the voters has not confirmed that, returns the time without the jump.
    /// Fewer than three voters have nobody to ask, and must follow their clock, for example after a suspension.
    fn time_without_jump(&self, own_wall: Millis, now: Instant) -> Option<Millis> {
        let steady = self.trusted.filter(|_| self.voters.len() >= SAMPLES_MIN)?.advanced_to(now);
        let wall = self.best_wall_time(own_wall, now);
        if wall <= steady.plus(SKEW_TOLERANCE_MS) {
            return None;
        }
        let is_fresh = |voter: &NodeId| {
            *voter == self.own_id
                || self
                    .samples
                    .get(voter)
                    .zip(self.jump_seen_at)
                    .is_some_and(|(sample, seen)| sample.at >= seen)
        };
        let confirms =
            |(voter, time): &(NodeId, Millis)| is_fresh(voter) && time.plus(SKEW_TOLERANCE_MS) >= wall;
        let confirmations = self.estimate_clocks(own_wall, now).into_iter().filter(confirms).count();
        (confirmations <= self.voters.len() / 2).then_some(steady)
    }

    /// The timestamp for a Raft entry. It can be earlier than the previous one; it is the Raft state machine that keeps the
    /// cluster's time from going back.
    #[must_use]
    pub fn choose_timestamp(&self, own_wall: Millis, now: Instant) -> Millis {
        self.time_without_jump(own_wall, now).unwrap_or_else(|| self.best_wall_time(own_wall, now))
    }

    /// Remembers the present timestamp as the one against which jumps are measured. Returns false instead while a jump awaits
    /// confirmation by new samples.
    pub fn trust_present_time(&mut self, own_wall: Millis, now: Instant) -> bool {
        if self.time_without_jump(own_wall, now).is_some() {
            self.jump_seen_at.get_or_insert(now);
            return false;
        }
        self.trusted = Some(ClockSample { wall: self.best_wall_time(own_wall, now), at: now });
        self.jump_seen_at = None;
        true
    }

    /// The other voters whose clocks are not off.
    #[must_use]
    pub fn accurate_voters(&self, own_wall: Millis, now: Instant) -> Vec<NodeId> {
        let Some(median) = self.median(own_wall, now) else { return Vec::new() };
        let is_accurate = |(node, time): &(NodeId, Millis)| {
            *node != self.own_id && time.0.abs_diff(median.0) <= SKEW_TOLERANCE_MS
        };
        self.estimate_clocks(own_wall, now)
            .iter()
            .filter(|clock| is_accurate(clock))
            .map(|(node, _)| *node)
            .collect()
    }
}

fn to_signed_ms(at: Millis) -> i64 {
    i64::try_from(at.0).unwrap_or(i64::MAX)
}

#[must_use]
pub fn exceeds_skew_tolerance(ahead_ms: i64) -> bool {
    ahead_ms.unsigned_abs() > SKEW_TOLERANCE_MS
}

/// Formats an offset for a message, such as "3600 s ahead of" or "3600 s behind".
pub(crate) fn describe_offset(ahead_ms: i64) -> String {
    let side = if ahead_ms < 0 { "behind" } else { "ahead of" };
    format!("{} s {side}", ahead_ms.unsigned_abs() / 1000)
}

/// A shared handle to [`VoterClocks`] that supplies the readings of this node's real clocks. Cheap to clone.
#[derive(Debug, Clone)]
pub(crate) struct Clock {
    clocks: Arc<Mutex<VoterClocks>>,
}

impl Clock {
    pub(crate) fn new(own_id: NodeId) -> Self {
        Self { clocks: Arc::new(Mutex::new(VoterClocks::new(own_id))) }
    }

    fn lock(&self) -> MutexGuard<'_, VoterClocks> {
        self.clocks.lock()
    }

    /// The timestamp for a Raft entry that is proposed now.
    pub(crate) fn now(&self) -> Millis {
        self.lock().choose_timestamp(wall_clock(), Instant::now())
    }

    /// How far this node's clock is ahead of the voters' median. `None` while the median is unknown.
    pub(crate) fn ahead_ms(&self) -> Option<i64> {
        self.lock().ahead_ms(wall_clock(), Instant::now())
    }
}

/// The loop that polls the voters' clocks, and transfers leadership if this node leads while its clock is off.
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
        let (mut was_off, mut was_trusted) = (false, true);
        // Notes are reports about this node that go into the cluster's event log.
        let mut notes = NodeNotes::new(self.node, self.raft.clone());
        loop {
            leadership.mark_unchanged();
            let round = async {
                // Before the poll, so that this poll can already confirm a jump.
                self.clock.lock().trust_present_time(wall_clock(), Instant::now());
                let has_enough_samples = self.poll_voters().await;
                let is_trusted = self.clock.lock().trust_present_time(wall_clock(), Instant::now());
                if was_trusted && !is_trusted {
                    tracing::warn!(
                        "the time has jumped ahead; timestamps follow once most voters' clocks confirm it"
                    );
                }
                was_trusted = is_trusted;
                was_off = self.check_own_clock(was_off, &mut notes).await;
                notes.flush().await;
                if has_enough_samples && is_trusted { POLL_INTERVAL } else { RETRY_INTERVAL }
            };
            let pause = tokio::select! {
                () = stop.cancelled() => return Ok(()),
                pause = round => pause,
            };
            tokio::select! {
                () = stop.cancelled() => return Ok(()),
                // An error means that Raft has stopped. It is ignored, because the whole process then exits.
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
        let answers = join_all(others.into_iter().map(|voter| self.poll_clock(voter))).await;
        let mut clocks = self.clock.lock();
        for (voter, wall, at) in answers.into_iter().flatten() {
            clocks.record_sample(voter, wall, at);
        }
        clocks.estimate_clocks(wall_clock(), Instant::now()).len() >= SAMPLES_MIN
    }

    async fn poll_clock(&self, voter: NodeId) -> Option<(NodeId, Millis, Instant)> {
        let mut client = PeerServiceClient::new(self.channels.channel(voter).ok()?);
        let asked_at = Instant::now();
        let answer = tokio::time::timeout(POLL_TIMEOUT, client.clock(ClockRequest {})).await.ok()?.ok()?;
        let wall = u64::try_from(answer.into_inner().unix_ms).ok()?;
        // Assume that the peer read its clock halfway between request and response.
        Some((voter, Millis(wall), asked_at + asked_at.elapsed() / 2))
    }

    /// Returns whether this node's clock is off, and logs a message if the result differs from `was_off`. If the clock is off
    /// and this node is the leader, also transfers leadership.
    async fn check_own_clock(&self, was_off: bool, notes: &mut NodeNotes) -> bool {
        let offset_if_off = self.clock.ahead_ms().filter(|ahead| exceeds_skew_tolerance(*ahead));
        match offset_if_off {
            Some(ahead) if !was_off => {
                let offset_text = describe_offset(ahead);
                tracing::error!(
                    clock = %offset_text,
                    "this machine's clock differs from the other voters' clocks; correct it"
                );
                notes.add(NodeNote::ClockOff, format!("its clock is {offset_text} the others'"));
            }
            None if was_off => tracing::info!("this machine's clock is right again"),
            _ => {}
        }
        if offset_if_off.is_some() && self.raft.leadership().borrow().is_leader {
            self.transfer_leadership().await;
        }
        offset_if_off.is_some()
    }

    async fn transfer_leadership(&self) {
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

    /// Node 1's view of a cluster with `voter_count` voters. `other_times` are the wall-clock times of nodes 2, 3 and so on,
    /// sampled at `at`.
    fn clocks(voter_count: u64, other_times: &[u64], at: Instant) -> VoterClocks {
        let mut clocks = VoterClocks::new(NodeId(1));
        clocks.set_voters((1..=voter_count).map(NodeId).collect());
        for (node, wall) in (2..).zip(other_times) {
            clocks.record_sample(NodeId(node), Millis(*wall), at);
        }
        clocks
    }

    #[test]
    fn p4_a_node_whose_clock_is_an_hour_off_uses_the_median_and_finds_accurate_voters() {
        let now = Instant::now();
        for own_wall in [TRUE_TIME + HOUR, TRUE_TIME - HOUR] {
            let clocks = clocks(3, &[TRUE_TIME - 300, TRUE_TIME + 200], now);
            let median = if own_wall > TRUE_TIME { TRUE_TIME + 200 } else { TRUE_TIME - 300 };
            assert_eq!(clocks.choose_timestamp(Millis(own_wall), now), Millis(median));
            assert!(exceeds_skew_tolerance(clocks.ahead_ms(Millis(own_wall), now).unwrap()));
            assert_eq!(clocks.accurate_voters(Millis(own_wall), now), [NodeId(2), NodeId(3)]);
        }
    }

    #[test]
    fn p4_a_clock_within_five_seconds_of_the_median_is_used() {
        let now = Instant::now();
        let clocks = clocks(3, &[TRUE_TIME, TRUE_TIME], now);
        assert_eq!(
            clocks.choose_timestamp(Millis(TRUE_TIME + SKEW_TOLERANCE_MS), now),
            Millis(TRUE_TIME + SKEW_TOLERANCE_MS)
        );
        assert_eq!(
            clocks.choose_timestamp(Millis(TRUE_TIME + SKEW_TOLERANCE_MS + 1), now),
            Millis(TRUE_TIME)
        );
    }

    #[test]
    fn p4_no_clock_is_off_with_fewer_than_three_samples() {
        let now = Instant::now();
        let own_wall = Millis(TRUE_TIME + HOUR);
        for clocks in [clocks(2, &[TRUE_TIME], now), clocks(3, &[TRUE_TIME], now), clocks(1, &[], now)] {
            assert_eq!(
                (clocks.choose_timestamp(own_wall, now), clocks.ahead_ms(own_wall, now)),
                (own_wall, None)
            );
        }
        // Old samples expire.
        let late = now + SAMPLE_LIFETIME;
        assert_eq!(clocks(3, &[TRUE_TIME, TRUE_TIME], now).ahead_ms(own_wall, late), None);
    }

    #[test]
    fn p4_a_voter_whose_clock_is_off_is_not_asked_to_lead() {
        let now = Instant::now();
        let clocks = clocks(5, &[TRUE_TIME, TRUE_TIME + 2 * HOUR, TRUE_TIME, TRUE_TIME], now);
        assert_eq!(clocks.accurate_voters(Millis(TRUE_TIME + HOUR), now), [2, 4, 5].map(NodeId));
    }

    #[test]
    fn p4_samples_advance_with_time_so_a_jump_of_the_local_clock_is_seen_at_once() {
        let sampled_at = Instant::now();
        let clocks = clocks(3, &[TRUE_TIME, TRUE_TIME], sampled_at);
        let later = sampled_at + Duration::from_secs(60);
        assert_eq!(clocks.ahead_ms(Millis(TRUE_TIME + 60_000), later), Some(0));
        assert_eq!(
            clocks.choose_timestamp(Millis(TRUE_TIME + 60_000 + HOUR), later),
            Millis(TRUE_TIME + 60_000)
        );
    }

    #[test]
    fn p4_a_learner_measures_its_clock_but_does_not_affect_the_median() {
        let now = Instant::now();
        let mut clocks = clocks(4, &[TRUE_TIME, TRUE_TIME, TRUE_TIME], now);
        clocks.set_voters([2, 3, 4].map(NodeId).into());
        assert_eq!(clocks.ahead_ms(Millis(TRUE_TIME - HOUR), now), Some(-3_600_000));
        assert_eq!(describe_offset(-3_600_000), "3600 s behind");
    }

    /// The view of node 1 while its clock is right, and the instant a second later at which that clock shows `STEPPED`.
    fn before_a_step(other_times: &[u64]) -> (VoterClocks, Instant) {
        let start = Instant::now();
        let mut clocks = clocks(3, other_times, start);
        assert!(clocks.trust_present_time(Millis(TRUE_TIME), start));
        (clocks, start + Duration::from_secs(1))
    }

    const UNSTEPPED: Millis = Millis(TRUE_TIME + 1000);
    const STEPPED: Millis = Millis(TRUE_TIME + 1000 + HOUR);

    #[test]
    fn p4_a_step_is_not_confirmed_by_an_old_sample_or_by_none() {
        // In the first case, node 2 was an hour ahead when it was last asked.
        for other_times in [&[TRUE_TIME + HOUR, TRUE_TIME][..], &[TRUE_TIME], &[]] {
            let (mut clocks, now) = before_a_step(other_times);
            assert_eq!(clocks.choose_timestamp(STEPPED, now), UNSTEPPED);
            assert!(!clocks.trust_present_time(STEPPED, now));
            clocks.record_sample(NodeId(3), UNSTEPPED, now);
            assert_eq!(clocks.choose_timestamp(STEPPED, now), UNSTEPPED);
        }
    }

    #[test]
    fn p4_a_step_of_most_clocks_is_followed_after_a_new_sample() {
        let (mut clocks, now) = before_a_step(&[TRUE_TIME + HOUR]);
        assert!(!clocks.trust_present_time(STEPPED, now));
        clocks.record_sample(NodeId(2), STEPPED, now);
        assert_eq!(clocks.choose_timestamp(STEPPED, now), STEPPED);
        assert!(clocks.trust_present_time(STEPPED, now));
    }

    #[test]
    fn p4_the_only_voter_follows_its_clock() {
        let (mut clocks, now) = before_a_step(&[]);
        clocks.set_voters([NodeId(1)].into());
        assert_eq!(clocks.choose_timestamp(STEPPED, now), STEPPED);
    }
}
