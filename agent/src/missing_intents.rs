//! Tracks the epochs that were ordered and have no directory yet, and so how far the watermark may advance: after a power cut nothing
//! that may have run is started again, and no ordered start is forgotten (P2, P14). No I/O.

use std::collections::BTreeSet;

use crate::epoch::{Epoch, RunnerKey};
use crate::supervisor::RunnerEvent;

/// The reason given for a start that has its directory while an older one has none.
const OLDER_IS_MISSING: &str = "an older start has no directory yet";

/// Starts that were ordered but have no directory: the watermark stays below them.
#[derive(Debug, Clone, Default)]
pub struct MissingIntents {
    missing: BTreeSet<RunnerKey>,
}

impl MissingIntents {
    /// The start's directory, or the end record in it, cannot be created now.
    pub fn mark_missing(&mut self, key: &RunnerKey) {
        self.missing.insert(key.clone());
    }

    /// The start's directory exists, or is no longer needed.
    pub fn settle(&mut self, key: &RunnerKey) {
        self.missing.remove(key);
    }

    /// The watermark that may be made durable when everything up to `seen` was ordered.
    #[must_use]
    pub fn durable(&self, seen: Epoch) -> Epoch {
        let below_missing = self.missing.iter().map(|key| key.epoch().before()).min();
        below_missing.map_or(seen, |below| below.min(seen))
    }

    /// The event for a start whose directory was created, when `durable` is on disk.
    pub fn made(&mut self, key: &RunnerKey, durable: Epoch) -> RunnerEvent {
        if key.epoch() <= durable {
            return RunnerEvent::Intended;
        }
        self.mark_missing(key);
        RunnerEvent::IntentFailed { cause: OLDER_IS_MISSING.into() }
    }
}
