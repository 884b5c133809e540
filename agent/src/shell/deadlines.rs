//! Delivers deadlines to shims. A *shim* is the process that owns one runner's terminal and outlives the agent. It kills the runner at
//! the deadline, unless it has received a later one by then. A shim's *lease* is its deadline together with its policy for lost contact.
//!
//! Only the newest deadline of each runner is kept, and each runner has at most one request in flight, so an older request can never
//! arrive after a newer one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stratavore_settings::chain;
use tracing::warn;

use super::runner::Context;
use crate::epoch::RunnerKey;
use crate::runner::ClientError;
use crate::shim::wire;
use crate::supervisor::{Deadline, DisconnectPolicy, RunnerEvent, ShimLease};

/// A deadline to send to a shim.
#[derive(Debug, Clone, Copy)]
pub struct WantedDeadline {
    pub deadline: Deadline,
    /// Whether the shim must accept the deadline even if it is earlier than the current one.
    pub lower: bool,
}

/// The deadlines to send, by runner. A runner has an entry while a delivery task runs for it; the value is the next deadline to send.
#[derive(Debug, Default)]
pub struct Deadlines {
    wanted: Mutex<BTreeMap<RunnerKey, Option<WantedDeadline>>>,
}

impl Deadlines {
    /// Queues a deadline. Returns true if the caller must start a delivery task, because none is running for this runner.
    pub fn want(&self, key: &RunnerKey, deadline: Deadline, lower: bool) -> bool {
        match self.lock().entry(key.clone()) {
            Entry::Vacant(slot) => {
                slot.insert(Some(WantedDeadline { deadline, lower }));
                true
            }
            Entry::Occupied(mut slot) => {
                // If the replaced request had `lower` set, the new one inherits it.
                let lower = lower || slot.get().is_some_and(|before| before.lower);
                slot.insert(Some(WantedDeadline { deadline, lower }));
                false
            }
        }
    }

    /// Takes the next deadline to send. `None` means that the delivery task must end.
    pub fn next(&self, key: &RunnerKey) -> Option<WantedDeadline> {
        let mut wanted = self.lock();
        let next = wanted.get_mut(key).and_then(Option::take);
        if next.is_none() {
            wanted.remove(key);
        }
        next
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<RunnerKey, Option<WantedDeadline>>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The delivery task: sends queued deadlines until there is none left, and reports each answer to the supervisor, the part of
/// the agent that decides what to do with runners.
pub(super) async fn deliver(context: Arc<Context>, key: RunnerKey) {
    while let Some(next) = context.deadlines.next(&key) {
        let Some(client) = context.registry.client(&key) else { continue };
        let answer = client.set_lease(next.deadline.to_wire(), next.lower).await;
        let reported_lease = match answer {
            Ok(lease) => Some(shim_lease(Some(lease))),
            // The task that watches this runner reports that the shim is gone.
            Err(ClientError::Gone) => None,
            Err(error) => {
                warn!(runner = %key, error = chain(&error), "the shim did not accept its new deadline and keeps the previous one");
                None
            }
        };
        context.send_event(&key, RunnerEvent::LeaseReported(reported_lease)).await;
    }
}

/// Converts a shim's answer. A shim that is too old to support deadlines has no lease, and counts as one that keeps its runner running.
pub(super) fn shim_lease(lease: Option<wire::Lease>) -> ShimLease {
    let lease = lease.unwrap_or(wire::Lease { deadline_ns: 0, keep: true, hold_ms: 0 });
    let terms = DisconnectPolicy { keep: lease.keep, hold_ms: lease.hold_ms };
    ShimLease { deadline: Deadline::from_wire(lease.deadline_ns), terms }
}
