//! The states of a session. Messages carry them as words, which this type reads and writes.

/// What a session is doing. docs/concepts/sessions.md explains each state.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum SessionState {
    Pending,
    Starting,
    /// The program does not report what it is doing. Also stands for a word of a later release.
    #[default]
    Running,
    Working,
    Waiting,
    Idle,
    Throttled,
    Parked,
    Paused,
    Lost,
    Failed,
    Storing,
    Resting,
    Found,
}

impl SessionState {
    pub const ALL: [Self; 14] = {
        use SessionState::{
            Failed, Found, Idle, Lost, Parked, Paused, Pending, Resting, Running, Starting, Storing,
            Throttled, Waiting, Working,
        };
        [
            Pending, Starting, Running, Working, Waiting, Idle, Throttled, Parked, Paused, Lost, Failed,
            Storing, Resting, Found,
        ]
    };

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Pending => "pending",
            Self::Starting => "starting",
            Self::Running => "running",
            Self::Working => "working",
            Self::Waiting => "waiting",
            Self::Idle => "idle",
            Self::Throttled => "throttled",
            Self::Parked => "parked",
            Self::Paused => "paused",
            Self::Lost => "lost",
            Self::Failed => "failed",
            Self::Storing => "storing",
            Self::Resting => "resting",
            Self::Found => "found",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Self {
        Self::ALL.into_iter().find(|state| state.as_str() == word).unwrap_or_default()
    }

    /// The word for `SessionSummary::activity`, which is empty for a program that reports nothing.
    #[must_use]
    pub const fn as_activity(self) -> &'static str {
        if matches!(self, Self::Running) { "" } else { self.as_str() }
    }

    /// Whether a turn has begun and not ended.
    #[must_use]
    pub const fn is_within_turn(self) -> bool {
        matches!(self, Self::Working | Self::Waiting | Self::Throttled | Self::Parked)
    }
}

impl crate::v1::Session {
    #[must_use]
    pub fn state(&self) -> SessionState {
        SessionState::parse(&self.state)
    }
}
