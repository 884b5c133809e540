//! Decides what a contribution writes to the forge next (rule G3). Comments wait in its row. The status comment and the description follow
//! from the row, and are written whenever they would differ.

use serde::{Deserialize, Serialize};
use stratavore_forge::{NewPullRequest, WRITE_TIMEOUT, text};
use stratavore_model::forge::ContributionState;

use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::Setting;
use crate::marker::{Memo, digest, marker};
use crate::messages;

/// A leader begins a write within this time of its claim, or not at all.
pub(crate) const BEGIN_MS: u64 = 5_000;
/// After this long, a write that has not appeared never will. A forge may finish one after its client has given up.
const SETTLE_MS: u64 = BEGIN_MS + 3 * WRITE_TIMEOUT.as_secs() * 1000;
const STATUS: &str = "status";
pub(crate) const DESCRIPTION: &str = "description";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outbox {
    comments: Vec<Comment>,
    /// When a leader last set out to create something, until that is known to exist.
    claimed_at_ms: Option<u64>,
    /// The key of what it set out to create.
    claimed: String,
    status_comment: u64,
    /// Digests of the texts as they were written last.
    status: String,
    description: String,
    pub(crate) is_marked_ready: bool,
    pub(crate) has_taken_leave: bool,
    /// All is written, for good.
    is_sealed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comment {
    pub(crate) thread: u64,
    pub(crate) key: String,
    pub(crate) text: String,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    Comment(Comment),
    Open(NewPullRequest),
    EditStatus {
        id: u64,
        text: String,
    },
    EditDescription(String),
    MarkReady,
    /// Nothing is left to write.
    Seal,
}

/// What exists on the forge after a write.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Receipt {
    /// The id of a comment, or the number of a pull request.
    pub(crate) id: u64,
    pub(crate) url: String,
    /// An earlier attempt has made it, perhaps with another text.
    pub(crate) was_there: bool,
}

impl Write {
    /// The key of a write that creates something, and so must not be repeated.
    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Comment(comment) => Some(&comment.key),
            Self::Open(_) => Some(DESCRIPTION),
            _ => None,
        }
    }
}

impl Outbox {
    pub(crate) const fn reopen(&mut self) {
        (self.has_taken_leave, self.is_sealed) = (false, false);
    }

    pub(crate) fn claim(&mut self, key: &str, now_ms: u64) {
        (self.claimed, self.claimed_at_ms) = (key.into(), Some(now_ms));
    }

    pub(crate) fn release(&mut self, key: Option<&str>) {
        if key == Some(self.claimed.as_str()) {
            (self.claimed, self.claimed_at_ms) = (String::new(), None);
        }
    }

    /// Whether an earlier attempt may still arrive. A clock that was set back does not hold it up.
    pub(crate) fn is_unsettled(&self, now_ms: u64) -> bool {
        self.claimed_at_ms.is_some_and(|at| now_ms.abs_diff(at) < SETTLE_MS)
    }
}

impl Contribution {
    /// A key is used once in the life of a contribution. Thread 0 is nowhere.
    pub(crate) fn say(&mut self, thread: u64, key: String, text: String) {
        let comments = &mut self.notes.outbox.comments;
        if thread > 0 && comments.iter().all(|other| other.key != key) {
            comments.push(Comment { thread, text: text + "\n\n" + &marker(&self.id, &key), key });
        }
    }

    /// A text that the cluster keeps up to date, between its marker and its memo.
    fn framed(&self, key: &str, text: &str, setting: &Setting) -> String {
        let (status, notes, is_status) = (&self.status, &self.notes, key == STATUS);
        let memo = Memo {
            id: self.id.clone(),
            session: self.session,
            requester: notes.requester.clone(),
            issue: status.issue,
            number: if is_status { status.number } else { 0 },
            is_about_pull: notes.is_about_pull,
            branch: status.branch.clone(),
            base: status.base.clone(),
            pushed: if is_status { "" } else { &status.pushed }.into(),
            has_ended: !self.is_open(),
            heard: notes
                .heard
                .get(if is_status { &status.issue } else { &status.number })
                .cloned()
                .unwrap_or_default(),
        };
        format!("{}\n\n{text}\n\n{}", marker(&self.id, key), memo.write(&setting.forge))
    }

