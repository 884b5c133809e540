//! Decides what an issue or pull request on the forge means: which of its events count, for which pull, and what the model is told
//! (rules G1 and G4).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use stratavore_forge::{Event, EventKind, PullRequest, Thread, Time, User, Verdict, text};
use stratavore_model::forge::{PullRecord, PullState};

use crate::facts::Setting;
use crate::marker::Memo;
use crate::pull::{Cause, Message, Pull};
use crate::words;

const HEARD_MAX: usize = 200;
/// How many earlier comments come with an issue's text.
const CONTEXT_MAX: usize = 30;
/// An event this much older than the cursor has had its chance. It must not start work once its author has become a writer.
const LATE_S: Time = 3600;

/// The events of one thread that have had their effect.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Heard {
    /// All that are earlier count too.
    before: Time,
    events: BTreeSet<(Time, String)>,
}

impl Heard {
    fn has(&self, event: &Event) -> bool {
        let id = id_of(event);
        event.at < self.before || self.events.iter().any(|(_, heard)| *heard == id)
    }

    fn add(&mut self, events: impl IntoIterator<Item = (Time, String)>) {
        self.events.extend(events);
        while self.events.len() > HEARD_MAX {
            self.before = self.before.max(self.events.pop_first().map_or(0, |(at, _)| at + 1));
        }
    }

    fn merge(&mut self, other: &Self) {
        self.before = self.before.max(other.before);
        self.add(other.events.iter().cloned());
    }
}

fn id_of(event: &Event) -> String {
    let kind = match event.kind {
        EventKind::Labelled(_) => "label",
        EventKind::Comment(_) => "comment",
        EventKind::Review { .. } => "review",
    };
    format!("{kind}-{}", event.id)
}

/// One reading of a thread. The poll fills in `writers` and `is_edited`, which cost requests.
#[derive(Debug)]
pub(crate) struct Hearing<'a> {
    thread: &'a Thread,
    setting: &'a Setting,
    /// The pull that the thread belongs to, if there is one yet.
    pull: Option<String>,
    /// The thread is that pull's own pull request.
    is_own: bool,
    memo: Option<Memo>,
    /// The events that are new and ask for something, whoever has caused them.
    requests: Vec<Event>,
    pub(crate) writers: BTreeSet<String>,
    pub(crate) is_edited: bool,
}

impl<'a> Hearing<'a> {
    pub(crate) fn new(thread: &'a Thread, setting: &'a Setting, pulls: &[Arc<Pull>]) -> Self {
        let (forge, number) = (&setting.forge, thread.number);
        let (description, mut memos) =
            (Memo::of_description(thread, forge), Memo::of_comments(thread, forge));
        let own = pulls.iter().find(|pull| pull.status.number == number).map(|pull| &pull.id);
        let own = own.or_else(|| description.as_ref().map(|memo| &memo.id)).cloned();
        let open =
            pulls.iter().find(|pull| pull.status.issue == number && pull.is_open()).map(|pull| &pull.id);
        let lost = memos.iter().rfind(|memo| !memo.has_ended && pulls.iter().all(|pull| pull.id != memo.id));
        let (is_own, pull) =
            (own.is_some(), own.or_else(|| open.or_else(|| lost.map(|memo| &memo.id)).cloned()));
        memos.extend(description);

        let [since, cursor] = [forge.since, forge.cursor].map(u64::cast_signed);
        let mut heard =
            Heard { before: if is_own { since } else { since.max(cursor - LATE_S) }, ..Heard::default() };
        let of_rows = pulls.iter().filter_map(|pull| pull.notes.heard.get(&number));
        of_rows.chain(memos.iter().map(|memo| &memo.heard)).for_each(|known| heard.merge(known));
        let memo = memos.into_iter().find(|memo| Some(&memo.id) == pull.as_ref());
        let mut hearing = Self {
            thread,
            setting,
            pull,
            is_own,
            memo,
            requests: Vec::new(),
            writers: BTreeSet::new(),
            is_edited: false,
        };
        // A mention in the text itself counts as its author's first comment.
        let opening = Event {
            id: 0,
            by: thread.author.clone(),
            at: thread.created_at,
            kind: EventKind::Comment(thread.body.clone()),
        };
        let events = [&opening].into_iter().filter(|_| !is_own).chain(&thread.events);
        hearing.requests = events
            .filter(|event| thread.is_open && !heard.has(event) && hearing.asks(event))
            .cloned()
            .collect();
        hearing
    }

