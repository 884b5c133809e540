//! Linearizable reads on any node, and tracking of how recently this node's state was confirmed.
//!
//! The state is *confirmed* when the leader has checked with a quorum what is committed, and this node has applied all of it. It is
//! *fresh* for two seconds afterwards. The node uses this to stop acting on an outdated state when it is cut off (rule P17 in
//! docs/protocol.md).

use std::sync::Weak;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use openraft::async_runtime::watch::WatchReceiver;

use crate::client::core::leads_alone;
use crate::client::forward::ForwardResult;
use crate::client::handle::{Handle, Shared};
use crate::client::propose::LEADER_TIMEOUT;
use crate::error::ReadError;

/// How long a read waits for a quorum and for the local apply.
const READ_TIMEOUT: Duration = Duration::from_secs(6);

/// Pause between two checks for a leader.
const READ_RETRY: Duration = Duration::from_millis(20);

/// How long a confirmation counts as fresh. Without a fresh one, a node serves no secrets, opens no terminals and sends no commands to
/// hosts.
pub const FRESHNESS_PERIOD: Duration = Duration::from_secs(2);

/// How often the state is confirmed in the background. This gives four attempts, of one message each, within [`FRESHNESS_PERIOD`].
const CONFIRM_PERIOD: Duration = Duration::from_millis(500);

/// After this many maximum election timeouts without a confirmation, the node counts as cut off and advises its agents to connect to
/// other nodes.
const CONTACT_TIMEOUTS: u32 = 3;

/// When this node's state was last confirmed.
#[derive(Debug)]
pub(crate) struct LastConfirmation {
    /// When this node started.
    opened: Instant,
    /// Microseconds from `opened` to the last confirmation, plus one; 0 if there was none.
    newest: AtomicU64,
    /// The maximum election timeout.
    election_max: Duration,
}

impl LastConfirmation {
    pub(crate) fn new(election_max: Duration) -> Self {
        Self { opened: Instant::now(), newest: AtomicU64::new(0), election_max }
    }

    /// Records a successful confirmation that began at `began`.
    fn advance(&self, began: Instant) {
        let micros = began.saturating_duration_since(self.opened).as_micros();
        self.newest.fetch_max(u64::try_from(micros).unwrap_or(u64::MAX).saturating_add(1), Ordering::SeqCst);
    }

    fn get(&self) -> Option<Instant> {
        let micros = self.newest.load(Ordering::SeqCst).checked_sub(1)?;
        Some(self.opened + Duration::from_micros(micros))
    }
}

impl Handle {
    /// Asks the leader to confirm with a quorum what is committed, then waits until this node has applied that. A following
    /// [`Self::read`] is linearizable. Works on every node. Concurrent calls share a confirmation round, but never one that began before
    /// the call. Returns the index that it waited for.
    ///
    /// # Errors
    /// When no leader is found, or no quorum answers within seconds.
    pub async fn linearize(&self) -> Result<u64, ReadError> {
        let began = Instant::now();
        let index = match tokio::time::timeout(READ_TIMEOUT, self.confirm()).await {
            Ok(result) => result?,
            Err(_) => {
                let waited = READ_TIMEOUT.as_secs();
                return Err(ReadError::Unavailable(format!("no answer within {waited} s")));
            }
        };
        self.shared.confirmed.advance(began);
        Ok(index)
    }

    /// Confirms with a quorum that this node is the leader, in a round that begins after the call, and waits until everything committed
    /// earlier is applied here. The leader must call this before it renews a host's lease (rule P5). [`Self::linearize`] is not enough
    /// for that, because it also succeeds when another node has become leader.
    ///
    /// # Errors
    /// When this node does not lead, or no quorum answers within its lease.
    pub async fn confirm_leadership(&self) -> Result<u64, ReadError> {
        let began = Instant::now();
        let index = self.shared.read_rounds.confirm().await?;
        self.shared.confirmed.advance(began);
        Ok(index)
    }

    /// Does the work of [`Self::linearize`], and retries while the leader changes.
    async fn confirm(&self) -> Result<u64, ReadError> {
        let core = &self.shared.core;
        let deadline = Instant::now() + LEADER_TIMEOUT;
        // The leader that the previous attempt's error named.
        let mut hint = None;
        // Unlike some proposals, a read is not tied to one Raft term, so it may wait for an election.
        let term_bound = false;
        loop {
            let Some(leader) = self.wait_for_leader(hint.take(), term_bound, deadline).await else {
                return Err(match self.fatal_reason() {
                    Some(reason) => ReadError::Stopped(reason),
                    None => ReadError::NotLeader { leader: None },
                });
            };
            let error = if leader == core.id() {
                match self.shared.read_rounds.confirm().await {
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
            self.wait_for_leader_change(READ_RETRY).await;
        }
    }

    /// Asks the leader for the index that a read must wait for. A read changes nothing, so the caller may retry after any error.
    async fn read_index_from(&self, leader: stratavore_model::NodeId) -> Result<u64, ReadError> {
        let Some(member) = self.member(leader) else {
            return Err(ReadError::NotLeader { leader: None });
        };
        match self.shared.forwarder.read(leader, &member).await {
            ForwardResult::Read { index, member: is_still_member } => {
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
        let mut applied = self.applied();
        match applied.wait_for(|applied| *applied >= index).await {
            Ok(_) => Ok(index),
            Err(_) => Err(ReadError::Stopped("the state is closing".into())),
        }
    }

    /// The time at which the last successful confirmation began; `None` before the first. A background task confirms twice a second. The
    /// leader of a single-node cluster is always confirmed.
    #[must_use]
    pub fn confirmed(&self) -> Option<Instant> {
        if self.shared.core.leads_alone() {
            return Some(Instant::now());
        }
        self.shared.confirmed.get()
    }

    /// Whether this node's state was confirmed within [`FRESHNESS_PERIOD`].
    #[must_use]
    pub fn is_fresh(&self) -> bool {
        self.confirmed().is_some_and(|confirmed| confirmed.elapsed() < FRESHNESS_PERIOD)
    }

    /// Whether three maximum election timeouts have passed since the last confirmation, or since the start if there was none.
    #[must_use]
    pub fn out_of_contact(&self) -> bool {
        self.since_confirmed() > CONTACT_TIMEOUTS * self.shared.confirmed.election_max
    }

    /// Time since a leader confirmed this node's state, or since the node started.
    pub(crate) fn since_confirmed(&self) -> Duration {
        self.confirmed().unwrap_or(self.shared.confirmed.opened).elapsed()
    }
}

/// Keeps [`Handle::confirmed`] fresh while there are other nodes. Sleeps while this node leads alone, so that an idle single-node
/// cluster does not wake up needlessly.
pub(crate) async fn keep_fresh(shared: Weak<Shared>) {
    let Some(raft) = shared.upgrade().map(|shared| shared.core.raft.clone()) else { return };
    let mut metrics = raft.metrics();
    loop {
        let alone = leads_alone(&metrics.borrow_watched());
        if alone {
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
    let due = handle.shared.confirmed.get().is_none_or(|confirmed| confirmed.elapsed() >= CONFIRM_PERIOD);
    if due && let Err(error) = handle.linearize().await {
        tracing::debug!(%error, "this node's state was not confirmed");
    }
}
