//! The row of a contribution.

use serde::{Serialize, Serializer};
use uuid::Uuid;

use crate::apply::tx::Tx;
use crate::id::ProjectName;
use crate::session::SessionRecord;
use crate::state::{State, canonical};
use crate::time::Millis;

/// A *contribution* is one piece of work on its way to a merged pull request. It begins before the pull request, at a label or a launch.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ContributionRecord {
    pub id: String,
    pub project: ProjectName,
    /// Rises with every change, so that a decision about an older row is refused.
    pub revision: u64,
    /// The last one does the work. Only the contribution of a schedule has several.
    pub sessions: Vec<Uuid>,
    /// The id of the schedule whose launches continue it.
    pub schedule: String,
    /// How often a person has asked to publish now.
    pub requests: u32,
    pub status: ContributionStatus,
    /// The leader's memory, as JSON. Apply never reads it, so the leader's decisions can change without a cluster version.
    pub notes: String,
    /// The id of its question in the inbox.
    pub question: String,
    pub updated_at: Millis,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wording: Option<Box<super::Wording>>,
}

/// What people see of a contribution. The API's message `Pull` describes the fields.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
pub struct ContributionStatus {
    pub state: ContributionState,
    pub detail: String,
    pub title: String,
    pub issue: u64,
    pub issue_url: String,
    pub number: u64,
    pub url: String,
    pub branch: String,
    pub base: String,
    pub pushed: String,
    pub ci: CiSummary,
    pub review: ReviewSummary,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
pub enum ContributionState {
    #[default]
    Working,
    /// All is published, and CI has not passed yet.
    Draft,
    Ready,
    /// It needs a person.
    Stuck,
    Merged,
    Closed,
    /// It has answered without a change, or was stopped, and waits for nothing.
    Resting,
}

impl ContributionState {
    pub const ALL: [Self; 7] =
        [Self::Working, Self::Draft, Self::Ready, Self::Stuck, Self::Merged, Self::Closed, Self::Resting];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Draft => "draft",
            Self::Ready => "ready",
            Self::Stuck => "stuck",
            Self::Merged => "merged",
            Self::Closed => "closed",
            Self::Resting => "resting",
        }
    }

    #[must_use]
    pub const fn is_open(self) -> bool {
        !matches!(self, Self::Merged | Self::Closed)
    }
}

/// What the jobs of CI say together about the newest commit.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum CiSummary {
    #[default]
    NoResult,
    Pending,
    Passed,
    Failed,
    /// Only jobs have failed that also fail on the base.
    FailsOnBase,
    /// A job was cancelled, or waits for a person to allow it.
    Cancelled,
    Overdue,
    Unreadable,
    /// Every job was skipped.
    Skipped,
}

impl CiSummary {
    pub const ALL: [Self; 9] = [
        Self::NoResult,
        Self::Pending,
        Self::Passed,
        Self::Failed,
        Self::FailsOnBase,
        Self::Cancelled,
        Self::Overdue,
        Self::Unreadable,
        Self::Skipped,
    ];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoResult => "",
            Self::Pending => "pending",
            Self::Passed => "passed",
            Self::Failed => "failed",
            Self::FailsOnBase => "fails_on_base",
            Self::Cancelled => "cancelled",
            Self::Overdue => "overdue",
            Self::Unreadable => "unreadable",
            Self::Skipped => "skipped",
        }
    }
}

/// As a word, which stored hashes depend on.
impl Serialize for CiSummary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

/// The newest judgement of a writer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum ReviewSummary {
    #[default]
    NoReview,
    Commented,
    ChangesRequested,
    Approved,
}

impl ReviewSummary {
    pub const ALL: [Self; 4] = [Self::NoReview, Self::Commented, Self::ChangesRequested, Self::Approved];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::NoReview => "",
            Self::Commented => "commented",
            Self::ChangesRequested => "changes_requested",
            Self::Approved => "approved",
        }
    }
}

/// As a word, which stored hashes depend on.
impl Serialize for ReviewSummary {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_str(self.as_str())
    }
}

impl ContributionRecord {
    /// The same cause always gives the same id, also after a restore. A project's ids are one range of the table.
    #[must_use]
    pub fn id_for(project: &str, cause: &str) -> String {
        let hash = canonical::hash(&cause);
        format!("{project}/{:016x}", u64::from_be_bytes(std::array::from_fn(|at| hash[at])))
    }

    pub(crate) fn new(id: String, project: ProjectName) -> Self {
        let (sessions, schedule, status, notes, question) = Default::default();
        Self {
            id,
            project,
            revision: 0,
            sessions,
            schedule,
            requests: 0,
            status,
            notes,
            question,
            updated_at: Millis(0),
            wording: None,
        }
    }

    #[must_use]
    pub fn session<'a>(&self, state: &'a State) -> Option<&'a SessionRecord> {
        state
            .session(*self.sessions.last()?)
            .filter(|session| !session.deleted && session.project == self.project)
    }

    /// Whether it is open, and this session does its work.
    #[must_use]
    pub fn is_continued_by(&self, session: Uuid) -> bool {
        self.status.state.is_open() && self.sessions.last() == Some(&session)
    }

    pub(crate) fn store(self, tx: &mut Tx<'_>) {
        tx.put(Self { revision: self.revision.saturating_add(1), updated_at: tx.now(), ..self }.into());
    }

    pub(crate) fn close_question(&mut self, tx: &mut Tx<'_>) {
        let id = std::mem::take(&mut self.question);
        if let Some(question) = tx.state().question(&id).filter(|row| row.closed.is_none()).cloned() {
            let reason = if question.answer.is_some() { "" } else { "the pull request has moved on" };
            crate::inbox::close_question(tx, question, reason);
        }
    }
}
