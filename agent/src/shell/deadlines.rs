//! Delivers deadlines to shims: the newest desired value per runner, one request in flight per runner, so that an earlier one can never
//! arrive after a later one.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use stratavore_settings::chain;
use tracing::warn;

use super::runner::Context;
use crate::epoch::RunnerKey;
use crate::runner::ClientError;
use crate::shim::wire;
use crate::supervisor::{Deadline, RunnerEvent, ShimLease, Terms};

/// What the core wants a shim to hold.
#[derive(Debug, Clone, Copy)]
pub struct WantedDeadline {
    pub deadline: Deadline,
    pub lower: bool,
}

/// Desired deadlines by runner; a key without a value has a request in flight.
#[derive(Debug, Default)]
pub struct Deadlines {
    wanted: Mutex<BTreeMap<RunnerKey, Option<WantedDeadline>>>,
}

impl Deadlines {
    /// Records a desired deadline; true when it must be delivered now: no request to that shim is in flight.
    pub fn want(&self, key: &RunnerKey, deadline: Deadline, lower: bool) -> bool {
        match self.lock().entry(key.clone()) {
            Entry::Vacant(place) => {
                place.insert(Some(WantedDeadline { deadline, lower }));
                true
            }
            Entry::Occupied(mut place) => {
                // A lowering that has not been sent yet is merged into the newer request.
                let lower = lower || place.get().is_some_and(|before| before.lower);
                place.insert(Some(WantedDeadline { deadline, lower }));
                false
            }
        }
    }

    /// The next desired deadline; without one the key is free again.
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

/// Delivers until there is no newer desired deadline; reports the shim's lease.
pub(super) async fn deliver(context: Arc<Context>, key: RunnerKey) {
    while let Some(next) = context.deadlines.next(&key) {
        let Some(client) = context.registry.client(&key) else { continue };
        let answer = client.set_lease(next.deadline.to_wire(), next.lower).await;
        let leased = match answer {
            Ok(lease) => Some(held(Some(lease))),
            // The runner's end, or its adoption, reports the rest.
            Err(ClientError::Gone) => None,
            Err(error) => {
                warn!(runner = %key, error = chain(&error), "the shim did not take its deadline; it keeps the one before");
                None
            }
        };
        context.tell(&key, RunnerEvent::Leased(leased)).await;
    }
}

/// A shim that does not support deadlines keeps running without contact: `keep`.
pub(super) fn held(lease: Option<wire::Lease>) -> ShimLease {
    let lease = lease.unwrap_or(wire::Lease { deadline_ns: 0, keep: true, hold_ms: 0 });
    let terms = Terms { keep: lease.keep, hold_ms: lease.hold_ms };
    ShimLease { deadline: Deadline::from_wire(lease.deadline_ns), terms }
}
