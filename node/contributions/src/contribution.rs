//! A contribution as the leader sees it: its row, with the notes parsed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_forge::{ThreadId, Time};
use stratavore_journal::publishing::CommitRules;
use stratavore_model::forge::{
    ContributionRecord, ContributionState, ContributionStatus, ForgeRecord, ReviewSummary, Wording,
};
use uuid::Uuid;

use crate::ci::Ci;
use crate::events::Heard;
use crate::facts::{Budget, Cost, Setting, dialect_of};
use crate::marker::digest;
use crate::measures::StuckCause;
use crate::merge_checks::{Record, Standing};
use crate::messages;
use crate::outbox::{Comment, Outbox};
use crate::published_work::PublishedWork;
use crate::readiness::PushedChecks;
use crate::resting::RestingCommit;
use crate::revision::Revision;
use crate::statuses::{Approval, Assessed};
use crate::upkeep::Upkeep;

/// More is cut off, so that a row and a mailbox stay within an entry of the log.
const MESSAGE_BYTES_MAX: usize = 96 << 10;
const WAITING_BYTES_MAX: usize = 256 << 10;
const WAITING_MAX: usize = 100;

/// See [`ContributionRecord`].
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Contribution {
    pub id: String,
    pub revision: u64,
    pub session: Option<Uuid>,
    pub requests: u32,
    pub is_scheduled: bool,
    pub wording: Wording,
    pub status: ContributionStatus,
    pub notes: Notes,
}

/// What the leader remembers of a contribution. Later releases read this, so a change needs a migration.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// `status.issue` is somebody's pull request, whose branch is the base.
    pub(crate) is_about_pull_request: bool,
    /// The branch into which that goes.
    pub(crate) target: Option<String>,
    /// Its author, if what they ask for may be pushed to it.
    pub(crate) author: Option<String>,
    /// Its head, while a request for a review waits for its answer.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) review_of: Option<String>,
    /// Only they have asked for the present run.
    pub(crate) pushes_to_author: bool,
    /// It was asked for on a thread that was closed already.
    pub(crate) began_closed: bool,
    pub(crate) began_ms: u64,
    /// The ended contribution whose session it has taken over.
    pub(crate) follows: Option<String>,
    /// The text of `status.issue` that a writer has vouched for.
    pub(crate) admitted: Option<Admitted>,
    /// Those of its session.
    #[serde(skip_serializing_if = "crate::referred::Threads::is_empty")]
    pub(crate) threads: crate::referred::Threads,
    pub(crate) requester: String,
    /// The one that the label has named.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub profile: String,
    /// The events that have asked for something.
    pub(crate) heard: BTreeMap<ThreadId, Heard>,
    /// The events that have become `remarks`.
    pub(crate) noted: BTreeMap<ThreadId, Heard>,
    /// A *remark* is what a writer has said without addressing the bot. It wakes nobody, and goes with the next message.
    pub(crate) remarks: Vec<String>,
    pub(crate) rest: Option<Rest>,
    pub(crate) waiting: Vec<Message>,
    /// The last message that the session was given, without its text, until the answer is published.
    pub(crate) answering: Option<Message>,
    /// How often in a row the session was woken by no person.
    pub(crate) rounds: u32,

    /// The work that was looked at last, and `Contribution::requests` at that time.
    #[serde(rename = "examined_revision")]
    pub(crate) examined: Revision,
    pub(crate) requests_served: u32,
    /// The session must run to commit or merge, with or without a message.
    pub(crate) needs_run: bool,
    /// A person's turn has changed files, and they have not reached the branch yet.
    pub(crate) has_unpushed_turn: bool,
    /// `None` once the session may have work that is not pushed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) published_work: Option<PublishedWork>,
    pub(crate) merges_base: bool,
    /// That run is only for its checks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) only_checks: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) resting_commit: Option<RestingCommit>,
    /// `None` without checks, and for a push whose checks were not recorded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) pushed_checks: Option<PushedChecks>,
    /// How often in a row its files were not fit to be pushed.
    pub(crate) attempts: u32,
    /// Digests of what a person has allowed to be pushed.
    pub(crate) approved: BTreeSet<String>,
    pub(crate) head: Head,
    /// The newest commits that the cluster has set out to push. Only they may be replaced (rule G2).
    pub(crate) own_commits: Vec<String>,
    /// By pushed head, the session's own id of it.
    pub(crate) sources: BTreeMap<String, String>,
    /// The session's own id of what was published last elsewhere: on an author's branch, or by the contribution that this follows.
    pub(crate) published_elsewhere: Option<String>,
    /// The head that the forge has merged. A push can have come too late for that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) merged_head: Option<String>,
    /// `None` unless there is more to say about the merge.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) delivery: Option<crate::arrival::Delivery>,
    /// The head that the last push has set out to replace.
    pub(crate) replaced: Option<String>,
    /// Why the session must undo its rewrite of the branch.
    pub(crate) refused_rewrite: Option<String>,
    #[serde(skip_serializing_if = "Upkeep::is_empty")]
    pub(crate) upkeep: Upkeep,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) stack: Option<crate::Stack>,
    #[serde(skip_serializing_if = "crate::stack::Blockers::is_empty")]
    pub(crate) blockers: crate::stack::Blockers,
    /// The commits that a writer other than the requester has approved.
    pub(crate) approved_commits: BTreeSet<String>,
    /// Who has requested changes, and is asked again when those are ready.
    pub(crate) rereviewers: BTreeSet<String>,

    pub(crate) obstacle: Option<Obstacle>,
    /// The key of the obstacle that the inbox has or had.
    pub(crate) asked: String,
    /// How often a person has had it try again.
    pub(crate) retries: u32,
    /// The budget that has run out. Any other lets the work go on.
    pub(crate) spent_budget: Option<Budget>,
    pub(crate) relayed: Option<Relayed>,
    /// The keys of the comments that end in a question which holds up nothing, until a person speaks.
    pub(crate) closing_questions: BTreeSet<String>,
    /// The id of the plan that waits for approval, once its comment is queued.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) shown_plan: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) plan_step: Option<crate::PlanStep>,
    /// Why the last attempt at git or at a write has failed. It is tried again.
    pub(crate) problem: String,

    /// See [`stratavore_model::forge::outcome::Measures`], also for the next.
    pub(crate) has_persons_commit: bool,
    pub(crate) stuck_causes: BTreeSet<StuckCause>,

    /// The newest merge checks of its target that were started through it. They outlast it.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) merge_checks: Vec<Record>,
    /// The first failing commit of its target, if that was said on its pull request.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) told_red: Option<String>,

    pub(crate) report: Report,
    pub(crate) outbox: Outbox,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Admitted {
    pub(crate) digest: String,
    pub(crate) at: Time,
}

