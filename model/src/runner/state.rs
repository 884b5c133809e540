//! The states of a runner, and the transitions between them. An epoch is one start of a runner.

use serde::Serialize;

/// The stored state of a runner's current epoch. Whether the runner is lost (its host is silent) or was asked to stop is stored separately;
/// [`ShownState`] combines all three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum RunnerState {
    /// Queued: waits for quota or for a host.
    Pending,
    /// Placed; no report that it runs yet.
    Starting,
    Running,
    Paused,
    /// The host is stopping it.
    Stopping,
    Terminated,
    Failed,
}

impl RunnerState {
    /// Every state, in the order of declaration.
    pub const ALL: [Self; 7] = [
        Self::Pending,
        Self::Starting,
        Self::Running,
        Self::Paused,
        Self::Stopping,
        Self::Terminated,
        Self::Failed,
    ];

    /// As written in tables and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Terminated => "terminated",
            Self::Failed => "failed",
        }
    }

    /// How far the runner has progressed. Within an epoch the rank never falls, so an outdated report can be recognised (rule P15 in
    /// docs/protocol.md).
    #[must_use]
    pub const fn rank(self) -> u8 {
        match self {
            Self::Pending => 0,
            Self::Starting => 1,
            Self::Running | Self::Paused => 2,
            Self::Stopping => 3,
            Self::Terminated | Self::Failed => 4,
        }
    }

    /// Terminated or failed.
    #[must_use]
    pub const fn is_ended(self) -> bool {
        matches!(self, Self::Terminated | Self::Failed)
    }

    /// On a host and not ended.
    #[must_use]
    pub const fn is_placed(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Paused | Self::Stopping)
    }

    /// The transition table: every way a stored state may change. A restart (ended to pending) begins a new epoch,
    /// everything else happens within one.
    #[must_use]
    pub const fn may_become(self, next: Self) -> bool {
        match (self, next) {
            // The runner is placed on a host, or killed while it is queued.
            (Self::Pending, Self::Starting | Self::Terminated)
            // The host's first report about it.
            | (Self::Starting, Self::Running | Self::Paused | Self::Stopping)
            // Pause and resume share a rank.
            | (Self::Running, Self::Paused)
            | (Self::Paused, Self::Running)
            | (Self::Running | Self::Paused, Self::Stopping)
            // Every placed epoch can end at any time.
            | (Self::Starting | Self::Running | Self::Paused | Self::Stopping, Self::Terminated | Self::Failed)
            // Restart: same runner, new epoch.
            | (Self::Terminated | Self::Failed, Self::Pending) => true,
            _ => false,
        }
    }
}

/// A state as people see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum ShownState {
    Pending,
    Starting,
    Running,
    Paused,
    Stopping,
    Terminated,
    Failed,
    Lost,
}

impl ShownState {
    /// Every shown state.
    pub const ALL: [Self; 8] = [
        Self::Pending,
        Self::Starting,
        Self::Running,
        Self::Paused,
        Self::Stopping,
        Self::Terminated,
        Self::Failed,
        Self::Lost,
    ];

    /// As written in tables and JSON.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Paused => "paused",
            Self::Stopping => "stopping",
            Self::Terminated => "terminated",
            Self::Failed => "failed",
            Self::Lost => "lost",
        }
    }
}

impl From<RunnerState> for ShownState {
    fn from(state: RunnerState) -> Self {
        match state {
            RunnerState::Pending => Self::Pending,
            RunnerState::Starting => Self::Starting,
            RunnerState::Running => Self::Running,
            RunnerState::Paused => Self::Paused,
            RunnerState::Stopping => Self::Stopping,
            RunnerState::Terminated => Self::Terminated,
            RunnerState::Failed => Self::Failed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use RunnerState::*;

    #[test]
    fn the_transition_table_is_exactly_this() {
        let legal = [
            (Pending, Starting),
            (Pending, Terminated),
            (Starting, Running),
            (Starting, Paused),
            (Starting, Stopping),
            (Starting, Terminated),
            (Starting, Failed),
            (Running, Paused),
            (Running, Stopping),
            (Running, Terminated),
            (Running, Failed),
            (Paused, Running),
            (Paused, Stopping),
            (Paused, Terminated),
            (Paused, Failed),
            (Stopping, Terminated),
            (Stopping, Failed),
            (Terminated, Pending),
            (Failed, Pending),
        ];
        for from in RunnerState::ALL {
            for to in RunnerState::ALL {
                assert_eq!(from.may_become(to), legal.contains(&(from, to)), "{from:?} -> {to:?}");
            }
        }
    }

    #[test]
    fn p15_no_legal_step_within_an_epoch_lowers_the_rank() {
        for from in RunnerState::ALL {
            for to in RunnerState::ALL {
                if from.may_become(to) && to != Pending {
                    assert!(from.rank() <= to.rank(), "{from:?} -> {to:?}");
                }
            }
        }
    }
}
