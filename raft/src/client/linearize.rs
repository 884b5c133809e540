//! Linearizable reads on any node, and tracking of how recently this node's state was confirmed.
//!
//! This node's copy of the replicated state is *confirmed* when the leader has checked with a quorum which log entries are
//! committed, and this node has applied them all. The state is *fresh* for two seconds from the start of that check. A node that
//! is cut off from the cluster loses freshness, and so stops acting on an outdated state (rule P17 in docs/internals/protocol.md).

use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;

use crate::client::core::leads_alone;
use crate::client::forward::ForwardResult;
use crate::client::handle::{Handle, Shared};
use crate::client::propose::LEADER_TIMEOUT;
use crate::error::ReadError;

/// How long a read waits for a quorum and for this node to apply the committed entries.
const READ_TIMEOUT: Duration = Duration::from_secs(6);

/// The longest pause before a failed confirmation is retried.
const READ_RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long a confirmation counts as fresh. Without a fresh one, a node hands out no stored secrets, connects no user to a
/// command's terminal, and sends no instructions to hosts.
pub const FRESHNESS_PERIOD: Duration = Duration::from_secs(2);

/// How often the state is confirmed in the background. This allows four attempts within [`FRESHNESS_PERIOD`]. Each attempt costs
/// one message.
const CONFIRM_PERIOD: Duration = Duration::from_millis(500);

/// How long a node can go without a confirmation before it counts as cut off, as a multiple of `election_timeout_max`. A node that
/// is cut off advises its connected hosts to switch to other nodes.
const CUT_OFF_AFTER_TIMEOUTS: u32 = 3;

/// When this node's state was last confirmed.
#[derive(Debug)]
pub(crate) struct LastConfirmation {
    node_started_at: Instant,
    /// Microseconds from `node_started_at` to the last confirmation, plus one; 0 if there was none.
    micros_plus_one: AtomicU64,
    election_timeout_max: Duration,
}

impl LastConfirmation {
    pub(crate) fn new(election_timeout_max: Duration) -> Self {
        Self { node_started_at: Instant::now(), micros_plus_one: AtomicU64::new(0), election_timeout_max }
    }

    /// Records a successful confirmation that began at `began`.
    fn record(&self, began: Instant) {
        let micros = began.saturating_duration_since(self.node_started_at).as_micros();
        self.micros_plus_one
            .fetch_max(u64::try_from(micros).unwrap_or(u64::MAX).saturating_add(1), Ordering::SeqCst);
    }

    fn get(&self) -> Option<Instant> {
        let micros = self.micros_plus_one.load(Ordering::SeqCst).checked_sub(1)?;
        Some(self.node_started_at + Duration::from_micros(micros))
    }
}

impl Handle {
    /// Asks the leader to check with a quorum which entries are committed, then waits until this node has applied them. A call of
    /// [`Self::read`] after this one is linearizable. Works on every node. Concurrent calls can share one check, but a call never
    /// relies on a check that began before it. Returns the log index that it waited for.
    ///
    /// # Errors
    /// Fails if no leader is found, or if no quorum answers within a few seconds.
    pub async fn linearize(&self) -> Result<u64, ReadError> {
        let began = Instant::now();
        let index = match tokio::time::timeout(READ_TIMEOUT, self.confirm_with_retries()).await {
            Ok(result) => result?,
            Err(_) => {
                let waited = READ_TIMEOUT.as_secs();
                return Err(ReadError::Unavailable(format!("no answer within {waited} s")));
            }
        };
        self.shared.last_confirmation.record(began);
        Ok(index)
    }

    /// Checks with a quorum that this node is the leader, and waits until everything committed earlier is applied here. The check
    /// begins after the call.
    ///
    /// Only the leader may renew a host's lease, so a node must call this function before it renews one (rule P5).
    /// [`Self::linearize`] is not enough for that, because it also succeeds when another node has become leader.
    ///
    /// # Errors
    /// Fails if this node is not the leader, or if no quorum answers in time.
    pub async fn confirm_leadership(&self) -> Result<u64, ReadError> {
        let began = Instant::now();
        // `read_rounds` lets concurrent callers share one check with the quorum.
        let index = self.shared.read_rounds.confirm_leadership_and_wait().await?;
        self.shared.last_confirmation.record(began);
        Ok(index)
    }