/// Why nothing happens until a person speaks.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Rest {
    Answered,
    StoppedBy(String),
}

/// The question of the running session that is shown on the forge.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Relayed {
    pub(crate) id: String,
    pub(crate) is_permission: bool,
    pub(crate) is_answered: bool,
    /// What its comment says once it has ended, below the line that says how.
    #[serde(default)]
    pub(crate) ending: Option<Comment>,
}

/// The newest commit of the pull request, and what is known about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    pub(crate) commit: String,
    pub(crate) previous: String,
    pub(crate) since_ms: u64,
    pub(crate) ci: Ci,
    pub(crate) conflicts: bool,
    /// CI has last failed on an earlier head, so its silence is no success.
    pub(crate) follows_failure: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) standing: Option<Box<Standing>>,
    /// The model was told that it fails on the target.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_repair_asked: bool,
    /// It is somebody else's commit, and the session was asked to check it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_check_asked: bool,
}

/// What the description says about the session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) session: String,
    /// In Markdown, like `checks`.
    pub(crate) story: String,
    pub(crate) checks: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) warnings: Vec<String>,
    /// `story` is a person's.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_story_chosen: bool,
    /// Set from the first run on that has been assessed.
    pub(crate) assessed: Option<Assessed>,
    /// What was pushed last to an author's own branch. Its status follows the dismissal of warnings.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) assessed_for_author: Option<Assessed>,
    /// The writers' current approvals, by the id of their review.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) approvals: BTreeMap<String, Approval>,
    /// The key of the last comment that has shown `assessed`.
    pub(crate) assessment_comment: Option<String>,
    pub(crate) title: Option<String>,
    /// The change settles only a part of its issue.
    pub(crate) is_partial: bool,
    /// See [`crate::Session::has_next_step`].
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_next_step: bool,
    /// Set if the last push has moved it within a stack.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) moved: Option<crate::stack::Moved>,
    /// The last push has undone all changes.
    pub(crate) is_empty: bool,
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_preview: bool,
    /// In Markdown.
    pub(crate) images: Vec<String>,
    /// Digests of the host's notes that were said where the work was asked for.
    pub(crate) told: BTreeSet<String>,
    /// The same for the contribution's own pull request.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) told_reviewers: BTreeSet<String>,
    /// Digests of the model's answer and later replies, as they were when its work was published last.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) known_replies: BTreeSet<String>,
    /// See [`crate::Session::limit_warning`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) limit_warning: Option<String>,
    /// See [`crate::Session::setup_advice`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) setup_advice: Option<String>,
    /// See [`crate::Session::setup_pull`]. It stays when the project gets a newer setup task.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) setup_pull: Option<u64>,
    /// See [`crate::Session::minutes`].
    pub(crate) minutes: u64,
    pub(crate) cost: Cost,
    /// Meters are deleted after a month, so `cost` adds up what they have gained.
    pub(crate) metered: Cost,
}