    fn is_self(&self, user: &User) -> bool {
        user.login.eq_ignore_ascii_case(&self.setting.forge.login.name)
    }

    /// The cluster never labels or reviews, so those count also from its login, which may be a person's.
    fn asks(&self, event: &Event) -> bool {
        let forge = &self.setting.forge;
        let mentions = |body: &str| !self.is_self(&event.by) && text::mentions(body, &forge.login.name);
        match &event.kind {
            EventKind::Labelled(name) => {
                let is_still_on =
                    self.thread.labels.iter().any(|label| label.to_lowercase() == name.to_lowercase());
                !self.is_own && self.profile_of(name).is_some() && is_still_on
            }
            EventKind::Comment(body) => mentions(body),
            EventKind::Review { body, comments, .. } => {
                self.is_own || mentions(body) || comments.iter().any(|comment| mentions(&comment.body))
            }
        }
    }

    /// The profile that a label `LABEL:PROFILE` names. It is empty for the project's label itself, and `None` for any other.
    fn profile_of(&self, label: &str) -> Option<String> {
        let label = label.to_lowercase();
        let rest = label.strip_prefix(&self.setting.forge.rules.label.to_lowercase())?;
        rest.strip_prefix(':').or_else(|| rest.is_empty().then_some("")).map(|name| name.trim().into())
    }

    /// A profile counts only for a session that has yet to be launched. Until then, a later label corrects an earlier one.
    fn take_profile(&self, pull: &mut Pull) {
        let named = |event: &Event| match &event.kind {
            EventKind::Labelled(label) => Some((self.profile_of(label)?, id_of(event))),
            _ => None,
        };
        let labels = self.admitted().filter(|event| self.person_of(&event.by).is_some()).filter_map(named);
        let Some((profile, id)) = labels.max_by_key(|(profile, _)| !profile.is_empty()) else { return };
        if pull.session.is_none() {
            pull.notes.profile = profile;
        } else if !profile.is_empty() && profile != pull.notes.profile {
            pull.say(self.thread.number, format!("profile-{id}"), words::PROFILE_TOO_LATE.into());
        }
    }

    fn may_steer(&self, user: &User) -> bool {
        let login = user.login.to_lowercase();
        let is_named = |bot: &String| bot.trim_end_matches("[bot]") == login.trim_end_matches("[bot]");
        if user.is_bot {
            self.setting.forge.rules.bots.iter().any(is_named)
        } else {
            self.writers.contains(&user.login)
        }
    }

    fn admitted(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.requests.iter().filter(|event| self.may_steer(&event.by))
    }

    /// The user as whom a writer acts, if the project lets them.
    fn person_of(&self, user: &User) -> Option<String> {
        let forge = &self.setting.forge;
        let unlinked = || (!forge.rules.linked_only || user.is_bot).then(|| forge.bot.to_string());
        forge.rules.links.get(&user.login.to_lowercase()).cloned().or_else(unlinked)
    }

    /// The request with which the thread's own text goes to the model. Of several, the last has seen the newest text.
    fn admitting(&self) -> Option<&Event> {
        let admits = |event: &&Event| self.pull.is_none() || matches!(event.kind, EventKind::Labelled(_));
        self.admitted().filter(admits).rfind(|event| self.person_of(&event.by).is_some())
    }

