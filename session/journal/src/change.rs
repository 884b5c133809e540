//! The records about a session's whole change (rule G9 in docs/internals/protocol.md). A host folds them into a [`Summary`], and a fork
//! gets a copy of them.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{Base, BaseRule};
use stratavore_proto::v1;
use stratavore_test_report::TestHistory;

pub use crate::doubts::OldTests;
use crate::inheritance::{ChainChanges, Inherited};
use crate::{Verdict, names};

/// The cluster keeps no more. If more kinds than this are open at once, it drops the last of [`WarningKind`].
const SHOWN_WARNINGS_MAX: usize = 16;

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
    /// The warnings of a successor's predecessors.
    Inherited(Vec<Inherited>),
    /// The ids of the warnings that a person dismissed before the work was handed on.
    Dismissed(BTreeSet<String>),
    /// The ids of the warnings that the session `from` had when this one was forked from it.
    Forked {
        from: String,
        warnings: BTreeSet<String>,
    },
    /// Replaces the earlier one.
    ChainChanges(Box<ChainChanges>),
    /// The pull request with this number was merged, and a new change begins. It is repeated until the work has moved.
    Merged(u64),
    /// A person has pushed commits. Every later run merges them, unless the session's refs say that this is done.
    Pushed(Box<crate::push::Push>),
    /// As in [`Verdict::undone_pushes`], at the end of a run.
    UndonePushes(Vec<String>),
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// A digest of the session's checks. `None` if it has none.
    pub checks: Option<String>,
    pub is_task: bool,
    /// It runs a plain command, which leaves no trace in a conversation.
    pub runs_command: bool,
    /// It merges the target branch. Resolving conflicts finishes no request.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_update: bool,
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
    #[serde(skip_serializing_if = "OldTests::is_unknown")]
    pub old_tests: OldTests,
}

/// docs/concepts/changes.md says what resolves each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WarningKind {
    LostWork,
    VanishedTest,
    RemovedTest,
    OldTestsFail,
    NamedTestFails,
    DroppedTest,
    UncheckedFiles,
    Flaky,
    Unfinished,
    SecondOpinion,
    DetachedBase,
    UnrunTest,
    ChangedAutomation,
    OutdatedBuild,
    UnrunSuite,
    Rewound,
    // The following kinds are only ever inherited.
    EditedTest,
    AcceptedFailure,
    Unknown,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Warning {
    pub id: String,
    pub kind: WarningKind,
    pub text: String,
    /// The task in which it arose, if that is another one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
}

/// A warning as people see and dismiss it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ShownWarning {
    pub warning: v1::Warning,
    /// The ids of the warnings that it stands for.
    pub member_ids: Vec<String>,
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
    /// As in [`Run::checks`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub commands: Option<String>,
    pub verdict: Option<Verdict>,
    /// Read them with [`Self::own_warnings`]. Release 0.6.0 cannot parse a summary that has a later kind here.
    pub warnings: Vec<Warning>,
    /// The session's own warnings of those later kinds.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub later_warnings: Vec<Warning>,
    pub has_gap: bool,
    /// The unresolved warnings of other tasks. `None` from a host of release 0.6.0.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub inherited: Option<Vec<Inherited>>,
    /// See [`Event::Dismissed`].
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub dismissed: BTreeSet<String>,
    /// It is only there for its `has_gap`. A host of release 0.6.0 skips [`Event::Inherited`], and must say that warnings are unknown.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_for_older_hosts: bool,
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
            Self::OldTestsFail => "old_tests_fail",
            Self::NamedTestFails => "named_test_fails",
            Self::DroppedTest => "dropped_test",
            Self::UncheckedFiles => "unchecked_files",
            Self::Flaky => "flaky",
            Self::Unfinished => "unfinished",
            Self::SecondOpinion => "second_opinion",
            Self::DetachedBase => "detached_base",
            Self::UnrunTest => "unrun_test",
            Self::UnrunSuite => "unrun_suite",
            Self::Rewound => "rewound",
            Self::OutdatedBuild => "outdated_build",
            Self::ChangedAutomation => "changed_automation",
            Self::EditedTest => "edited_test",
            Self::AcceptedFailure => "accepted_failure",
            Self::Unknown => "unknown",
        }
    }

    /// A word of a later release is [`Self::Unknown`].
    #[must_use]
    pub fn parse(word: &str) -> Self {
        serde_json::from_value(word.into()).unwrap_or(Self::Unknown)
    }

    /// Whether it belongs in [`Summary::later_warnings`].
    #[must_use]
    pub const fn is_later(self) -> bool {
        matches!(self, Self::OldTestsFail | Self::NamedTestFails | Self::DroppedTest | Self::UncheckedFiles)
    }

    /// Whether the same id in two sessions means two different warnings.
    pub(crate) const fn is_about_an_event(self) -> bool {
        matches!(
            self,
            Self::LostWork | Self::Unfinished | Self::Rewound | Self::EditedTest | Self::AcceptedFailure
        )
    }
}

