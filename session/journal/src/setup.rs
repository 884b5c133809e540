//! What a journal says about the project's setup: where a session has its settings from, and how far a setup task has got.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stratavore_proto::v1;

/// `.stratavore.yaml` and the files that belong to it, by name.
pub type Files = BTreeMap<String, String>;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Origin {
    #[default]
    Committed,
    Stored,
    None,
}

impl Origin {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Committed => "committed",
            Self::Stored => "stored",
            Self::None => "none",
        }
    }
}

/// Where the project file of a session is from.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SettingsSource {
    pub origin: Origin,
    /// Empty unless the origin is [`Origin::Stored`].
    #[serde(skip_serializing_if = "Files::is_empty")]
    pub stored: Files,
    /// Equal for trees from which the rules derive the same. Empty if nobody needs it.
    pub digest: String,
    pub branch: String,
    pub commit: String,
    pub has_uncommitted_sources: bool,
}

/// What a setup task has achieved so far. It comes from outside of the sandbox, so no model can forge it. See [`v1::SetupReport`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct SetupProgress {
    pub text: String,
    pub files: Files,
    /// `None` if `text` is proven.
    pub failure: Option<String>,
    pub output: String,
    pub failed_tests: Vec<String>,
    pub is_by_agent: bool,
    pub has_tests: bool,
    pub notes: Vec<String>,
    pub open_gates: Vec<String>,
    pub changes_file: bool,
    pub had_committed_file: bool,
    pub refused: Vec<String>,
}

impl From<SetupProgress> for v1::SetupReport {
    fn from(progress: SetupProgress) -> Self {
        Self {
            text: progress.text,
            files: progress.files.into_iter().collect(),
            failure: progress.failure.unwrap_or_default(),
            output: progress.output,
            failed_tests: progress.failed_tests,
            by_agent: progress.is_by_agent,
            has_tests: progress.has_tests,
            notes: progress.notes,
            open_gates: progress.open_gates,
            changes_file: progress.changes_file,
            had_committed_file: progress.had_committed_file,
            refused: progress.refused,
        }
    }
}