    /// The comments before that request.
    fn context(&self) -> Vec<&Event> {
        let Some(request) = self.admitting() else { return Vec::new() };
        let is_context = |event: &&Event| {
            matches!(event.kind, EventKind::Comment(_))
                && event.at <= request.at
                && !self.is_self(&event.by)
                && !self.requests.contains(event)
        };
        self.thread.events.iter().filter(is_context).collect()
    }

    /// Whose permission matters, given the `writers` so far. A reader's request costs one question, and no more.
    pub(crate) fn logins(&self) -> BTreeSet<String> {
        let context = self.context().into_iter().rev().take(CONTEXT_MAX);
        let author = self.admitting().map(|_| &self.thread.author);
        let users = self.requests.iter().chain(context).map(|event| &event.by).chain(author);
        users.filter(|user| !user.is_bot).map(|user| user.login.clone()).collect()
    }

    /// When the text was admitted, if somebody who may not steer can have edited it since.
    pub(crate) fn frozen_at(&self) -> Option<Time> {
        self.admitting().filter(|_| !self.may_steer(&self.thread.author)).map(|request| request.at)
    }

    /// The id of the pull to which this is applied, which may be new.
    pub(crate) fn pull_id(&self) -> Option<String> {
        let cause = || self.admitted().next().map(|first| format!("{} {}", self.thread.number, id_of(first)));
        self.pull.clone().or_else(|| Some(PullRecord::id_for(self.setting.forge.project.as_str(), &cause()?)))
    }

    pub(crate) fn apply(&self, pull: &mut Pull, now_ms: u64) {
        let thread = self.thread;
        if let Some(memo) = &self.memo {
            if memo.has_ended && pull.revision == 0 && !thread.is_open {
                return;
            }
            pull.recall(memo, thread.number);
        }
        match thread.pull.as_ref().filter(|_| self.is_own) {
            Some(request) => self.follow(pull, request, now_ms),
            None => {
                (pull.status.issue, pull.status.issue_url) = (thread.number, thread.url.clone());
                // Once there is a pull request, that decides. A merge closes the issue too.
                if !thread.is_open && pull.status.number == 0 {
                    pull.end(PullState::Closed, words::ISSUE_CLOSED);
                }
            }
        }
        if pull.status.title.is_empty() && !self.is_edited {
            pull.status.title = words::cut(&text::plain(&thread.title), words::TITLE_BYTES_MAX);
        }
        if self.pull.is_none() && pull.revision == 0 {
            pull.notes.is_about_pull = thread.pull.is_some();
            pull.status.base =
                thread.pull.as_ref().map_or(&self.setting.base_branch, |theirs| &theirs.branch).clone();
            pull.notes.requester =
                self.admitting().map(|request| request.by.login.clone()).unwrap_or_default();
        }
        self.take_profile(pull);
        self.take_requests(pull);
    }

    fn follow(&self, pull: &mut Pull, request: &PullRequest, now_ms: u64) {
        pull.opened(self.thread.number, &self.thread.url, now_ms);
        pull.status.base.clone_from(&request.base);
        pull.saw_head(&request.head, now_ms);
        if request.is_merged {
            (pull.status.state, pull.status.detail, pull.notes.obstacle) =
                (PullState::Merged, words::MERGED.into(), None);
        } else if !self.thread.is_open {
            pull.end(PullState::Closed, words::PULL_CLOSED);
        } else if pull.status.state == PullState::Closed {
            (pull.status.state, pull.notes.examined) = (PullState::Working, String::new());
            pull.notes.outbox.reopen();
        }
    }

