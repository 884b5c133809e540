//! Which user account a runner runs as on its host.

use serde::Serialize;

use crate::host::HostRecord;

/// The feature of a host that offers [`Isolation::User`].
pub const FEATURE: &str = "isolation:user";
/// The feature of a host that gives it to every runner, asked for or not.
pub const ALWAYS_FEATURE: &str = "isolation:always";

/// From the weakest to the strongest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize)]
pub enum Isolation {
    /// As the agent's user.
    #[default]
    Process,
    /// Under an account of the person who launched it.
    User,
}

impl Isolation {
    /// As it is typed and shown.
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
