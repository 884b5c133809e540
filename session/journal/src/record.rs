//! The records of a journal, each one line of JSON. A journal stores what happened during one epoch of a session: the coding
//! agent's transcript and the checkpoints.

use std::collections::BTreeMap;

use crate::assessment::Gaps;
use serde::{Deserialize, Serialize};
use stratavore_checkpoint::{
    Baseline, CheckSettings, Checkpoint, MergePlan, PreviewSettings, Side, TestChanges,
};
use stratavore_proto::{CheckStatus, v1};

/// A byte offset in the journal of one epoch of a session.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Point {
    pub epoch: u64,
    pub offset: u64,
}

/// One line of a journal.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Record {
    Begin(Box<Begin>),
    /// Follows `Begin`, unless the run's node or host was of release 0.6.0 or earlier.
    Definition(Box<crate::restoring::Definition>),
    /// A line of one of the program's transcripts; `end` is the length of the host's file after it.
    Line {
        file: String,
        end: u64,
        text: String,
    },
    /// A message extracted from the transcript, for display and search.
    Said {
        role: String,
        text: String,
    },
    /// A tool call that begins only when the store has this record (rule S16 in docs/internals/protocol.md).
    Call {
        id: String,
        description: String,
    },
    /// The number of turns that have ended so far.
    Turn(u32),
    Checkpoint(Box<CheckpointRecord>),
    /// How many steps had finished when the newest checkpoint's files were last read. A step is a tool call that can change files. After
    /// a loss, it also counts the steps that were reported as lost. A later `Checkpoint` makes it unknown.
    SavedSteps(u64),
    Totals(Totals),
    /// The program has ended, and all its lines precede this record. `cut` is true if it was stopped within a turn, and `by_itself` if it
    /// exited on its own.
    End {
        cut: bool,
        by_itself: bool,
    },
    /// Comes before `Stop`.
    LastReports(Box<crate::restoring::LastReports>),
    /// Comes before `Ending`.
    Stop(Box<Stop>),
    /// Comes before `End`, and says more about it. `FilesStored` follows if nothing goes wrong.
    Ending(Ending),
    /// Whether the newest checkpoint has the files as they are after the end. A command in the tree can undo that.
    FilesStored(bool),
    /// The run records its messages. Always true.
    Opened(bool),
    /// A message for the program. It is delivered once a later `Line` holds its text, or a `Delivered` names it.
    Message(MessageRecord),
    Delivered(String),
    Pinned(Box<Pinned>),
    /// By `HOST:PORT`, the sums of this run so far. It has only the hosts whose sums have changed.
    Traffic(BTreeMap<String, Traffic>),
    Terms(Box<Terms>),
    Verdict(Box<Verdict>),
    /// Of a task's last checkpoint.
    TestChanges(Box<TestChanges>),
    Assessment(Box<crate::assessment::Assessment>),
    /// The section that a session added to a base without one. The base's preview then runs the same command.
    Preview(Box<PreviewSettings>),
    /// Of a run's last checks.
    Tests(crate::test_list::TestList),
    /// Of a session whose work is published, or with the commit message for `pull`.
    Report(Box<crate::publishing::TurnReport>),
    /// Only in journal 0, after the checkpoint with the files of `first`.
    Handover(Box<Handover>),
    Change(Box<crate::change::Event>),
    /// The edits of a run that planned, which were undone at its end.
    Discarded(Vec<String>),
    Setup(Box<crate::setup::SetupProgress>),
}

/// What a session has from the tasks that it comes after.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Handover {
    pub predecessors: Vec<Predecessor>,
    /// The name of the predecessor into whose files the others are merged.
    pub first: String,
    /// Only a stored handover without a `plan` needs them. See [`MergePlan::from_sides`].
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sides: Vec<Side>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<MergePlan>,
    /// The task names a branch of its own, which is merged too.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub merges_branch: bool,
    /// Only for a step of a plan, like the next.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub approved_plan: Option<String>,
    /// The steps before its predecessor, the first one first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub earlier_steps: Vec<Predecessor>,
    /// The files with which the chain of tasks began.
    pub root: Checkpoint,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Predecessor {
    pub name: String,
    /// Why it has not succeeded, if a person has accepted it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub accepted_despite: Option<String>,
    /// What its model has said last about its task.
    pub answer: String,
    /// `answer` lacks its end.
    pub is_cut: bool,
    /// The work that its checkpoint lacks.
    pub left_out: Vec<String>,
}