    fn take_requests(&self, pull: &mut Pull) {
        let (number, admitting, mut refusals) = (self.thread.number, self.admitting(), Vec::new());
        // The text comes before the comments that refer to it.
        for event in admitting.into_iter().chain(self.admitted().filter(|event| Some(*event) != admitting)) {
            let (id, heard) = (id_of(event), pull.notes.heard.entry(number).or_default());
            if heard.has(event) {
                continue;
            }
            heard.add([(event.at, id.clone())]);
            if let (true, EventKind::Review { verdict, .. }) = (self.is_own, &event.kind) {
                pull.reviewed(*verdict);
            }
            let text = self.text_of(event, Some(event) == admitting);
            match self.person_of(&event.by) {
                None if text.is_empty() && self.is_own => {}
                None => refusals.push((id, words::unlinked(&event.by.login, self.setting))),
                Some(_) if text.is_empty() => {}
                Some(_) if self.is_edited => refusals.push((id, words::EDITED.into())),
                Some(_) if self.thread.pull.as_ref().is_some_and(|theirs| theirs.is_from_fork) => {
                    refusals.push((id, words::FROM_FORK.into()));
                }
                Some(person) => {
                    let cause = Cause::Person { person, name: event.by.login.clone(), thread: number };
                    pull.queue(Message { id: format!("{number}-{id}"), cause, text, is_from_forge: true });
                }
            }
        }
        for (id, reason) in refusals {
            if pull.session.is_none() && pull.notes.waiting.is_empty() {
                pull.end(PullState::Closed, &reason);
            } else {
                pull.say(number, format!("refused-{id}"), words::sentence(&reason));
            }
        }
    }

    /// What the model is told of an event. Empty if that needs no work, like an approval.
    fn text_of(&self, event: &Event, admits_text: bool) -> String {
        let mut parts = Vec::new();
        if admits_text {
            parts.push(words::assignment(self.thread, &event.by.login));
            let context = self.context();
            let (skipped, shown) = context.split_at(context.len().saturating_sub(CONTEXT_MAX));
            let (admitted, others): (Vec<&Event>, Vec<&Event>) =
                shown.iter().copied().partition(|comment| self.may_steer(&comment.by));
            parts.extend(admitted.into_iter().map(words::event));
            parts.extend(words::left_out(skipped.len() + others.len()));
        }
        let is_silent = match &event.kind {
            EventKind::Labelled(_) => true,
            EventKind::Comment(_) => event.id == 0,
            EventKind::Review { verdict, body, comments } => {
                let is_praise =
                    *verdict == Verdict::Approved && !text::mentions(body, &self.setting.forge.login.name);
                comments.is_empty() && (is_praise || text::visible(body).trim().is_empty())
            }
        };
        parts.extend((!is_silent).then(|| words::event(event)));
        parts.join("\n\n")
    }
}

impl Pull {
    /// Takes from a memo what a restore has lost.
    fn recall(&mut self, memo: &Memo, thread: u64) {
        self.notes.heard.entry(thread).or_default().merge(&memo.heard);
        if self.session.is_none() && memo.session.is_some() {
            self.session = memo.session;
            self.notes.waiting.clear();
            (self.status.issue, self.notes.is_about_pull) = (memo.issue, memo.is_about_pull);
            (self.status.branch, self.notes.requester) = (memo.branch.clone(), memo.requester.clone());
        }
        if self.status.pushed.is_empty() && (memo.number > 0 || !memo.pushed.is_empty()) {
            // The description has that answer.
            self.notes.answering = None;
        }
        self.status.number = self.status.number.max(memo.number);
        if self.status.base.is_empty() {
            self.status.base.clone_from(&memo.base);
        }
        if self.status.pushed.is_empty() && !memo.pushed.is_empty() {
            (self.status.branch, self.status.pushed) = (memo.branch.clone(), memo.pushed.clone());
        }
    }

    fn reviewed(&mut self, verdict: Verdict) {
        match verdict {
            Verdict::Approved => self.status.review = "approved".into(),
            Verdict::ChangesRequested => self.status.review = "changes_requested".into(),
            Verdict::Commented if self.status.review.is_empty() => self.status.review = "commented".into(),
            Verdict::Commented => {}
        }
    }
}
