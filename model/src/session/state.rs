//! The modes and states of a session. Rows and messages hold them as words.

/// What a session was launched as. A task stays one while it is resumed as a chat.
#[derive(Debug, Clone, Copy, PartialEq, Eq, serde::Serialize)]
pub enum Mode {
    Terminal,
    /// It ends when its work is done, and then has a [result](super::result).
    Task,
    Chat,
}

impl Mode {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Terminal => "terminal",
            Self::Task => "task",
            Self::Chat => "chat",
        }
    }

    #[must_use]
    pub fn parse(word: &str) -> Option<Self> {
        [Self::Terminal, Self::Task, Self::Chat].into_iter().find(|mode| mode.as_str() == word)
    }
}

/// What a session is doing. docs/concepts/sessions.md explains each state. Programs that cannot know this crate use the type of the same name
/// in `stratavore_proto`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SessionState {
    Pending,
    Starting,
    /// The program does not report what it is doing.
    Running,
    Working,
    Waiting,
    Idle,
    Throttled,
    Parked,
    Paused,
    /// Nobody knows whether the owner's processes still run.
    Lost,
    Failed,
    Storing,
    /// It has no owner, and can be resumed.
    Resting,
}

impl SessionState {
    pub const ALL: [Self; 13] = {
        use SessionState::{
            Failed, Idle, Lost, Parked, Paused, Pending, Resting, Running, Starting, Storing, Throttled,
            Waiting, Working,
        };
        [
            Pending, Starting, Running, Working, Waiting, Idle, Throttled, Parked, Paused, Lost, Failed,
            Storing, Resting,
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
        }
    }
}

impl super::Summary {
    /// The state that the host has reported. A host cannot claim those that only the cluster knows.
    #[must_use]
    pub fn state(&self) -> SessionState {
        use SessionState::{Failed, Idle, Parked, Running, Starting, Throttled, Waiting, Working};
        let reported = [Starting, Working, Waiting, Idle, Throttled, Parked, Failed];
        reported.into_iter().find(|state| state.as_str() == self.activity).unwrap_or(Running)
    }
}
