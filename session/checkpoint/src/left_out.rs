//! The reasons for which a checkpoint lacks something.

/// Why a path is left out of the checkpoint. Reports are sorted in this order, so the reasons that a user least expects come
/// first.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum LeftOutReason {
    /// The name is that of a commit, a ref or a stash, and no path.
    SecretInHistory,
    Secret,
    TooLarge,
    Unreadable,
    ForbiddenName,
    InLayer,
    PrivateEdit,
    BrokenRepository,
    BeingWritten,
    Deferred,
    SecretInReflog,
    WorktreeOutside,
    InvalidSettings,
    EarlierPrivateEdit,
    RepositoryAboveTree,
    SpecialFile,
    Ignored,
}

impl LeftOutReason {
    /// See [`crate::Checkpoint::unsaved`].
    pub(crate) fn is_unsaved(self) -> bool {
        self <= Self::BrokenRepository
    }

    /// See [`crate::Checkpoint::outdated`].
    pub(crate) fn is_outdated(self) -> bool {
        matches!(self, Self::BeingWritten | Self::Deferred)
    }

    /// The text that is shown in parentheses after the path.
    pub(crate) fn description(self) -> &'static str {
        match self {
            Self::SecretInHistory | Self::Secret | Self::SecretInReflog => "holds a secret",
            Self::TooLarge => "over 50 MB",
            Self::Unreadable => "unreadable",
            Self::ForbiddenName => "git refuses the name",
            Self::InLayer => "made by the setup, and no longer ignored: only its commits are saved",
            Self::PrivateEdit => "git hides or filters it, so its edits stay in the project's directory",
            Self::EarlierPrivateEdit => "only an edit from before the session, which git hides or filters",
            Self::BrokenRepository => "no usable repository",
            Self::BeingWritten => "its newest version, which was being written",
            Self::Deferred => "its newest version, which is large and was not stored yet",
            Self::WorktreeOutside => "a worktree outside the tree: only its commits are saved",
            Self::InvalidSettings => "invalid, so no ignored files are saved",
            Self::RepositoryAboveTree => "the repository is in a parent directory",
            Self::SpecialFile => "no plain file",
            Self::Ignored => "ignored",
        }
    }
}
