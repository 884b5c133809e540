//! A contribution as the leader sees it: its row, with the notes parsed.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_model::forge::{ContributionRecord, ContributionState, ContributionStatus};
use uuid::Uuid;

use crate::event_reader::Heard;
use crate::facts::Cost;
use crate::marker::digest;
use crate::messages;
use crate::outbox::Outbox;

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
    pub status: ContributionStatus,
    pub notes: Notes,
}

/// What the leader remembers of a contribution. Later releases read this, so a field keeps its name and meaning.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notes {
    /// `status.issue` is somebody's pull request, whose branch is the base.
    pub(crate) is_about_pull: bool,
    pub(crate) requester: String,
    /// The one that the label has named.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub profile: String,
    /// By the number of the issue or pull request.
    pub(crate) heard: BTreeMap<u64, Heard>,
    pub(crate) waiting: Vec<Message>,
    /// The last message that the session was given, without its text, until the answer is published.
    pub(crate) answering: Option<Message>,
    /// How often in a row the session was woken by no person.
    pub(crate) rounds: u32,

    /// The session's stage whose files were looked at last, and `Contribution::requests` at that time.
    pub(crate) examined: String,
    pub(crate) requests_served: u32,
    /// The session must run to commit or merge, with or without a message.
    pub(crate) needs_run: bool,
    pub(crate) merges_base: bool,
    /// How often in a row its files were not fit to be pushed.
    pub(crate) attempts: u32,
    /// Digests of what a person has allowed to be pushed.
    pub(crate) approved: BTreeSet<String>,
    pub(crate) head: Head,

    pub(crate) obstacle: Option<Obstacle>,
    /// The key of the obstacle that the inbox has or had.
    pub(crate) asked: String,
    /// Why the last attempt at git or at a write has failed. It is tried again.
    pub(crate) problem: String,

    pub(crate) report: Report,
    pub(crate) outbox: Outbox,
}

/// The newest commit of the pull request, and what is known about it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Head {
    pub(crate) commit: String,
    pub(crate) previous: String,
    pub(crate) since_ms: u64,
    pub(crate) is_green: bool,
    /// Whether the failure of CI has been acted on.
    pub(crate) is_red: bool,
    pub(crate) conflicts: bool,
}

/// What the description says about the session.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Report {
    pub(crate) session: String,
    /// In Markdown, like `checks`.
    pub(crate) story: String,
    pub(crate) checks: String,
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
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Cause {
    /// `person` is a user of the cluster, and `name` is how commits call them. `thread` is 0 for the inbox.
    Person {
        person: String,
        name: String,
        thread: u64,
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
    /// It holds for this stage of the session only. `None` until the next step fills it in.
    pub(crate) stage: Option<String>,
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
        digest(
            &[&self.reason, self.stage.as_deref().unwrap_or_default(), &self.quote, &head.commit].join("\n"),
        )
    }
}

impl Notes {
    #[must_use]
    pub fn to_json(&self) -> String {
        // Strings and numbers cannot fail.
        serde_json::to_string(self).unwrap_or_default()
    }

    /// # Errors
    /// A later release has written them. Going on without them would repeat what they remember.
    pub fn from_json(json: &str) -> serde_json::Result<Self> {
        if json.is_empty() { Ok(Self::default()) } else { serde_json::from_str(json) }
    }
}

impl Contribution {
    /// # Errors
    /// As [`Notes::from_json`].
    pub fn of_row(row: &ContributionRecord) -> serde_json::Result<Self> {
        Ok(Self {
            id: row.id.clone(),
            revision: row.revision,
            session: row.sessions.last().copied(),
            requests: row.requests,
            is_scheduled: !row.schedule.is_empty(),
            status: row.status.clone(),
            notes: Notes::from_json(&row.notes)?,
        })
    }

    pub(crate) const fn is_open(&self) -> bool {
        self.status.state.is_open()
    }

    /// Where it speaks on the forge; 0 if nowhere yet.
    pub(crate) const fn thread(&self) -> u64 {
        if self.status.number > 0 { self.status.number } else { self.status.issue }
    }

    pub(crate) fn block(&mut self, kind: ObstacleKind, reason: &str, quote: &str) {
        let (reason, quote) = (
            messages::cut(reason, messages::REASON_BYTES_MAX),
            messages::cut(quote, messages::ANSWER_BYTES_MAX),
        );
        self.notes.obstacle = Some(Obstacle { kind, reason, stage: None, quote });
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
        }
        // Nobody passes on what their question did not show.
        self.notes.obstacle.take_if(|obstacle| obstacle.kind == ObstacleKind::PassOn);
        self.notes.waiting.push(message);
    }

    /// Queues what no person has written. The revision makes its id new, except after a restore, which repeats revisions.
    /// There the head tells two notices apart.
    pub(crate) fn queue_notice(&mut self, cause: Cause, text: String) {
        let Head { commit, since_ms, .. } = &self.notes.head;
        let id = digest(&format!("{} {} {commit} {since_ms} {text}", self.id, self.revision));
        self.queue(Message { id, is_from_forge: cause == Cause::Ci, cause, text });
    }
}
