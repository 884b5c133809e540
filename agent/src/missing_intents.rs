//! Tracks the requested starts of runners whose *intent* could not be recorded yet. The intent is the runner's directory on disk, which
//! the agent creates before it starts the runner. This module does no I/O.
//!
//! The agent keeps a *watermark* on disk: the highest Raft index for which every requested start has its directory. After a restart it
//! refuses any start up to that index that it does not know, so that nothing runs twice. The watermark must therefore stay below every
//! start that is tracked here, or that start would be forgotten (rules P2, P14 in docs/protocol.md).

use std::collections::BTreeSet;

use crate::epoch::{Epoch, RunnerKey};
use crate::supervisor::RunnerEvent;

/// The reason given for a start that has its directory while an older one has none.
const OLDER_IS_MISSING: &str = "an older start has no directory yet";

/// The requested starts that have no directory. A key names one start, and its `epoch` is the Raft index of the start's request.
#[derive(Debug, Clone, Default)]
pub struct MissingIntents {
    missing: BTreeSet<RunnerKey>,
}

impl MissingIntents {
    /// Records that the start's directory, or the exit record in it, cannot be created now.
    pub fn mark_missing(&mut self, key: &RunnerKey) {
        self.missing.insert(key.clone());
    }

    /// Records that the start's directory exists, or is no longer needed.
    pub fn resolve(&mut self, key: &RunnerKey) {
        self.missing.remove(key);
    }

    /// The highest watermark that may be written when the agent has received all requests up to index `seen`.
    #[must_use]
    pub fn safe_watermark(&self, seen: Epoch) -> Epoch {
        let below_missing = self.missing.iter().map(|key| key.epoch().before()).min();
        below_missing.map_or(seen, |below| below.min(seen))
    }

    /// Decides whether a start whose directory was just created may proceed. It may only if the watermark on disk has reached the
    /// start's index. Otherwise the start counts as missing again.
    pub fn on_directory_created(&mut self, key: &RunnerKey, watermark_on_disk: Epoch) -> RunnerEvent {
        if key.epoch() <= watermark_on_disk {
            return RunnerEvent::IntentRecorded;
        }
        self.mark_missing(key);
        RunnerEvent::IntentFailed { cause: OLDER_IS_MISSING.into() }
    }
}