impl Warning {
    /// `subject` is everything that the warning covers, of which `text` may name only a part.
    #[must_use]
    pub fn new(kind: WarningKind, subject: &str, text: String) -> Self {
        let hash = names::with_content_hash("", [kind.as_str(), subject].join("\n").as_bytes());
        Self { id: format!("{hash:.12}"), kind, text, from: None }
    }

    /// `findings` are those of a second opinion.
    #[must_use]
    pub fn about_findings(findings: &[String]) -> Self {
        let findings = findings.join("; ");
        let text =
            format!("no later review has cleared these findings of the second opinion: {findings:.600}");
        Self::new(WarningKind::SecondOpinion, &findings, text)
    }

    fn text_with_origin(&self) -> String {
        match &self.from {
            Some(task) => format!("from {task}: {}", self.text),
            None => self.text.clone(),
        }
    }
}

impl ShownWarning {
    /// `members` are one or more warnings of this kind.
    fn of(kind: WarningKind, members: &[&Warning]) -> Self {
        let member_ids = Vec::from_iter(members.iter().map(|warning| warning.id.clone()));
        let (id, text) = if let [only] = members {
            (only.id.clone(), only.text_with_origin())
        } else {
            let texts = Vec::from_iter(members.iter().map(|warning| warning.text_with_origin()));
            let text = format!("{} warnings of one kind: {}", members.len(), texts.join("; "));
            (Warning::new(kind, &member_ids.join("\n"), String::new()).id, text)
        };
        Self { warning: v1::Warning { id, kind: kind.as_str().into(), text }, member_ids }
    }
}

impl Summary {
    /// Those that the session has raised itself, at most one of each kind.
    pub fn own_warnings(&self) -> impl Iterator<Item = &Warning> {
        self.later_warnings.iter().chain(&self.warnings)
    }

    /// Its own and its inherited warnings, without the dismissed ones. If they are too many, those of one kind are joined.
    #[must_use]
    pub fn shown_warnings(&self) -> Vec<ShownWarning> {
        let inherited = self.inherited.iter().flatten().map(|inherited| &inherited.warning);
        let open = Vec::from_iter(
            self.own_warnings().chain(inherited).filter(|warning| !self.dismissed.contains(&warning.id)),
        );
        if open.len() <= SHOWN_WARNINGS_MAX {
            return open.into_iter().map(|warning| ShownWarning::of(warning.kind, &[warning])).collect();
        }
        let mut by_kind = BTreeMap::<WarningKind, Vec<&Warning>>::new();
        for warning in open {
            by_kind.entry(warning.kind).or_default().push(warning);
        }
        by_kind.iter().map(|(kind, members)| ShownWarning::of(*kind, members)).collect()
    }

    #[must_use]
    pub fn into_proto(self) -> v1::SessionChange {
        let warnings = self.shown_warnings().into_iter().map(|shown| shown.warning).collect();
        v1::SessionChange {
            tree: self.tree,
            base: self.base,
            branch: self.branch,
            title: self.title,
            description: self.description,
            checks: self.checks,
            commands: self.commands,
            report: self.verdict.as_ref().map(Verdict::to_proto),
            warnings,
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