impl Handover {
    pub fn checkpoints(&self) -> impl Iterator<Item = &Checkpoint> {
        let planned = self.plan.iter().flat_map(MergePlan::checkpoints);
        self.sides.iter().flat_map(|side| [&side.base, &side.work]).chain(planned).chain([&self.root])
    }

    /// Whether the task begins with other files than those of `first`.
    #[must_use]
    pub fn needs_merge(&self) -> bool {
        !self.sides.is_empty()
            || self.merges_branch
            || self.plan.as_ref().is_some_and(MergePlan::changes_files)
    }
}

/// What a session's work is held to. It is recorded before the first turn, so no edit of the model changes it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Terms {
    pub checks: CheckSettings,
    /// Why the checks cannot be read.
    pub problem: Option<String>,
    /// How CI and the version files differ from what the project file was derived from.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outdated: Vec<String>,
    /// `None` if the session began under an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub source: Option<crate::setup::SettingsSource>,
    /// The commit that the session began with.
    pub first_commit: Option<String>,
    /// The commit from which a guarded session has its settings (rule G5).
    pub settings_commit: Option<String>,
    /// The files in which its predecessors conflict. It has not succeeded while one of them is unresolved.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub conflicts: Vec<String>,
    /// What else the merge of its predecessors has found, for the briefing.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub merge_notes: Vec<String>,
    /// Which submodules and Git LFS files its host could not fetch, and why.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unfetched: Vec<String>,
    /// Says that the quotas or the model of the base branch's project file do not apply.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unapplied_settings: Option<String>,
    /// Tells where the session has worked. `None` if it began under an earlier release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub baseline: Option<Baseline>,
    /// The base's preview settings, if they are valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub preview: Option<PreviewSettings>,
}

impl Terms {
    /// The project's stored setup, if the session uses it.
    #[must_use]
    pub fn stored_files(&self) -> crate::setup::Files {
        self.source.as_ref().map(|source| source.stored.clone()).unwrap_or_default()
    }
}

/// How far a runner's checks and its commit have got. The default says that its task begins anew.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Verdict {
    /// As in `CheckReport`, like the next two.
    #[serde(with = "as_word")]
    pub state: CheckStatus,
    pub round: u32,
    pub results: Vec<CheckResult>,
    /// Why the run fails.
    pub problem: String,
    /// As in `TaskReport`, like the next.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub left_running: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rewritten: Vec<String>,
    /// As in `TaskReport`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setup_failure: Vec<String>,
    /// Of all runs so far. `None` leaves them as they were.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub strays: Option<Strays>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tests: Vec<stratavore_test_report::Summary>,
    /// As in `CheckReport`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub skipped: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unchecked: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub more_unchecked: Option<u32>,
    #[serde(skip_serializing_if = "Gaps::is_empty")]
    pub gaps: Gaps,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub last_lines: Option<String>,
    /// The tests that the request names, and that still fail as they do on the base.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub named_failures: Vec<String>,
    /// The files in which the model has undone what a person had pushed.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub undone_pushes: Vec<String>,
    /// What has come of each request to remember a rule.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub rule_notes: Vec<String>,
}

impl Verdict {
    /// Whether the checks have run to their end.
    #[must_use]
    pub const fn is_final(&self) -> bool {
        matches!(self.state, CheckStatus::Passed | CheckStatus::Failed | CheckStatus::FailsOnBase)
    }