/// A text for the model, frozen when its cause was read.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Message {
    pub(crate) id: String,
    pub(crate) cause: Cause,
    pub(crate) text: String,
    /// It needs a guarded session, until a person passes it on (rule G5).
    pub(crate) is_from_forge: bool,
    /// It is no conversation, so a turn that changes nothing must say why.
    #[serde(default)]
    pub(crate) expects_change: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// `person` is a user of the cluster, and `name` is how commits call them. `thread` is `None` for the inbox.
    Person {
        person: String,
        name: String,
        thread: Option<ThreadId>,
    },
    Ci,
    /// The base must be merged.
    Conflict,
    /// A merge has left conflicts in a live session's tree.
    Merge,
}

/// Why a contribution is stuck (rule G6).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Obstacle {
    pub(crate) kind: ObstacleKind,
    pub(crate) reason: String,
    /// It holds for this work only. `None` until the next step fills it in.
    pub(crate) revision: Option<Revision>,
    /// The model's last answer, or the text that waits to be passed on.
    pub(crate) quote: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ObstacleKind {
    /// Trying again repeats what the cluster did.
    Refusal,
    /// Trying again tells the model to go on.
    Unfinished,
    /// It goes away by itself with another head, or when CI passes and nothing conflicts.
    Head,
    Approval(BTreeSet<String>),
    PassOn,
    /// The pull request below it was closed.
    ClosedParent,
    /// Only new words help.
    Silence,
}

impl Cause {
    pub(crate) const fn is_person(&self) -> bool {
        matches!(self, Self::Person { .. })
    }
}

impl Obstacle {
    pub(crate) fn key(&self, head: &Head) -> String {
        let revision = self.revision.as_ref().map(Revision::to_text).unwrap_or_default();
        digest(&[self.reason.as_str(), &revision, &self.quote, &head.commit].join("\n"))
    }
}

impl Contribution {
    /// Whether its session works on somebody's pull request, and has no branch of its own.
    #[must_use]
    pub fn is_on_persons_branch(record: &ContributionRecord) -> bool {
        let notes = serde_json::from_str::<Notes>(&record.notes).unwrap_or_default();
        notes.is_about_pull_request && record.status.pushed.is_empty()
    }

    /// # Errors
    /// As [`Notes::from_json`].
    pub fn of_row(row: &ContributionRecord) -> serde_json::Result<Self> {
        Ok(Self {
            id: row.id.clone(),
            revision: row.revision,
            session: row.sessions.last().copied(),
            requests: row.requests,
            is_scheduled: !row.schedule.is_empty(),
            wording: row.wording.as_deref().cloned().unwrap_or_default(),
            status: row.status.clone(),
            notes: Notes::from_json(&row.notes, row.status.issue)?,
        })
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.status.state.is_open()
    }

    #[must_use]
    pub const fn is_stopped(&self) -> bool {
        matches!(self.notes.rest, Some(Rest::StoppedBy(_)))
    }

    /// How commits call the person who has asked for it. Empty if the forge does not know them.
    #[must_use]
    pub fn requester(&self) -> &str {
        &self.notes.requester
    }

    /// The id of the session's question that is shown on the forge.
    #[must_use]
    pub fn relayed_question(&self) -> Option<&str> {
        self.notes.relayed.as_ref().map(|relayed| relayed.id.as_str())
    }

    /// Where it was asked for.
    pub(crate) fn origin(&self) -> Option<ThreadId> {
        let id = if self.notes.is_about_pull_request { ThreadId::pull_request } else { ThreadId::issue };
        (self.status.issue > 0).then(|| id(self.status.issue))
    }

    /// That of a new session, after its project's.
    #[must_use]
    pub fn session_name(&self, forge: &ForgeRecord) -> String {
        let key = dialect_of(forge).key(self.origin().unwrap_or_default());
        if key.starts_with(char::is_numeric) { format!("issue-{key}") } else { key }
    }

    pub(crate) fn pull_request(&self) -> Option<ThreadId> {
        (self.status.number > 0).then(|| ThreadId::pull_request(self.status.number))
    }

    /// Where it speaks on the forge.
    pub(crate) fn thread(&self) -> Option<ThreadId> {
        self.pull_request().or_else(|| self.origin())
    }

    pub(crate) fn has_person_waiting(&self) -> bool {
        self.notes.waiting.iter().any(|message| message.cause.is_person())
    }

    pub(crate) fn pushed_from(&self) -> Option<&String> {
        let pushed = &self.status.pushed;
        if pushed.is_empty() {
            self.notes.published_elsewhere.as_ref()
        } else {
            self.notes.sources.get(pushed).or(Some(pushed))
        }
    }

