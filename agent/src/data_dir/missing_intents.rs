//! Tracks the starts whose *intent* could not be recorded yet. This module does no I/O.
//!
//! A *start* is the cluster's request that this host run a runner. The host agent records its intent to carry out a start by
//! creating a directory for it on disk, before it runs the command.
//!
//! The agent also keeps a *watermark* on disk: a position in the Raft log. Every start that was requested up to that position
//! has been given a directory. So if a start at or below the watermark has no directory after the agent restarts, the directory
//! was lost or removed. The command might have run already, so the agent refuses the start.
//!
//! The watermark must therefore stay below every start that is tracked here. Otherwise a tracked start would be refused although
//! it never ran (rules P2, P14 in docs/internals/protocol.md).

use std::collections::BTreeSet;

use crate::epoch::{RunnerKey, StatePosition};
use crate::supervisor::RunnerEvent;

/// The reason why a start cannot proceed although it has its directory.
const OLDER_IS_MISSING: &str = "an older start has no directory yet";

/// The starts whose intent is not recorded. A [`RunnerKey`] identifies one start, and its `Epoch` is the position in the Raft
/// log at which the start was requested.
#[derive(Debug, Clone, Default)]
pub struct MissingIntents {
    missing: BTreeSet<RunnerKey>,
}

impl MissingIntents {
    /// Records that the start's directory cannot be created now. It is also called when the agent cannot write the file that
    /// says that a runner has ended without ever running.
    pub fn mark_missing(&mut self, key: &RunnerKey) {
        self.missing.insert(key.clone());
    }

    /// Records that the start's directory exists, or is no longer needed.
    pub fn clear_missing(&mut self, key: &RunnerKey) {
        self.missing.remove(key);
    }

    /// The highest watermark that is safe to write, given that the agent has received all starts up to `received_until`.
    #[must_use]
    pub fn safe_watermark(&self, received_until: StatePosition) -> StatePosition {
        let below_missing = self.missing.iter().map(|key| key.epoch().previous()).min();
        below_missing.map_or(received_until, |below| below.min(received_until))
    }

    /// Decides whether a start whose directory was just created can proceed. Its intent counts as recorded only once the
    /// watermark on disk has reached the start's epoch. An older start without a directory can hold the watermark back. In that
    /// case this start is marked as missing too, and `IntentFailed` is returned.
    pub fn on_directory_created(&mut self, key: &RunnerKey, watermark_on_disk: StatePosition) -> RunnerEvent {
        if key.epoch() <= watermark_on_disk {
            return RunnerEvent::IntentRecorded;
        }
        self.mark_missing(key);
        RunnerEvent::IntentFailed { cause: OLDER_IS_MISSING.into() }
    }
}