    #[must_use]
    pub fn to_proto(&self) -> v1::CheckReport {
        let result = |CheckResult { command, failure, fails_on_base, name, is_explained }| v1::CheckResult {
            command,
            failure,
            fails_on_base,
            name,
            is_explained,
        };
        let tests = |summary: &stratavore_test_report::Summary| v1::TestSummary {
            check: summary.check.clone(),
            passed: summary.counts.passed,
            failed: summary.counts.failed,
            skipped: summary.counts.skipped,
            verdicts: summary
                .groups
                .iter()
                .map(|(verdict, group)| (verdict.as_str().into(), group.count.into()))
                .collect(),
            doubt: summary.doubt.clone(),
            text: summary.to_string(),
        };
        v1::CheckReport {
            state: self.state.as_report_word().into(),
            round: self.round,
            results: self.results.iter().cloned().map(result).collect(),
            tests: self.tests.iter().map(tests).collect(),
            skipped: self.skipped.clone(),
            unchecked: self.unchecked.clone(),
            more_unchecked: self.more_unchecked,
            coverage: self.gaps.coverage_to_proto(),
            last_lines: self.last_lines.clone(),
            waived: self.gaps.waived.clone(),
        }
    }
}

mod as_word {
    use serde::{Deserialize, Deserializer, Serializer};
    use stratavore_proto::CheckStatus;

    pub(super) fn serialize<S: Serializer>(state: &CheckStatus, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(state.as_report_word())
    }

    pub(super) fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<CheckStatus, D::Error> {
        String::deserialize(deserializer).map(|word| CheckStatus::parse(&word))
    }
}

/// Where a task's changed files and its work differ.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Strays {
    /// The files and folders that its checks have made. They are handed on, but are no work.
    pub by_products: Vec<String>,
    /// What its program has made where git ignores it. That may be work, and is not handed on.
    pub ignored: Vec<String>,
    /// Describes the branches and the stash in which its program has left commits that HEAD lacks.
    pub refs: Vec<String>,
    /// The uncommitted files that may be scratch files, and that the model has not removed. They are handed on, and named.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scratch: Vec<String>,
    /// The files that only its setup has changed or made. They are not handed on.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub setup_edits: Vec<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CheckResult {
    pub command: String,
    /// Empty if it has passed.
    pub failure: String,
    pub fails_on_base: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// As in the API's message.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_explained: bool,
}

/// What a session's files said about the world outside before they were first in a sandbox. Later changes of those files were made
/// inside, and must not redirect a token or choose what the host pulls (rules X5 and X6 in docs/internals/protocol.md).
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pinned {
    /// The id of the session that may push `branch`. A fork inherits the rest.
    pub session: String,
    pub branch: String,
    /// The URLs of the repository's remotes.
    pub remotes: Vec<String>,
    /// By their paths in the tree, the texts of `devcontainer.json` and of its Dockerfile.
    pub container_files: BTreeMap<String, String>,
    /// The presets of the package registries that the files use, such as `@npm`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub registries: Vec<String>,
}

/// What a sandbox has exchanged with one host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Traffic {
    pub connections: u64,
    /// In bytes, like `received`.
    pub sent: u64,
    pub received: u64,
    pub refused: u64,
    /// Why the last refused connection was refused.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

