//! Which user account a runner runs as on its host.

use serde::Serialize;

use crate::host::HostRecord;

/// A host's agent reports what it can do as a list of words, its features. This one means that the host offers [`Isolation::User`].
pub const FEATURE: &str = "isolation:user";
/// The feature of a host that applies [`Isolation::User`] to every runner, even if the launch did not ask for it.
pub const ALWAYS_FEATURE: &str = "isolation:always";

/// The levels of isolation, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
pub enum Isolation {
    /// The runner runs as the same Unix user as the host's agent.
    #[default]
    Process,
    /// The runner runs as a Unix user that belongs to the person who launched it.
    User,
}

impl Isolation {
    /// The name that users type and see.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::User => "user",
        }
    }

    #[must_use]
    pub fn is_offered_by(self, host: &HostRecord) -> bool {
        self == Self::Process || host.features.iter().any(|feature| feature == FEATURE)
    }
}

impl From<bool> for Isolation {
    fn from(isolated: bool) -> Self {
        if isolated { Self::User } else { Self::Process }
    }
}
