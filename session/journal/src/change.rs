//! The records about a session's whole change (rule G9 in docs/internals/protocol.md). A host folds them into a [`Summary`], and a fork
//! gets a copy of them.

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Base, BaseRule};
use stratavore_proto::v1;
use stratavore_test_report::TestHistory;

use crate::{Verdict, names};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Event {
    /// Every run that records these events begins with it.
    Run(Run),
    Target(Target),
    Checked(Box<CheckedTree>),
    /// Replaces the earlier one.
    Tests(TestHistory),
    /// Says which work is missing.
    Lost(String),
    /// Why the last request was not carried out. `None` once one has been.
    Unfinished(Option<String>),
    /// A person has put the files back to the end of this turn.
    Rewound(u32),
    /// Near the end of a journal, for a node that has lost the session's row.
    Summary(Box<Summary>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// A digest of the session's checks. `None` if it has none.
    pub checks: Option<String>,
    pub is_task: bool,
    /// It runs a plain command, which leaves no trace in a conversation.
    pub runs_command: bool,
    /// The tip of the pull request's branch, if somebody else has pushed it. The run merges it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub foreign_tip: Option<String>,
}

/// The branch that the change is for. A host has fetched its tip, or a person has uploaded it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Target {
    pub branch: String,
    pub tip: String,
    pub is_uploaded: bool,
    pub is_published: bool,
}

/// The result of the checks on one state of the files.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct CheckedTree {
    /// The `tree` of a checkpoint.
    pub tree: String,
    /// The commit that excuses were compared with.
    pub base: Option<String>,
    /// As in [`Run`].
    pub checks: Option<String>,
    pub verdict: Verdict,
    /// The checks have failed beside a running program, where the base cannot be tried. That holds only until the run ends.
    pub is_provisional: bool,
}

/// docs/concepts/changes.md says what resolves each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    LostWork,
    VanishedTest,
    RemovedTest,
    Flaky,
    Unfinished,
    SecondOpinion,
    DetachedBase,
    UnrunTest,
    ChangedAutomation,
    OutdatedBuild,
    UnrunSuite,
    Rewound,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    pub id: String,
    pub kind: WarningKind,
    pub text: String,
}

/// The API's message `SessionChange` describes the fields.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub tree: String,
    pub base: Option<String>,
    pub branch: Option<String>,
    pub title: Option<String>,
    pub description: Option<String>,
    pub checks: String,
    pub verdict: Option<Verdict>,
    pub warnings: Vec<Warning>,
    pub has_gap: bool,
}

impl Target {
    #[must_use]
    pub fn fetched(branch: &str, tip: &str) -> Self {
        Self { branch: branch.into(), tip: tip.into(), ..Self::default() }
    }

    /// How the base moves on from `current`.
    #[must_use]
    pub fn rule(&self, current: Base) -> BaseRule {
        BaseRule { tip: self.tip.clone(), current, is_published: self.is_published }
    }
}

impl WarningKind {
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::LostWork => "lost_work",
            Self::VanishedTest => "vanished_test",
            Self::RemovedTest => "removed_test",
            Self::Flaky => "flaky",
            Self::Unfinished => "unfinished",
            Self::SecondOpinion => "second_opinion",
            Self::DetachedBase => "detached_base",
            Self::UnrunTest => "unrun_test",
            Self::UnrunSuite => "unrun_suite",
            Self::Rewound => "rewound",
            Self::OutdatedBuild => "outdated_build",
            Self::ChangedAutomation => "changed_automation",
        }
    }
}

impl Warning {
    /// `subject` is everything that the warning covers, of which `text` may name only a part.
    #[must_use]
    pub fn new(kind: WarningKind, subject: &str, text: String) -> Self {
        let hash = names::with_content_hash("", [kind.as_str(), subject].join("\n").as_bytes());
        Self { id: format!("{hash:.12}"), kind, text }
    }
}

impl Summary {
    #[must_use]
    pub fn into_proto(self) -> v1::SessionChange {
        let warning = |Warning { id, kind, text }| v1::Warning { id, kind: kind.as_str().into(), text };
        v1::SessionChange {
            tree: self.tree,
            base: self.base,
            branch: self.branch,
            title: self.title,
            description: self.description,
            checks: self.checks,
            report: self.verdict.as_ref().map(Verdict::to_proto),
            warnings: self.warnings.into_iter().map(warning).collect(),
            has_gap: self.has_gap,
            ..v1::SessionChange::default()
        }
    }
}

impl From<Event> for crate::Record {
    fn from(event: Event) -> Self {
        Self::Change(event.into())
    }
}
