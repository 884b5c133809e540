//! The state of a runner as a command-line value, for options such as `stratavore runners --state` and
//! `stratavore wait --for`.

use clap::ValueEnum;
use stratavore_proto::v1;

/// A runner's state, under the name that users type and see.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum State {
    Pending,
    Starting,
    Running,
    Paused,
    Stopping,
    Terminated,
    Failed,
    Lost,
}

impl State {
    /// Converts to the protobuf enum.
    pub(crate) fn to_proto(self) -> v1::RunnerState {
        match self {
            Self::Pending => v1::RunnerState::Pending,
            Self::Starting => v1::RunnerState::Starting,
            Self::Running => v1::RunnerState::Running,
            Self::Paused => v1::RunnerState::Paused,
            Self::Stopping => v1::RunnerState::Stopping,
            Self::Terminated => v1::RunnerState::Terminated,
            Self::Failed => v1::RunnerState::Failed,
            Self::Lost => v1::RunnerState::Lost,
        }
    }

    /// Whether a runner in this state has ended. A lost runner has not: its host no longer reports it, but it might still be
    /// running.
    pub(crate) fn has_ended(self) -> bool {
        matches!(self, Self::Terminated | Self::Failed)
    }
}