    pub(crate) fn next_write(&self, setting: &Setting) -> Option<Write> {
        let (outbox, number) = (&self.notes.outbox, self.status.number);
        if outbox.is_sealed {
            return None;
        }
        let status = self.framed(STATUS, &messages::status(self, setting), setting);
        let body = self.framed(DESCRIPTION, &messages::description(self, setting), setting);
        let is_status_due = self.status.issue > 0 && digest(&status) != outbox.status;
        let is_refused =
            self.notes.obstacle.as_ref().is_some_and(|obstacle| obstacle.kind == ObstacleKind::Refusal);
        // After a restore, the description has more than the row until the session's files have been looked at.
        let has_story = !self.notes.report.story.is_empty();
        Some(if is_status_due && outbox.status_comment == 0 {
            Write::Comment(Comment { thread: self.status.issue, key: STATUS.into(), text: status })
        } else if number == 0 && has_story && self.is_open() && !is_refused {
            let title = Some(text::inert_title(&self.status.title))
                .filter(|title| !title.is_empty())
                .unwrap_or_else(|| self.notes.report.session.clone());
            Write::Open(NewPullRequest {
                branch: self.status.branch.clone(),
                base: self.status.base.clone(),
                title,
                body,
            })
        } else if number > 0 && has_story && digest(&body) != outbox.description {
            Write::EditDescription(body)
        } else if is_status_due {
            Write::EditStatus { id: outbox.status_comment, text: status }
        } else if let Some(comment) = outbox.comments.first() {
            Write::Comment(comment.clone())
        } else if self.status.state == ContributionState::Draft
            && self.notes.head.is_green
            && !self.notes.head.conflicts
            && !outbox.is_marked_ready
        {
            Write::MarkReady
        } else {
            return outbox.has_taken_leave.then_some(Write::Seal);
        })
    }

    pub(crate) fn opened(&mut self, number: u64, url: &str, now_ms: u64) {
        if self.status.number == 0 {
            // Most CI begins only now.
            self.notes.head.since_ms = now_ms;
            // The issue may have been closed meanwhile.
            self.notes.outbox.reopen();
        }
        (self.status.number, self.status.url) = (number, url.into());
        self.notes.outbox.release(Some(DESCRIPTION));
    }

    pub(crate) fn wrote(&mut self, write: &Write, receipt: &Receipt, now_ms: u64) {
        let written = |text: &str| if receipt.was_there { String::new() } else { digest(text) };
        self.notes.problem.clear();
        let outbox = &mut self.notes.outbox;
        outbox.release(write.key());
        match write {
            Write::Comment(Comment { key, text, .. }) if key == STATUS => {
                (outbox.status_comment, outbox.status) = (receipt.id, written(text))
            }
            Write::Comment(comment) => outbox.comments.retain(|other| other.key != comment.key),
            Write::EditStatus { text, .. } => outbox.status = digest(text),
            Write::EditDescription(text) => outbox.description = digest(text),
            Write::MarkReady => outbox.is_marked_ready = true,
            Write::Seal if outbox.has_taken_leave => {
                (outbox.is_sealed, self.notes.report.story) = (true, String::new())
            }
            Write::Seal => {}
            Write::Open(new) => {
                outbox.description = written(&new.body);
                self.opened(receipt.id, &receipt.url, now_ms);
            }
        }
    }

    /// The forge has said no for good, or what was to be written to `is_gone`.
    pub(crate) fn write_refused(&mut self, write: &Write, reason: &str, is_gone: bool, now_ms: u64) {
        self.notes.outbox.release(write.key());
        match write {
            // Somebody has deleted it, and a new one takes its place.
            Write::EditStatus { .. } if is_gone => return self.notes.outbox.status_comment = 0,
            Write::Comment(comment) if is_gone && comment.key == STATUS => {
                self.status.issue = 0;
                if self.status.number == 0 {
                    self.end(ContributionState::Closed, messages::ISSUE_GONE);
                }
                return;
            }
            Write::Open(_) | Write::MarkReady => self.notes.obstacle = None,
            _ => self.wrote(write, &Receipt::default(), now_ms),
        }
        // The comment about an obstacle may be refused too, and must not cause another.
        if self.notes.obstacle.is_none() {
            self.block(ObstacleKind::Refusal, &messages::write_refused(write, reason), "");
        }
    }
}
