//! Isolation determines how a runner is kept apart from its host and from other runners.

use serde::Serialize;

use crate::host::HostRecord;

/// Followed by a level's name, this is the feature of a host that offers the level.
const FEATURE_PREFIX: &str = "isolation:";
/// Followed by a level's name, this is the feature of a host that offers a Docker engine beside it.
const DOCKER_FEATURE_PREFIX: &str = "docker:";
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
    /// The runner sees the host's programs, and has files, processes and a network of its own.
    Sandbox,
    /// Like `Sandbox`, with the programs of an image.
    Container,
}

impl Isolation {
    pub const ALL: [Self; 4] = [Self::Process, Self::User, Self::Sandbox, Self::Container];

    #[must_use]
    pub fn parse(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|level| level.as_str().eq_ignore_ascii_case(name))
    }

    /// Whether the rules of [`super::sandbox`] apply.
    #[must_use]
    pub fn is_sandboxed(self) -> bool {
        self >= Self::Sandbox
    }

    /// The name that users type and see.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Process => "process",
            Self::User => "user",
            Self::Sandbox => "sandbox",
            Self::Container => "container",
        }
    }

    #[must_use]
    pub fn is_offered_by(self, host: &HostRecord) -> bool {
        self == Self::Process
            || host.features.iter().any(|feature| feature.strip_prefix(FEATURE_PREFIX) == Some(self.as_str()))
    }

    #[must_use]
    pub fn has_docker_on(self, host: &HostRecord) -> bool {
        host.features.iter().any(|feature| feature.strip_prefix(DOCKER_FEATURE_PREFIX) == Some(self.as_str()))
    }
}

impl From<bool> for Isolation {
    fn from(isolated: bool) -> Self {
        if isolated { Self::User } else { Self::Process }
    }
}
