//! Decides what a contribution writes to the forge next (rule G3). Comments wait in its row. The status comment and the description follow
//! from the row, and are written whenever they would differ.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use stratavore_forge::{NewPullRequest, Place, StatusState, ThreadId, Update, Upload, text};
use stratavore_journal::publishing::Image;
use stratavore_model::forge::ContributionState;

use crate::ci::Drafts;
use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::Setting;
use crate::marker::{Memo, digest, marker, sealed_footer, sealed_prose};
use crate::messages::{self, for_forge, paragraphs};

/// A leader begins a write within this time of its claim, or not at all.
pub(crate) const BEGIN_MS: u64 = 5_000;
/// A leader gives a write up once its claim is this old. It renews the claim while it waits for the forge.
pub(crate) const HOLD_MS: u64 = 20_000;
/// After this long, a write that has not appeared never will. A forge may finish one after its client has given up.
const SETTLE_MS: u64 = HOLD_MS + 30_000;
const IMAGES_MAX: usize = 4;
const STATUS: &str = "status";
pub(crate) const DESCRIPTION: &str = "description";

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Outbox {
    comments: Vec<Comment>,
    /// New texts, without their markers, for the comments with these keys.
    pub(crate) edits: Vec<Comment>,
    updates: Vec<Update>,
    screenshots: Vec<Screenshot>,
    /// The ids of the last turn's screenshots.
    known_screenshots: Vec<String>,
    /// A comment that waits for the pull request, since there is no other thread.
    pub(crate) opening_note: Option<String>,
    /// The agent's last messages that wait for the pull request, each with its key.
    pub(crate) opening_answers: Vec<(String, String)>,
    /// When a leader last set out to create something, until that is known to exist.
    claimed_at_ms: Option<u64>,
    /// The key of what it set out to create.
    claimed: String,
    status_comment: u64,
    /// Digests of the texts as they were written last.
    status: String,
    description: String,
    prose: Option<String>,
    /// The title that was written last, or that a person's has won against.
    pub(crate) title: Option<String>,
    /// By name, the commit statuses that were written last.
    pub(crate) statuses: BTreeMap<String, Update>,
    pub(crate) has_asked_for_review: bool,
    pub(crate) is_marked_ready: bool,
    pub(crate) drafts: Drafts,
    #[serde(rename = "has_taken_leave")]
    pub(crate) has_posted_closing_comment: bool,
    /// All is written, for good.
    is_sealed: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Comment {
    pub(crate) thread: ThreadId,
    pub(crate) key: String,
    pub(crate) text: String,
    #[serde(default)]
    pub(crate) placement: Placement,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Placement {
    #[default]
    Thread,
    /// In the review thread with this id.
    Reply(u64),
    Review {
        commit: String,
        comments: Vec<(Place, String)>,
    },
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Screenshot {
    /// The digest by which it is found in the session's journal.
    pub(crate) id: String,
    pub(crate) name: String,
    /// `None` for the description.
    pub(crate) thread: Option<ThreadId>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Write {
    Comment(Comment),
    EditComment(Comment),
    Open(NewPullRequest),
    EditStatus {
        thread: ThreadId,
        id: u64,
        text: String,
    },
    EditDescription {
        text: String,
        prose: Option<String>,
    },
    EditTitle(String),
    Update(Update),
    Upload(ThreadId, Screenshot),
    MarkReady,
    MarkDraft,
    /// See [`crate::ci::Lift`].
    Lift {
        starts_ci: bool,
    },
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
    /// A person's edit has won.
    pub(crate) is_overruled: bool,
    /// A person has taken the cluster's part out of the description.
    pub(crate) lacks_footer: bool,
    pub(crate) upload: Option<Upload>,
    /// Why the forge has not started CI.
    pub(crate) ci_refusal: Option<String>,
}

impl Write {
    /// Whether an ordinary comment takes its place if the forge refuses it.
    pub(crate) fn has_fallback(&self) -> bool {
        matches!(self, Self::Update(_) | Self::Upload(..) | Self::EditComment(_))
            || matches!(self, Self::Comment(comment) if comment.placement != Placement::Thread)
    }

    /// The key of a write that creates something, and so must not be repeated.
    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Comment(comment) => Some(&comment.key),
            Self::Open(_) => Some(DESCRIPTION),
            Self::Upload(_, image) => Some(&image.id),
            _ => None,
        }
    }
}

impl Outbox {
    pub(crate) fn add(&mut self, update: Update) {
        if !self.updates.contains(&update) {
            self.updates.push(update);
        }
    }

    pub(crate) fn has_rerun(&self) -> bool {
        self.updates.iter().any(|update| matches!(update, Update::Rerun { .. }))
    }

    pub(crate) const fn reopen(&mut self) {
        (self.has_posted_closing_comment, self.is_sealed) = (false, false);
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
    /// A key is used once in the life of a contribution.
    pub(crate) fn say(&mut self, thread: Option<ThreadId>, key: String, text: String) {
        self.say_at(thread, key, text, Placement::Thread);
    }

    pub(crate) fn say_at(
        &mut self,
        thread: Option<ThreadId>,
        key: String,
        text: String,
        placement: Placement,
    ) {
        let comments = &mut self.notes.outbox.comments;
        let has_content = !text.is_empty() || matches!(placement, Placement::Review { .. });
        if let Some(thread) = thread.filter(|_| has_content && comments.iter().all(|other| other.key != key))
        {
            comments.push(Comment { thread, text: text + "\n\n" + &marker(&self.id, &key), key, placement });
        }
    }

    /// Those of a change take the place of the earlier ones in the description.
    pub(crate) fn queue_images(&mut self, thread: Option<ThreadId>, images: &[Image]) {
        let ids = Vec::from_iter(images.iter().take(IMAGES_MAX).map(|image| digest(&image.base64)));
        let outbox = &mut self.notes.outbox;
        if ids.is_empty() || std::mem::replace(&mut outbox.known_screenshots, ids.clone()) == ids {
            return;
        }
        let thread = thread.filter(|_| self.status.pushed.is_empty());
        self.notes.report.images.clear();
        outbox.screenshots.extend(ids.into_iter().zip(images).map(|(id, image)| Screenshot {
            id,
            name: messages::file_name(&image.name),
            thread,
        }));
    }

    /// A text that the cluster keeps up to date, between its marker and its memo.
    fn framed(&self, key: &str, text: &str, setting: &Setting) -> String {
        let Self { status, notes, .. } = self;
        let is_status = key == STATUS;
        let thread = if is_status { self.origin() } else { self.pull_request() };
        let memo = Memo {
            id: self.id.clone(),
            session: self.session,
            requester: notes.requester.clone(),
            issue: status.issue,
            number: if is_status { status.number } else { 0 },
            is_about_pull_request: notes.is_about_pull_request,
            began_closed: notes.began_closed,
            branch: status.branch.clone(),
            base: status.base.clone(),
            pushed: if is_status { "" } else { &status.pushed }.into(),
            pushed_from: if is_status { notes.published_elsewhere.as_ref() } else { self.pushed_from() }
                .cloned(),
            has_ended: !self.is_open(),
            stack: notes.stack.as_ref().filter(|_| !is_status).map(crate::Stack::link),
            heard: thread.and_then(|thread| notes.heard.get(&thread)).cloned().unwrap_or_default(),
        };
        format!("{}\n\n{text}\n\n{}", marker(&self.id, key), memo.write(&setting.forge))
    }

    pub(crate) fn next_write(&self, setting: &Setting) -> Option<Write> {
        let outbox = &self.notes.outbox;
        if let Some(reaction) = outbox.updates.iter().find(|update| matches!(update, Update::React(_))) {
            return Some(Write::Update(reaction.clone()));
        }
        let edit = || outbox.edits.first().cloned().map(Write::EditComment);
        let comment = || outbox.comments.first().cloned().map(Write::Comment).or_else(edit);
        if outbox.is_sealed {
            return comment();
        }
        let upload = || {
            outbox.screenshots.iter().find_map(|image| {
                Some(Write::Upload(image.thread.or_else(|| self.pull_request())?, image.clone()))
            })
        };
        let head = &self.notes.head;
        let is_settled = self.status.state == ContributionState::Draft
            && !head.needs_target()
            && !self.is_stopped()
            && self.has_sound_footing()
            && self.held_by_checks().is_none();
        if let Some(status) = self.withdrawn_pass(setting) {
            return Some(Write::Update(status));
        }
        if self.must_be_draft() {
            return Some(Write::MarkDraft);
        }
        if let Some(retarget) = self.due_retarget() {
            return Some(Write::Update(retarget));
        }
        self.next_text(setting)
            .or_else(comment)
            .or_else(upload)
            .or_else(|| {
                outbox.updates.first().cloned().or_else(|| self.next_status(setting)).map(Write::Update)
            })
            .or_else(|| head.ci.end_of_draft().filter(|_| is_settled && !outbox.is_marked_ready))
            .or_else(|| outbox.has_posted_closing_comment.then_some(Write::Seal))
    }

    /// The first of the status comment, the pull request and its title that is missing or outdated.
    fn next_text(&self, setting: &Setting) -> Option<Write> {
        let Self { notes, status, .. } = self;
        let outbox = &notes.outbox;
        let text = self.framed(STATUS, &for_forge::status(self, setting), setting);
        // After a restore, its memo is the only record of what was heard there, until that thread has been read.
        let origin =
            self.origin().filter(|thread| notes.heard.contains_key(thread) && digest(&text) != outbox.status);
        if let Some(thread) = origin.filter(|_| outbox.status_comment == 0) {
            return Some(Write::Comment(Comment {
                thread,
                key: STATUS.into(),
                text,
                placement: Placement::Thread,
            }));
        }
        let prose = for_forge::description(self, setting);
        let parts = prose
            .as_deref()
            .map(sealed_prose)
            .into_iter()
            .chain([sealed_footer(&for_forge::footer(self, setting))]);
        let body = self.framed(DESCRIPTION, &paragraphs(parts), setting);
        if status.number == 0 {
            if self.is_about_to_open(setting) {
                return Some(Write::Open(NewPullRequest {
                    branch: status.branch.clone(),
                    base: status.base.clone(),
                    title: for_forge::title(self),
                    body,
                }));
            }
        } else if notes.report.title.is_some() && notes.report.title != outbox.title {
            return notes.report.title.clone().map(Write::EditTitle);
        } else if !notes.report.checks.is_empty() && digest(&body) != outbox.description {
            // After a restore, the description has more than the row until the session's files have been looked at.
            return Some(Write::EditDescription { text: body, prose });
        }
        origin.map(|thread| Write::EditStatus { thread, id: outbox.status_comment, text })
    }

    pub(crate) fn has_written_title(&self, title: &str) -> bool {
        // Migrated notes have no title. It was the issue's, with other punctuation.
        let letters = |text: &str| String::from_iter(text.chars().filter(|c| c.is_alphanumeric()));
        self.notes
            .outbox
            .title
            .as_ref()
            .map_or_else(|| letters(title) == letters(&self.status.title), |written| written == title)
    }

    /// A status that is green on the forge, and no longer should be. People merge by it, so it waits for no other write.
    fn withdrawn_pass(&self, setting: &Setting) -> Option<Update> {
        let is_green = |of: &String, name: &String| {
            self.notes.outbox.statuses.values().any(|written| {
                matches!(written, Update::Status { commit, name: its, state: StatusState::Success, .. } if commit == of && its == name)
            })
        };
        self.statuses(setting).into_iter().find(|status| {
            matches!(status, Update::Status { commit, name, state, .. } if *state != StatusState::Success && is_green(commit, name))
        })
    }

    fn next_status(&self, setting: &Setting) -> Option<Update> {
        self.statuses(setting)
            .into_iter()
            .find(|status| self.notes.outbox.statuses.values().all(|written| written != status))
    }

    pub(crate) fn opened(&mut self, number: u64, url: &str, setting: &Setting, now_ms: u64) {
        let owner = self.owner(setting);
        let outbox = &mut self.notes.outbox;
        if self.status.number == 0 {
            // Most CI begins only now.
            self.notes.head.since_ms = now_ms;
            // The issue may have been closed meanwhile.
            outbox.reopen();
            owner.into_iter().for_each(|login| outbox.add(Update::Assign { number, login }));
            setting
                .forge
                .rules
                .labels
                .iter()
                .for_each(|name| outbox.add(Update::Label { number, name: name.clone() }));
        }
        self.status.number = number;
        self.status.url = url.into();
        outbox.release(Some(DESCRIPTION));
        if let Some(note) = outbox.opening_note.take() {
            self.say(self.pull_request(), "opening".into(), note);
        }
        self.say_opening_answers();
    }

    pub(crate) fn wrote(&mut self, write: &Write, receipt: &Receipt, setting: &Setting, now_ms: u64) {
        let written = |text: &str| if receipt.was_there { String::new() } else { digest(text) };
        self.notes.problem.clear();
        let outbox = &mut self.notes.outbox;
        outbox.release(write.key());
        match write {
            Write::Comment(Comment { key, text, .. }) if key == STATUS => {
                outbox.status_comment = receipt.id;
                outbox.status = written(text);
            }
            Write::Comment(comment) => outbox.comments.retain(|other| other.key != comment.key),
            Write::EditComment(edit) => outbox.edits.retain(|other| other != edit),
            Write::EditStatus { text, .. } => outbox.status = digest(text),
            Write::EditDescription { text, prose } => {
                outbox.description = digest(text);
                if let Some(prose) = prose
                    && outbox.prose.replace(digest(prose)).is_some_and(|former| former != digest(prose))
                    && receipt.is_overruled
                {
                    self.say(
                        self.pull_request(),
                        format!("prose-{}", digest(prose)),
                        for_forge::overruled("description", &self.notes.report.story),
                    );
                }
                if receipt.lacks_footer {
                    self.say_assessment();
                }
            }
            Write::EditTitle(title) => {
                outbox.title = Some(title.clone());
                if receipt.is_overruled {
                    self.say(
                        self.pull_request(),
                        format!("title-{}", digest(title)),
                        for_forge::overruled("title", &text::inert_line(title)),
                    );
                } else {
                    self.status.title.clone_from(title);
                }
            }
            Write::Update(update) => {
                outbox.updates.retain(|other| other != update);
                match update {
                    Update::Status { name, .. } => drop(outbox.statuses.insert(name.clone(), update.clone())),
                    Update::Rerun { .. } => self.expect_rerun(now_ms),
                    Update::Retarget { base, .. } => self.status.base.clone_from(base),
                    _ => {}
                }
            }
            Write::Upload(_, image) => self.uploaded(image, receipt.upload.as_ref()),
            Write::MarkReady => outbox.is_marked_ready = true,
            Write::MarkDraft => {
                outbox.is_marked_ready = false;
                self.notes.head.ci.lift = None;
            }
            Write::Lift { starts_ci } => self.lifted(*starts_ci, receipt.ci_refusal.as_deref(), now_ms),
            Write::Seal if outbox.has_posted_closing_comment => {
                outbox.is_sealed = true;
                self.notes.report.story.clear();
                self.notes.report.assessed.iter_mut().for_each(|assessed| assessed.markdown.clear());
                self.notes.remarks.clear();
            }
            Write::Seal => {}
            Write::Open(new) => {
                outbox.description = written(&new.body);
                outbox.title = Some(new.title.clone());
                self.notes.outbox.prose = for_forge::description(self, setting).map(|prose| digest(&prose));
                self.status.title.clone_from(&new.title);
                self.opened(receipt.id, &receipt.url, setting, now_ms);
            }
        }
    }

    fn uploaded(&mut self, image: &Screenshot, upload: Option<&Upload>) {
        let was_due = self.notes.outbox.screenshots.extract_if(.., |other| other == image).count() > 0;
        let markdown = match upload.filter(|_| was_due) {
            Some(Upload::Attached(url)) => format!("![{}]({url})", image.name),
            Some(Upload::Linked(url)) => format!("[Screenshot {}]({url})", image.name),
            None => return,
        };
        if image.thread.is_some() {
            self.say(image.thread, format!("image-{}", image.id), markdown)
        } else {
            self.notes.report.images.push(markdown)
        }
    }

    /// The forge has said no for good, or what was to be written to `is_gone`.
    pub(crate) fn write_refused(
        &mut self,
        write: &Write,
        reason: &str,
        is_gone: bool,
        setting: &Setting,
        now_ms: u64,
    ) {
        self.notes.outbox.release(write.key());
        let what = messages::write_refused(write, reason);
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
            Write::Comment(comment) if comment.placement != Placement::Thread => {
                let text = for_forge::misplaced(comment, reason, &marker(&self.id, &comment.key));
                let plain = Comment { text, placement: Placement::Thread, ..comment.clone() };
                return self
                    .notes
                    .outbox
                    .comments
                    .iter_mut()
                    .filter(|other| *other == comment)
                    .for_each(|other| other.clone_from(&plain));
            }
            Write::Update(Update::React(_) | Update::Resolve { .. }) | Write::EditComment(_) if is_gone => {
                return self.wrote(write, &Receipt::default(), setting, now_ms);
            }
            Write::Update(Update::Retarget { base, .. }) => {
                // The stack may have changed meanwhile.
                let Some(stack) = self.notes.stack.as_mut().filter(|it| it.base() == Some(base)) else {
                    return;
                };
                stack.refuse_base(base);
            }
            // The work can go on without it.
            Write::Update(_) | Write::Upload(..) | Write::EditComment(_) | Write::MarkDraft => {
                self.wrote(write, &Receipt::default(), setting, now_ms);
                return self.say(
                    self.thread(),
                    format!("refused-{}", digest(&what)),
                    for_forge::sentence(&what),
                );
            }
            Write::Open(_) | Write::MarkReady | Write::Lift { .. } => self.notes.obstacle = None,
            _ => self.wrote(write, &Receipt::default(), setting, now_ms),
        }
        // The comment about an obstacle may be refused too, and must not cause another.
        if self.notes.obstacle.is_none() && self.is_open() {
            self.block(ObstacleKind::Refusal, &what, "");
        }
    }
}