    /// Does the work of [`Self::linearize`], and retries while the leader changes.
    async fn confirm_with_retries(&self) -> Result<u64, ReadError> {
        let core = &self.shared.core;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        // The leader according to the previous attempt's error.
        let mut hint = None;
        // `term_bound` is for writes that are valid only in one Raft term, and therefore must not wait for an election. A read
        // can wait.
        let term_bound = false;
        loop {
            let Some(leader) = self.wait_for_leader(hint.take(), term_bound, deadline).await else {
                return Err(match self.fatal_reason() {
                    Some(reason) => ReadError::Stopped(reason),
                    None => ReadError::NotLeader { leader: None },
                });
            };
            let error = if leader == core.id() {
                match self.shared.read_rounds.confirm_leadership_and_wait().await {
                    Ok(index) => return Ok(index),
                    Err(error) => error,
                }
            } else {
                match self.read_index_from(leader).await {
                    Ok(index) => return self.wait_until_applied(index).await,
                    Err(error) => error,
                }
            };
            match error {
                stopped @ ReadError::Stopped(_) => return Err(stopped),
                error if Instant::now() >= deadline => return Err(error),
                ReadError::NotLeader { leader: named } => hint = named.filter(|named| *named != leader),
                ReadError::Unavailable(_) => {}
            }
            self.wait_for_leader_change(READ_RETRY_PAUSE).await;
        }
    }

    /// Asks the leader for the index that a read must wait for. A read changes nothing, so the caller can safely retry after any
    /// error.
    async fn read_index_from(&self, leader: stratavore_model::NodeId) -> Result<u64, ReadError> {
        let Some(member) = self.member(leader) else {
            return Err(ReadError::NotLeader { leader: None });
        };
        match self.shared.forwarder.read_index(leader, &member).await {
            ForwardResult::ReadConfirmed { index, is_member: is_still_member } => {
                // The leader also says whether this node still belongs to the cluster.
                if !is_still_member {
                    self.shared.removed.send_replace(true);
                }
                Ok(index)
            }
            ForwardResult::NotLeader { leader } => Err(ReadError::NotLeader { leader }),
            ForwardResult::NotSent(reason)
            | ForwardResult::Unknown(reason)
            | ForwardResult::Refused(reason)
            | ForwardResult::Unavailable(reason) => Err(ReadError::Unavailable(reason)),
            ForwardResult::Applied { .. } => {
                Err(ReadError::Unavailable("a read was answered as a proposal".into()))
            }
        }
    }

    /// Waits until this node has applied `index`.
    async fn wait_until_applied(&self, index: u64) -> Result<u64, ReadError> {
        let mut applied = self.subscribe_to_applied_index();
        match applied.wait_for(|applied| *applied >= index).await {
            Ok(_) => Ok(index),
            Err(_) => Err(ReadError::Stopped("the state machine is shutting down".into())),
        }
    }

    /// The time at which the last successful confirmation began; `None` before the first. A background task confirms twice a
    /// second. The leader of a single-node cluster is always confirmed.
    #[must_use]
    pub fn last_quorum_confirmation(&self) -> Option<Instant> {
        if self.shared.core.leads_alone() {
            return Some(Instant::now());
        }
        self.shared.last_confirmation.get()
    }

    /// Whether this node's state was confirmed within [`FRESHNESS_PERIOD`].
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.last_quorum_confirmation().is_some_and(|confirmed| confirmed.elapsed() < FRESHNESS_PERIOD)
    }

    /// Whether this node has gone without a confirmation for more than three times the maximum election timeout.
    #[must_use]
    pub fn is_cut_off(&self) -> bool {
        self.since_confirmed() > CUT_OFF_AFTER_TIMEOUTS * self.shared.last_confirmation.election_timeout_max
    }

    /// The time since the last confirmation. If there was none, this is the time since the node started.
    pub(crate) fn since_confirmed(&self) -> Duration {
        self.last_quorum_confirmation().unwrap_or(self.shared.last_confirmation.node_started_at).elapsed()
    }
}

/// Keeps this node's state fresh by confirming it regularly. Sleeps while this node leads a single-node cluster, so that an idle
/// node does not wake up needlessly.
pub(crate) async fn keep_fresh(shared: Weak<Shared>) {
    let Some(raft) = shared.upgrade().map(|shared| shared.core.raft.clone()) else { return };
    let mut metrics = raft.metrics();
    loop {
        let is_only_node = leads_alone(&metrics.borrow_watched());
        if is_only_node {
            if metrics.changed().await.is_err() {
                return;
            }
            continue;
        }
        tokio::time::sleep(CONFIRM_PERIOD).await;
        let Some(shared) = shared.upgrade() else { return };
        confirm_if_due(Handle::from_shared(shared)).await;
    }
}

async fn confirm_if_due(handle: Handle) {
    let due =
        handle.shared.last_confirmation.get().is_none_or(|confirmed| confirmed.elapsed() >= CONFIRM_PERIOD);
    if due && let Err(error) = handle.linearize().await {
        tracing::debug!(%error, "this node's state was not confirmed");
    }
}
