//! Tracks the starts (epochs) of runners that were lost to machine failures: their processes did not exit
//! by themselves and were not stopped by a user. Only the simulated machines know this; the checks compare it
//! with what the cluster concludes from their reports.

use std::collections::BTreeMap;

use stratavore_agent::epoch::RunnerKey;
use stratavore_model::{Epoch, RunnerId};

use super::clock::Ns;

/// When each such epoch was lost.
#[derive(Debug, Default)]
pub(super) struct Taken(BTreeMap<(RunnerId, Epoch), Ns>);

/// Converts an agent's `RunnerKey` to the cluster's runner id and epoch.
pub(super) fn named(key: &RunnerKey) -> Option<(RunnerId, Epoch)> {
    let epoch = Epoch { incarnation: key.epoch().incarnation, index: key.epoch().index };
    Some((key.runner_id().parse().ok()?, epoch))
}

impl Taken {
    /// Records the loss of an epoch, unless it is already recorded.
    pub(super) fn note(&mut self, key: &RunnerKey, now: Ns) {
        if let Some(start) = named(key) {
            self.0.entry(start).or_insert(now);
        }
    }

    pub(super) fn since(&self, runner: RunnerId, epoch: Option<Epoch>) -> Option<Ns> {
        self.0.get(&(runner, epoch?)).copied()
    }
}
