//! Isolation determines which Unix user a runner runs as.

use serde::Serialize;

use crate::host::HostRecord;

/// A host reports this feature if it offers [`Isolation::User`].
pub const USER_ISOLATION_FEATURE: &str = "isolation:user";
/// A host reports this feature if it applies [`Isolation::User`] to every runner, even to one launched without isolation.
pub const FORCED_ISOLATION_FEATURE: &str = "isolation:always";

/// The levels of isolation, from the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
pub enum Isolation {
    /// The runner runs as the same Unix user as the host agent.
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
        self == Self::Process || host.features.iter().any(|feature| feature == USER_ISOLATION_FEATURE)
    }
}

impl From<bool> for Isolation {
    fn from(isolated: bool) -> Self {
        if isolated { Self::User } else { Self::Process }
    }
}
