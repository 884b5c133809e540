//! The states of a runner, and the transitions between them.

use serde::Serialize;

/// The stored state of a runner's current epoch. Two more facts are stored separately: whether the runner is *lost* (its host
/// is silent), and whether it was asked to stop. [`ShownState`] combines the stored state with these two facts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum RunnerState {
    /// The runner is queued, because a quota is used up or no host can take it.
    Pending,
    /// The runner is *placed*, that is, assigned to a host. The host has not yet reported it as running.
    Starting,
    Running,
    Paused,
    /// The host is stopping the runner.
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

    /// The state's name in command-line output and JSON.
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

    /// How far the runner has progressed. Within an epoch the rank never falls, so a host's report of a state with a lower rank
    /// is outdated (rule P15 in docs/internals/protocol.md).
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

    /// Whether the runner has terminated or failed.
    #[must_use]
    pub const fn is_ended(self) -> bool {
        matches!(self, Self::Terminated | Self::Failed)
    }

    /// Whether the runner is assigned to a host and has not ended.
    #[must_use]
    pub const fn is_placed(self) -> bool {
        matches!(self, Self::Starting | Self::Running | Self::Paused | Self::Stopping)
    }

    /// Whether a stored state is allowed to change to `next`. A restart (from an ended state to `Pending`) begins a new epoch.
    /// All other transitions happen within one epoch.
    #[must_use]
    pub const fn can_become(self, next: Self) -> bool {
        match (self, next) {
            // The runner is placed on a host, or killed while it is queued.
            (Self::Pending, Self::Starting | Self::Terminated)
            // The host's first report about the runner.
            | (Self::Starting, Self::Running | Self::Paused | Self::Stopping)
            // The runner is paused, resumed or being stopped.
            | (Self::Running, Self::Paused)
            | (Self::Paused, Self::Running)
            | (Self::Running | Self::Paused, Self::Stopping)
            // A placed runner can end at any time.
            | (Self::Starting | Self::Running | Self::Paused | Self::Stopping, Self::Terminated | Self::Failed)
            // Restart: same runner, new epoch.
            | (Self::Terminated | Self::Failed, Self::Pending) => true,
            _ => false,
        }
    }
}

/// A runner's state as it is shown to users.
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

    /// The state's name in command-line output and JSON.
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
    fn exactly_the_listed_transitions_are_legal() {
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
                assert_eq!(from.can_become(to), legal.contains(&(from, to)), "{from:?} -> {to:?}");
            }
        }
    }

    #[test]
    fn p15_no_legal_step_within_an_epoch_lowers_the_rank() {
        for from in RunnerState::ALL {
            for to in RunnerState::ALL {
                if from.can_become(to) && to != Pending {
                    assert!(from.rank() <= to.rank(), "{from:?} -> {to:?}");
                }
            }
        }
    }
}