impl Traffic {
    pub fn add(&mut self, later: Self) {
        self.connections = self.connections.saturating_add(later.connections);
        self.sent = self.sent.saturating_add(later.sent);
        self.received = self.received.saturating_add(later.received);
        self.refused = self.refused.saturating_add(later.refused);
        if !later.reason.is_empty() {
            self.reason = later.reason;
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ending {
    /// The exit code of a program that has exited by itself.
    pub code: Option<i32>,
    /// It was stopped while it waited for a person's answer.
    pub was_asking: bool,
}

/// What has ended a run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stop {
    /// The reason of the runner's exit, or [`Self::DRAIN`]. Empty if it is unknown.
    pub reason: String,
    /// The ids of the tool calls that were still waiting to begin.
    pub held_calls: Vec<String>,
    /// The program had not been started yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_in_setup: bool,
    /// The ids of the recorded messages that were still waiting for the model's next step.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unread: Vec<String>,
}

impl Stop {
    pub const DRAIN: &str = "drain";
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MessageRecord {
    pub id: String,
    pub text: String,
    pub source: MessageSource,
    /// For a loss or a repetition: what people are told.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub about: String,
    /// Who has sent it, if that is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sender: Option<String>,
}

impl MessageRecord {
    /// Whether it has come from outside, unlike the notices of its host.
    #[must_use]
    pub const fn is_request(&self) -> bool {
        matches!(self.source, MessageSource::Sent | MessageSource::Typed)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MessageSource {
    /// The cluster has it too, until the host confirms its delivery.
    Sent,
    /// A line of the program's input.
    Typed,
    /// The request to continue an interrupted turn.
    Continue,
    /// A notice that work is missing.
    Loss,
    /// Any other notice.
    Hint,
}

/// The first record of a journal. It has enough data to recreate the session's entry in the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Begin {
    /// The point in an earlier journal from which this one continues the conversation (rule S2 in docs/internals/protocol.md).
    pub after: Option<Point>,
    pub at_ms: u64,
    pub created_at_ms: u64,
    pub host: String,
    pub runner: String,
    pub person: String,
    pub name: String,
    pub project: String,
    pub agent: String,
    pub needs: String,
    pub command: Vec<String>,
    pub env: Vec<(String, String)>,
    pub workdir: String,
    pub tty: bool,
    pub chat: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub isolated: bool,
    /// The name of a level above `user`, for which `isolated` is true as well.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub isolation: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub image: String,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub unattended: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub guarded: bool,
    /// As in the session's spec.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub threads: String,
    /// The session has no approved plan yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub planning: bool,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub profile: String,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub instructions: String,
}

/// A checkpoint. This record is written only after the checkpoint's git packs are stored (rule S6).
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct CheckpointRecord {
    /// How many turns had ended when the checkpoint was taken.
    pub turn: u32,
    pub why: CheckpointReason,
    pub at_ms: u64,
    pub checkpoint: Checkpoint,
}

/// The reason for a checkpoint.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CheckpointReason {
    Start,
    /// Within a turn. Only the newest of these is certain to have its packs.
    Work,
    Turn,
    /// Requested by a user, or taken within a turn without an earlier checkpoint to build on.
    Asked,
    /// Taken before the files were reset to an earlier turn.
    BeforeRewind,
    End,
}

/// A summary for listing a session that is in the store but not in the cluster's state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Totals {
    pub at_ms: u64,
    /// The id that the coding agent itself gave the conversation.
    pub own_id: String,
    pub title: String,
    pub turns: u32,
    pub last_sentence: String,
    pub input_tokens: u64,
    pub output_tokens: u64,
    pub cache_tokens: u64,
    pub files_changed: u32,
}

impl Record {
    /// Appends the record to `out` as one line.
    pub fn write(&self, out: &mut Vec<u8>) {
        // Serialising strings and numbers cannot fail.
        out.extend(serde_json::to_vec(self).unwrap_or_default());
        out.push(b'\n');
    }

    /// Parses a line. Returns `None` for an incomplete line and for a kind of record that only a later version knows.
    #[must_use]
    pub fn read(line: &[u8]) -> Option<Self> {
        serde_json::from_slice(line.strip_suffix(b"\n")?).ok()
    }
}

/// Returns the text to search in, if `line` is a [`Record::Said`].
#[must_use]
pub fn searchable(line: &[u8]) -> Option<String> {
    match line.starts_with(b"{\"said\"").then(|| serde_json::from_slice(line))? {
        Ok(Record::Said { text, .. }) => Some(text),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_is_always_one_line_and_a_truncated_line_does_not_parse() {
        let text = "two\nlines \u{0} {\"end\":{\"cut\":true}}\n";
        let mut line = Vec::new();
        Record::Said { role: "agent".into(), text: text.into() }.write(&mut line);
        assert_eq!(line.iter().position(|byte| *byte == b'\n'), Some(line.len() - 1));
        assert_eq!(searchable(&line).as_deref(), Some(text));
        assert!(Record::read(&line).is_some());
        assert!((0..line.len()).all(|cut| Record::read(&line[..cut]).is_none()));
        assert!(Record::read(b"{\"of_a_later_version\":1}\n").is_none());
    }
}
