//! Which epochs were ordered and have no directory yet, and so what may be noted as seen: after a power cut nothing that
//! may have run is started again, and nothing ordered is forgotten (P2, P14). No I/O.

use std::collections::BTreeSet;

use crate::epoch::{Epoch, RunnerKey};
use crate::supervisor::RunnerEvent;

/// Said of a start that has its directory while an older one has none.
const OLDER_IS_MISSING: &str = "an older start has no directory yet";

/// Ordered, but without directory: what is seen stays below.
#[derive(Debug, Clone, Default)]
pub struct MissingIntents {
    missing: BTreeSet<RunnerKey>,
}

impl MissingIntents {
    /// Its directory, or the record of its end in it, cannot be made now.
    pub fn mark_missing(&mut self, key: &RunnerKey) {
        self.missing.insert(key.clone());
    }

    /// Its directory is there, or is not wanted any more.
    pub fn settle(&mut self, key: &RunnerKey) {
        self.missing.remove(key);
    }

    /// What may be made durable when everything up to `seen` was ordered.
    #[must_use]
    pub fn durable(&self, seen: Epoch) -> Epoch {
        let below_missing = self.missing.iter().map(|key| key.epoch().before()).min();
        below_missing.map_or(seen, |below| below.min(seen))
    }

    /// What becomes of a start whose directory is made, when `durable` is on disk.
    pub fn made(&mut self, key: &RunnerKey, durable: Epoch) -> RunnerEvent {
        if key.epoch() <= durable {
            return RunnerEvent::Intended;
        }
        self.mark_missing(key);
        RunnerEvent::IntentFailed { cause: OLDER_IS_MISSING.into() }
    }
}
