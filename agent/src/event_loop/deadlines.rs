//! Delivers deadlines from the host agent to shims. The shim kills the runner at the deadline. The agent keeps moving the
//! deadline later for as long as it has contact with the cluster.
//!
//! The runner's *policy* says what it does when contact is lost: keep running (`keep`, no deadline), or stop about `hold_ms`
//! after the last contact. The policy applies only once the cluster knows that the runner is running. Until then, the deadline is
//! about when the host's own lease from the cluster expires.
//!
//! A shim's *lease* consists of the deadline and the policy. The shim acts only on the deadline. It stores the policy so that a
//! restarted agent can read it back.
//!
//! Only the newest deadline of each runner is kept, and each runner has at most one request in flight, so an older request can
//! never arrive after a newer one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_settings::format_error_chain;
use tracing::warn;

use super::runner::Context;
use crate::epoch::RunnerKey;
use crate::runner::ClientError;
use crate::shim::wire;
use crate::supervisor::{Deadline, DeadlineAndPolicy, DisconnectPolicy, RunnerEvent};

/// A deadline to send to a shim.
#[derive(Debug, Clone, Copy)]
pub struct QueuedDeadline {
    pub deadline: Deadline,
    /// Whether the shim must accept the deadline even if it is earlier than the current one.
    pub allow_earlier: bool,
    /// See [`crate::supervisor::Core::may_thaw`].
    pub may_thaw: bool,
}

impl QueuedDeadline {
    /// The request to the shim.
    #[must_use]
    pub const fn to_wire(self) -> wire::SetLease {
        wire::SetLease {
            deadline_ns: self.deadline.to_wire(),
            lower: self.allow_earlier,
            may_thaw: self.may_thaw,
        }
    }
}

/// The deadlines to send, by runner. A runner has an entry while a delivery task (`deliver`) runs for it. The value is the next
/// deadline to send, or `None` if the task has already taken it.
#[derive(Debug, Default)]
pub struct Deadlines {
    queued: Mutex<BTreeMap<RunnerKey, Option<QueuedDeadline>>>,
}

impl Deadlines {
    /// Queues a deadline. Returns true if the caller must start a delivery task, because none is running for this runner.
    pub fn enqueue(&self, key: &RunnerKey, next: QueuedDeadline) -> bool {
        match self.queued.lock().entry(key.clone()) {
            Entry::Vacant(slot) => {
                slot.insert(Some(next));
                true
            }
            Entry::Occupied(mut slot) => {
                // The new deadline replaces any deadline that is still queued, and inherits its `allow_earlier` flag.
                let allow_earlier =
                    next.allow_earlier || slot.get().is_some_and(|replaced| replaced.allow_earlier);
                slot.insert(Some(QueuedDeadline { allow_earlier, ..next }));
                false
            }
        }
    }

    /// Takes the next deadline to send. `None` means that the delivery task must end.
    pub fn take_next(&self, key: &RunnerKey) -> Option<QueuedDeadline> {
        let mut queued = self.queued.lock();
        let next = queued.get_mut(key).and_then(Option::take);
        if next.is_none() {
            queued.remove(key);
        }
        next
    }
}

/// The delivery task: sends queued deadlines until there is none left, and reports each answer to the supervisor, the part of
/// the agent that decides what to do with runners.
pub(super) async fn deliver(context: Arc<Context>, key: RunnerKey) {
    while let Some(next) = context.deadlines.take_next(&key) {
        // The registry holds the connections to the running shims.
        let Some(client) = context.registry.client(&key) else { continue };
        let answer = client.set_lease(next.to_wire()).await;
        let reported_lease = match answer {
            Ok(lease) => Some(lease_from_wire(Some(lease))),
            // No warning is needed: another task watches this runner and reports that the shim is gone.
            Err(ClientError::Gone) => None,
            Err(error) => {
                warn!(runner = %key, error = format_error_chain(&error), "the shim did not accept its new deadline and keeps the previous one");
                None
            }
        };
        context.send_event(&key, RunnerEvent::DeadlineReported(reported_lease)).await;
    }
}

/// Converts the lease that a shim reported. A shim from a release without deadlines reports no lease; such a shim is treated as
/// having the policy `keep`.
pub(super) fn lease_from_wire(lease: Option<wire::Lease>) -> DeadlineAndPolicy {
    let lease = lease.unwrap_or_else(|| wire::Lease { keep: true, ..Default::default() });
    let policy = DisconnectPolicy { keep: lease.keep, hold_ms: lease.hold_ms };
    DeadlineAndPolicy { deadline: Deadline::from_wire(lease.deadline_ns), policy }
}
