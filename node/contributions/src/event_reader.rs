//! Decides what an issue or pull request on the forge means: which of its events count, for which contribution, and what the model is told
//! (rules G1 and G4).

use std::collections::BTreeSet;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use stratavore_forge::{Event, EventKind, PullRequest, ReviewState, Thread, Time, User, text};
use stratavore_model::forge::{ContributionRecord, ContributionState};

use crate::contribution::{Cause, Contribution, Message};
use crate::facts::Setting;
use crate::marker::Memo;
use crate::messages;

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
pub(crate) struct EventReader<'a> {
    thread: &'a Thread,
    setting: &'a Setting,
    /// The contribution that the thread belongs to, if there is one yet.
    contribution: Option<String>,
    /// The thread is that contribution's own pull request.
    is_own: bool,
    memo: Option<Memo>,
    /// The events that are new and ask for something, whoever has caused them.
    requests: Vec<Event>,
    pub(crate) writers: BTreeSet<String>,
    pub(crate) is_edited: bool,
}

impl<'a> EventReader<'a> {
    pub(crate) fn new(thread: &'a Thread, setting: &'a Setting, contributions: &[Arc<Contribution>]) -> Self {
        let (forge, number) = (&setting.forge, thread.number);
        let (description, mut memos) =
            (Memo::of_description(thread, forge), Memo::of_comments(thread, forge));
        let own = contributions
            .iter()
            .find(|contribution| contribution.status.number == number)
            .map(|contribution| &contribution.id);
        let own = own.or_else(|| description.as_ref().map(|memo| &memo.id)).cloned();
        let open = contributions
            .iter()
            .find(|contribution| contribution.status.issue == number && contribution.is_open())
            .map(|contribution| &contribution.id);
        let lost = memos.iter().rfind(|memo| {
            !memo.has_ended && contributions.iter().all(|contribution| contribution.id != memo.id)
        });
        let (is_own, contribution) =
            (own.is_some(), own.or_else(|| open.or_else(|| lost.map(|memo| &memo.id)).cloned()));
        memos.extend(description);

        let [since, cursor] = [forge.since, forge.cursor].map(u64::cast_signed);
        let mut heard =
            Heard { before: if is_own { since } else { since.max(cursor - LATE_S) }, ..Heard::default() };
        let of_rows = contributions.iter().filter_map(|contribution| contribution.notes.heard.get(&number));
        of_rows.chain(memos.iter().map(|memo| &memo.heard)).for_each(|known| heard.merge(known));
        let memo = memos.into_iter().find(|memo| Some(&memo.id) == contribution.as_ref());
        let mut reader = Self {
            thread,
            setting,
            contribution,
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
        reader.requests = events
            .filter(|event| thread.is_open && !heard.has(event) && reader.asks(event))
            .cloned()
            .collect();
        reader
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
    fn take_profile(&self, contribution: &mut Contribution) {
        let named = |event: &Event| match &event.kind {
            EventKind::Labelled(label) => Some((self.profile_of(label)?, id_of(event))),
            _ => None,
        };
        let labels = self.admitted().filter(|event| self.person_of(&event.by).is_some()).filter_map(named);
        let Some((profile, id)) = labels.max_by_key(|(profile, _)| !profile.is_empty()) else { return };
        if contribution.session.is_none() {
            contribution.notes.profile = profile;
        } else if !profile.is_empty() && profile != contribution.notes.profile {
            contribution.say(self.thread.number, format!("profile-{id}"), messages::PROFILE_TOO_LATE.into());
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
        let admits =
            |event: &&Event| self.contribution.is_none() || matches!(event.kind, EventKind::Labelled(_));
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

    /// The id of the contribution to which this is applied, which may be new.
    pub(crate) fn contribution_id(&self) -> Option<String> {
        let cause = || self.admitted().next().map(|first| format!("{} {}", self.thread.number, id_of(first)));
        self.contribution
            .clone()
            .or_else(|| Some(ContributionRecord::id_for(self.setting.forge.project.as_str(), &cause()?)))
    }

    pub(crate) fn apply(&self, contribution: &mut Contribution, now_ms: u64) {
        let thread = self.thread;
        if let Some(memo) = &self.memo {
            if memo.has_ended && contribution.revision == 0 && !thread.is_open {
                return;
            }
            contribution.recall(memo, thread.number);
        }
        match thread.pull_request.as_ref().filter(|_| self.is_own) {
            Some(request) => self.follow(contribution, request, now_ms),
            None => {
                (contribution.status.issue, contribution.status.issue_url) =
                    (thread.number, thread.url.clone());
                // Once there is a pull request, that decides. A merge closes the issue too.
                if !thread.is_open && contribution.status.number == 0 {
                    contribution.end(ContributionState::Closed, messages::ISSUE_CLOSED);
                }
            }
        }
        if contribution.status.title.is_empty() && !self.is_edited {
            contribution.status.title = messages::cut(&text::plain(&thread.title), messages::TITLE_BYTES_MAX);
        }
        if self.contribution.is_none() && contribution.revision == 0 {
            contribution.notes.is_about_pull = thread.pull_request.is_some();
            contribution.status.base = thread
                .pull_request
                .as_ref()
                .map_or(&self.setting.base_branch, |theirs| &theirs.branch)
                .clone();
            contribution.notes.requester =
                self.admitting().map(|request| request.by.login.clone()).unwrap_or_default();
        }
        self.take_profile(contribution);
        self.take_requests(contribution);
    }

    fn follow(&self, contribution: &mut Contribution, request: &PullRequest, now_ms: u64) {
        contribution.opened(self.thread.number, &self.thread.url, now_ms);
        contribution.status.base.clone_from(&request.base);
        contribution.saw_head(&request.head, now_ms);
        if request.is_merged {
            (contribution.status.state, contribution.status.detail, contribution.notes.obstacle) =
                (ContributionState::Merged, messages::MERGED.into(), None);
        } else if !self.thread.is_open {
            contribution.end(ContributionState::Closed, messages::PULL_CLOSED);
        } else if contribution.status.state == ContributionState::Closed {
            (contribution.status.state, contribution.notes.examined) =
                (ContributionState::Working, String::new());
            contribution.notes.outbox.reopen();
        }
    }

    fn take_requests(&self, contribution: &mut Contribution) {
        let (number, admitting, mut refusals) = (self.thread.number, self.admitting(), Vec::new());
        // The text comes before the comments that refer to it.
        for event in admitting.into_iter().chain(self.admitted().filter(|event| Some(*event) != admitting)) {
            let (id, heard) = (id_of(event), contribution.notes.heard.entry(number).or_default());
            if heard.has(event) {
                continue;
            }
            heard.add([(event.at, id.clone())]);
            if let (true, EventKind::Review { verdict, .. }) = (self.is_own, &event.kind) {
                contribution.reviewed(*verdict);
            }
            let text = self.text_of(event, Some(event) == admitting);
            match self.person_of(&event.by) {
                None if text.is_empty() && self.is_own => {}
                None => refusals.push((id, messages::unlinked(&event.by.login, self.setting))),
                Some(_) if text.is_empty() => {}
                Some(_) if self.is_edited => refusals.push((id, messages::EDITED.into())),
                Some(_) if self.thread.pull_request.as_ref().is_some_and(|theirs| theirs.is_from_fork) => {
                    refusals.push((id, messages::FROM_FORK.into()));
                }
                Some(person) => {
                    let cause = Cause::Person { person, name: event.by.login.clone(), thread: number };
                    contribution.queue(Message {
                        id: format!("{number}-{id}"),
                        cause,
                        text,
                        is_from_forge: true,
                    });
                }
            }
        }
        for (id, reason) in refusals {
            if contribution.session.is_none() && contribution.notes.waiting.is_empty() {
                contribution.end(ContributionState::Closed, &reason);
            } else {
                contribution.say(number, format!("refused-{id}"), messages::sentence(&reason));
            }
        }
    }

    /// What the model is told of an event. Empty if that needs no work, like an approval.
    fn text_of(&self, event: &Event, admits_text: bool) -> String {
        let mut parts = Vec::new();
        if admits_text {
            parts.push(messages::assignment(self.thread, &event.by.login));
            let context = self.context();
            let (skipped, shown) = context.split_at(context.len().saturating_sub(CONTEXT_MAX));
            let (admitted, others): (Vec<&Event>, Vec<&Event>) =
                shown.iter().copied().partition(|comment| self.may_steer(&comment.by));
            parts.extend(admitted.into_iter().map(messages::event));
            parts.extend(messages::left_out(skipped.len() + others.len()));
        }
        let is_silent = match &event.kind {
            EventKind::Labelled(_) => true,
            EventKind::Comment(_) => event.id == 0,
            EventKind::Review { verdict, body, comments } => {
                let is_praise = *verdict == ReviewState::Approved
                    && !text::mentions(body, &self.setting.forge.login.name);
                comments.is_empty() && (is_praise || text::visible(body).trim().is_empty())
            }
        };
        parts.extend((!is_silent).then(|| messages::event(event)));
        parts.join("\n\n")
    }
}

impl Contribution {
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

    fn reviewed(&mut self, verdict: ReviewState) {
        match verdict {
            ReviewState::Approved => self.status.review = "approved".into(),
            ReviewState::ChangesRequested => self.status.review = "changes_requested".into(),
            ReviewState::Commented if self.status.review.is_empty() => {
                self.status.review = "commented".into()
            }
            ReviewState::Commented => {}
        }
    }
}
