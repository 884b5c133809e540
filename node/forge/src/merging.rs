//! How a repository lets pull requests be merged into a branch, in the same terms for every forge.

use serde::Deserialize;

/// Each part is `None` if the forge does not show it to the login.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Merging {
    /// With the branch's commits as they are, however they are connected.
    pub by_merge_commit: Option<bool>,
    pub by_squash: Option<bool>,
    /// By any method that is meant to leave the branch's commits in a line.
    pub by_rebase: Option<bool>,
    /// The branch takes no merge commit, whether it is pushed or merged.
    pub needs_linear_history: Option<bool>,
}

/// The part of a repository on GitHub or Gitea. GitHub shows it only to a login that may write the contents.
#[derive(Deserialize)]
pub(crate) struct Settings {
    #[serde(alias = "allow_merge_commits")]
    allow_merge_commit: Option<bool>,
    allow_squash_merge: Option<bool>,
    #[serde(alias = "allow_rebase")]
    allow_rebase_merge: Option<bool>,
}

impl From<Settings> for Merging {
    fn from(settings: Settings) -> Self {
        Self {
            by_merge_commit: settings.allow_merge_commit,
            by_squash: settings.allow_squash_merge,
            by_rebase: settings.allow_rebase_merge,
            needs_linear_history: Some(false),
        }
    }
}

impl Merging {
    /// Applies a rule that allows only these methods, in GitHub's words.
    pub(crate) fn restrict_to(&mut self, methods: &[String]) {
        let all = [
            ("merge", &mut self.by_merge_commit),
            ("squash", &mut self.by_squash),
            ("rebase", &mut self.by_rebase),
        ];
        for (name, is_allowed) in all {
            if !methods.iter().any(|method| method.eq_ignore_ascii_case(name)) {
                *is_allowed = Some(false);
            }
        }
    }
}
