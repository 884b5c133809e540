//! Issues and pull requests, as they are on every forge.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::Time;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum ThreadKind {
    #[default]
    Issue,
    PullRequest,
}

/// A forge may number its issues and its pull requests apart. This is stored as `#7` for an issue, and as `!7` for a pull request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct ThreadId {
    pub number: u64,
    pub kind: ThreadKind,
}

impl ThreadId {
    #[must_use]
    pub const fn issue(number: u64) -> Self {
        Self { number, kind: ThreadKind::Issue }
    }

    #[must_use]
    pub const fn pull_request(number: u64) -> Self {
        Self { number, kind: ThreadKind::PullRequest }
    }
}

impl From<ThreadId> for String {
    fn from(id: ThreadId) -> Self {
        format!("{}{}", if id.kind == ThreadKind::Issue { '#' } else { '!' }, id.number)
    }
}

impl TryFrom<String> for ThreadId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        match text.strip_prefix('!') {
            Some(number) => number.parse().map(Self::pull_request),
            None => text.trim_start_matches('#').parse().map(Self::issue),
        }
    }
}

/// What an issue waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Blocker {
    Thread(ThreadId),
    InOtherRepository,
}

/// One text in a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Post {
    pub thread: ThreadId,
    pub kind: PostKind,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PostKind {
    Opening,
    Comment(u64),
    Review(u64),
    LineComment(u64),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Attachment {
    pub name: String,
    pub url: String,
    pub created_at: Time,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct User {
    pub login: String,
    pub is_bot: bool,
}

/// Who can read a thread.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Audience {
    /// Whoever can read the other threads of its kind.
    #[default]
    Usual,
    /// It is confidential, but not to anybody who can read branches and pull requests.
    ReadersOfCode,
    /// A branch or a pull request would show it to more people.
    Confidential,
}

/// An issue or a pull request, with all that has happened on it. Texts are as their authors wrote them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Thread {
    pub id: ThreadId,
    pub url: String,
    /// Without a prefix that marks a draft.
    pub title: String,
    pub body: String,
    pub author: User,
    pub created_at: Time,
    /// `None` while it is open.
    pub closed_at: Option<Time>,
    pub labels: Vec<String>,
    pub assignees: Vec<String>,
    /// The branch that an issue is about, where the forge has a field for that.
    pub branch: Option<String>,
    /// The oldest first.
    pub events: Vec<Event>,
    /// The ids of the comments of each *discussion*: a comment that is not on lines and invites replies, with those.
    pub discussions: Vec<BTreeSet<u64>>,
    pub audience: Audience,
    pub pull_request: Option<PullRequest>,
}

impl Thread {
    #[must_use]
    pub const fn is_open(&self) -> bool {
        self.closed_at.is_none()
    }

    /// Each with the review that has it, the oldest first.
    pub fn line_comments(&self) -> impl DoubleEndedIterator<Item = (&Event, &LineComment)> {
        self.events.iter().flat_map(|event| event.line_comments().iter().map(move |comment| (event, comment)))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PullRequest {
    pub branch: String,
    pub head: String,
    pub base: String,
    pub is_from_fork: bool,
    pub is_draft: bool,
    pub is_merged: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Event {
    /// Unique among the repository's events of its kind.
    pub id: u64,
    pub by: User,
    /// For a review, when it was submitted.
    pub at: Time,
    /// Later than `at` if it was edited.
    pub changed_at: Time,
    pub kind: EventKind,
}

impl Event {
    #[must_use]
    pub fn line_comments(&self) -> &[LineComment] {
        if let EventKind::Review { comments, .. } = &self.kind { comments } else { &[] }
    }

    /// All its texts.
    pub fn posts(&self) -> impl Iterator<Item = (PostKind, &str)> {
        let own = match &self.kind {
            EventKind::Opened(body) => Some((PostKind::Opening, body.as_str())),
            EventKind::Comment(body) => Some((PostKind::Comment(self.id), body.as_str())),
            EventKind::Review { body, .. } if !body.is_empty() => {
                Some((PostKind::Review(self.id), body.as_str()))
            }
            _ => None,
        };
        own.into_iter().chain(
            self.line_comments()
                .iter()
                .map(|comment| (PostKind::LineComment(comment.id), comment.body.as_str())),
        )
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum EventKind {
    /// The thread's own text. It is not among [`Thread::events`].
    Opened(String),
    Labelled(String),
    Unlabelled(String),
    Assigned(String),
    Unassigned(String),
    /// From the user with this login, like the next.
    ReviewRequested(String),
    ReviewRequestRemoved(String),
    /// A merge queue has let the pull request go.
    Dequeued,
    Comment(String),
    /// A comment that some readers of its thread cannot see. It is not among [`Event::posts`].
    InternalNote(String),
    /// Only once it is submitted. A later reply to one of its comments is a review of its own, by the author of the reply.
    Review {
        state: ReviewState,
        commit: Option<String>,
        body: String,
        comments: Vec<LineComment>,
    },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReviewState {
    Approved,
    ChangesRequested,
    /// Also a review that was dismissed.
    Commented,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Side {
    #[default]
    New,
    /// Lines that the pull request removes.
    Old,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    pub path: String,
    /// The first and the last. `None` for the whole file.
    pub lines: Option<(u64, u64)>,
    pub side: Side,
}

impl std::fmt::Display for Place {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.lines {
            None => f.write_str(&self.path),
            Some((first, last)) if first == last => write!(f, "{}:{last}", self.path),
            Some((first, last)) => write!(f, "{}:{first}-{last}", self.path),
        }
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LineComment {
    pub id: u64,
    /// The id of the first comment of its *review thread*: a comment on lines, with the replies to it.
    pub review_thread: u64,
    pub place: Place,
    /// The diff up to the last line, as its author saw it.
    pub hunk: Option<String>,
    /// The lines are known to have changed since.
    pub is_outdated: bool,
    pub body: String,
}