    /// Without the author, whom the forge knows.
    #[must_use]
    pub fn commit_rules(&self, setting: &Setting) -> CommitRules {
        let has_branch = !self.status.pushed.is_empty();
        CommitRules {
            author: None,
            signs_off: setting.forge.rules.signs_off,
            runs_hooks: !setting.forge.rules.skips_hooks,
            may_rewrite: has_branch && self.notes.refused_rewrite.is_none(),
            rebases: self.notes.upkeep.host_rebases(),
            pushed_from: self.pushed_from().cloned(),
            follows_base: !has_branch && self.origin().is_some(),
            target: self.notes.target.clone(),
            reviews: self.notes.review_of.is_some(),
            merged: None,
            stack: self.notes.stack.as_ref().map(crate::Stack::rules),
        }
    }

    /// See [`stratavore_journal::publishing::MergedPull::commits`].
    #[must_use]
    pub fn merged_commits(&self) -> Vec<String> {
        let pushed = &self.status.pushed;
        let head = self.notes.merged_head.as_ref().unwrap_or(pushed);
        let mut commits = vec![head];
        // Otherwise the last push is that head, or has come after the merge.
        if !self.notes.own_commits.contains(head) {
            commits.push(pushed);
        }
        let sources = commits.iter().filter_map(|commit| self.notes.sources.get(*commit));
        commits.iter().copied().chain(sources).filter(|commit| !commit.is_empty()).cloned().collect()
    }

    /// Whether so many others are being made or wait for a review that this one must not begin. Those that were asked for earlier go first.
    pub(crate) fn is_at_cap(
        &self,
        setting: &Setting,
        all: impl FnOnce() -> Vec<std::sync::Arc<Self>>,
    ) -> bool {
        let Some(cap) = setting
            .forge
            .rules
            .open_max
            .filter(|_| self.session.is_none() && !self.notes.is_about_pull_request)
        else {
            return false;
        };
        let counts = |other: &Self| match other.pull_request() {
            Some(_) => other.is_open() && other.status.review != ReviewSummary::Approved,
            None => {
                other.status.state == ContributionState::Working
                    && !other.notes.is_about_pull_request
                    && (other.session.is_some()
                        || (other.notes.began_ms, other.status.issue)
                            < (self.notes.began_ms, self.status.issue))
            }
        };
        all().iter().filter(|other| counts(other)).count() >= cap as usize
    }

    pub(crate) fn block(&mut self, kind: ObstacleKind, reason: &str, quote: &str) {
        let (reason, quote) = (
            messages::cut(reason, messages::REASON_BYTES_MAX),
            messages::cut(quote, messages::ANSWER_BYTES_MAX),
        );
        self.notes.obstacle = Some(Obstacle { kind, reason, revision: None, quote });
    }

    pub(crate) fn end(&mut self, state: ContributionState, reason: &str) {
        if self.is_open() {
            (self.status.state, self.status.detail) = (state, reason.into());
            self.notes.obstacle = None;
        }
    }

    pub(crate) fn queue(&mut self, mut message: Message) {
        let (key, waiting) = (format!("size-{}", message.id), &self.notes.waiting);
        let bytes: usize = waiting.iter().map(|other| other.text.len()).sum();
        if waiting.len() >= WAITING_MAX || bytes >= WAITING_BYTES_MAX {
            return self.say(self.thread(), key, messages::TOO_MANY.into());
        }
        if message.text.len() > MESSAGE_BYTES_MAX {
            message.text = messages::cut(&message.text, MESSAGE_BYTES_MAX) + messages::CUT_FOR_MODEL;
            self.say(self.thread(), key, messages::TOO_LONG.into());
        }
        if message.cause.is_person() {
            (self.notes.obstacle, self.notes.rounds, self.notes.attempts) = (None, 0, 0);
            self.notes.rest = None;
            self.notes.closing_questions.clear();
            self.notes.upkeep.allow_another_rebase();
            self.notes.relayed.iter_mut().for_each(|question| question.is_answered = true);
        }
        // Nobody passes on what their question did not show. What is wrong with the head holds up no other work on it.
        self.notes
            .obstacle
            .take_if(|obstacle| matches!(obstacle.kind, ObstacleKind::PassOn | ObstacleKind::Head));
        self.notes.waiting.push(message);
    }

    /// Queues what no person has written. The revision makes its id new, except after a restore, which repeats revisions.
    /// There the head tells two notices apart.
    pub(crate) fn queue_notice(&mut self, cause: Cause, text: String) {
        let Head { commit, since_ms, .. } = &self.notes.head;
        let id = digest(&format!("{} {} {commit} {since_ms} {text}", self.id, self.revision));
        self.queue(Message { id, is_from_forge: cause == Cause::Ci, cause, text, expects_change: true });
    }
}
