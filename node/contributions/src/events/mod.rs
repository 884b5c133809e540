//! Decides what an issue or pull request on the forge means: which of its events ask for something, and of which contribution (rules G1
//! and G4). [`apply`] has what follows from them.

mod apply;
pub(crate) mod command;
mod heard;
pub(crate) mod trust;

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_forge::{Audience, CiJob, Event, EventKind, ReviewState, Thread, Time, User, text};
use stratavore_model::forge::{ContributionRecord, ContributionState};

use self::command::Command;
pub(crate) use self::heard::Heard;
use self::heard::id_of;
use self::trust::Trust;
use crate::contribution::{Contribution, ObstacleKind};
use crate::facts::{Act, Setting};
use crate::marker::{self, Memo};
use crate::messages;

/// An event this much older than the cursor has had its chance. It must not start work once its author has become a writer.
const LATE_S: Time = 3600;

/// What costs requests, and is looked up by the poll where it matters.
#[derive(Debug, Default)]
pub(crate) struct Lookups {
    /// See [`EventReader::frozen_at`].
    pub(crate) is_edited: bool,
    pub(crate) is_base_missing: bool,
    /// The open pull requests that close the issue.
    pub(crate) duplicates: Vec<u64>,
    /// The open dependencies of an issue whose work has not begun.
    pub(crate) blockers: Option<std::collections::BTreeSet<stratavore_forge::Blocker>>,
    /// For each thread that a request wants to come after.
    pub(crate) after: BTreeMap<stratavore_forge::ThreadId, crate::stack::After>,
    /// Of somebody's pull request.
    pub(crate) failing_jobs: Vec<CiJob>,
    /// By the comment's id, why the cluster has refused one of [`EventReader::acts`].
    pub(crate) refusals: BTreeMap<u64, String>,
}

/// One reading of a thread.
#[derive(Debug)]
pub(crate) struct EventReader<'a> {
    thread: &'a Thread,
    setting: &'a Setting,
    /// The id of the contribution that the thread belongs to, if there is one yet. A restore may have lost its row.
    id: Option<String>,
    pub(crate) row: Option<Arc<Contribution>>,
    /// The thread is that contribution's own pull request.
    pub(crate) is_own: bool,
    /// A later contribution has taken over its session.
    is_superseded: bool,
    /// The ended contribution whose session a new one takes over.
    pub(crate) previous: Option<Arc<Contribution>>,
    memo: Option<Memo>,
    /// The events that are new and ask for something, whoever has caused them.
    requests: Vec<Event>,
    pub(crate) trust: Trust<'a>,
    pub(crate) found: Lookups,
}

impl<'a> EventReader<'a> {
    pub(crate) fn new(thread: &'a Thread, setting: &'a Setting, all: &[Arc<Contribution>]) -> Self {
        let forge = &setting.forge;
        let description = Memo::of_description(thread, forge);
        let mut memos = Memo::of_comments(thread, forge);
        let row_of = |id: &String| all.iter().find(|row| row.id == *id);
        let is_merged = thread.pull_request.as_ref().is_some_and(|request| request.is_merged);
        // Once its merge is known, a pull request is a thread like any other.
        let is_past = |id: &String| {
            row_of(id).map_or_else(
                || is_merged && description.as_ref().is_some_and(|memo| memo.has_ended),
                |row| row.status.state == ContributionState::Merged,
            )
        };
        let own = all.iter().find(|row| row.pull_request() == Some(thread.id)).map(|row| &row.id);
        let own = own.or_else(|| description.as_ref().map(|memo| &memo.id)).filter(|id| !is_past(id));
        let open = all.iter().find(|row| row.origin() == Some(thread.id) && row.is_open()).map(|row| &row.id);
        let lost =
            memos.iter().rfind(|memo| !memo.has_ended && row_of(&memo.id).is_none()).map(|memo| &memo.id);
        let is_own = own.is_some();
        let id = own.or(open).or(lost).cloned();
        memos.extend(description);

        let mut heard = Heard::default();
        let of_rows = all.iter().filter_map(|row| row.notes.heard.get(&thread.id));
        of_rows.chain(memos.iter().map(|memo| &memo.heard)).for_each(|known| heard.merge(known));
        let mut reader = Self {
            thread,
            setting,
            row: id.as_ref().and_then(row_of).cloned(),
            is_own,
            is_superseded: id.is_some() && all.iter().any(|row| row.notes.follows == id),
            previous: id.is_none().then(|| previous(thread, all)).flatten(),
            memo: memos.into_iter().find(|memo| Some(&memo.id) == id.as_ref()),
            id,
            requests: Vec::new(),
            trust: Trust::new(forge),
            found: Lookups::default(),
        };
        let [since, cursor] = [forge.since, forge.cursor].map(u64::cast_signed);
        let earliest = if is_own { since } else { since.max(cursor - LATE_S) };
        let is_new = |event: &Event| {
            event.changed_at >= earliest
                && event.at >= since.max(thread.closed_at.unwrap_or(0))
                && !heard.has(event)
        };
        // A mention in the text itself counts as its author's first comment.
        let opening = Event {
            id: 0,
            by: thread.author.clone(),
            at: thread.created_at,
            changed_at: thread.created_at,
            kind: EventKind::Opened(thread.body.clone()),
        };
        let events = [&opening].into_iter().filter(|_| !is_own && thread.is_open()).chain(&thread.events);
        reader.requests = events.filter(|event| is_new(event) && reader.asks(event)).cloned().collect();
        reader
    }

    fn mentions_bot(&self, text: &str) -> bool {
        text::mentions(text, &self.setting.forge.login.name)
    }

    fn asks(&self, event: &Event) -> bool {
        if self.trust.is_by_cluster(event) {
            return false;
        }
        if event.posts().any(|(_, text)| self.mentions_bot(text)) {
            return true;
        }
        if let EventKind::InternalNote(text) = &event.kind {
            return (self.mentions_bot(text) || self.answers_question(event))
                && !self.trust.is_self(&event.by.login);
        }
        self.thread.is_open()
            && match &event.kind {
                EventKind::Labelled(name) => {
                    !self.is_own
                        && self.profile_of(name).is_some()
                        && self.thread.labels.iter().any(|label| label.to_lowercase() == name.to_lowercase())
                }
                // If the login is a person's, they assign issues to themselves.
                EventKind::Assigned(login) => {
                    !self.is_own
                        && self.is_assigned()
                        && self.trust.is_self(login)
                        && !self.trust.is_self(&event.by.login)
                }
                EventKind::Unlabelled(name) => self.profile_of(name).is_some() && self.withdraws(event),
                EventKind::Unassigned(login) => self.trust.is_self(login) && self.withdraws(event),
                EventKind::Comment(body) => {
                    (self.answers_question(event) || self.discusses_with_bot(event))
                        && !text::is_addressed(body)
                }
                EventKind::Review { state, body, .. } => self.is_review_for_bot(event, *state, body),
                EventKind::ReviewRequested(login) => {
                    !self.is_own && self.trust.is_self(login) && self.is_review_still_requested(event)
                }
                EventKind::Opened(_)
                | EventKind::Dequeued
                | EventKind::InternalNote(_)
                | EventKind::ReviewRequestRemoved(_) => false,
            }
    }

    /// Whether nobody has removed or repeated the request since.
    fn is_review_still_requested(&self, request: &Event) -> bool {
        let is_about_bot = |event: &&Event| match &event.kind {
            EventKind::ReviewRequested(login) | EventKind::ReviewRequestRemoved(login) => {
                self.trust.is_self(login)
            }
            _ => false,
        };
        !self.trust.is_self(&request.by.login)
            && self.thread.events.iter().rfind(is_about_bot) == Some(request)
    }

    fn is_assigned(&self) -> bool {
        self.thread.assignees.iter().any(|login| self.trust.is_self(login))
    }

    /// Whether taking the label off, or the bot, leaves no request standing. Once there is a pull request, people only tidy up.
    fn withdraws(&self, event: &Event) -> bool {
        let Some(row) = self.row.as_ref().filter(|row| row.status.number == 0 && row.notes.rest.is_none())
        else {
            return false;
        };
        let is_heard = |other| row.notes.heard.get(&self.thread.id).is_some_and(|heard| heard.has(other));
        !self.is_assigned()
            && self.thread.labels.iter().all(|label| self.profile_of(label).is_none())
            && !self.thread.events.iter().skip_while(|other| *other != event).any(is_heard)
    }

    /// Whether `event` is meant for the bot, by what was said before it in its review thread or discussion. Reviewers also talk to each
    /// other.
    fn continues_with_bot(&self, event: &Event, earlier: &[(&User, &str)]) -> bool {
        match earlier.iter().rfind(|(by, _)| **by != event.by) {
            Some((by, _)) => self.trust.is_self(&by.login),
            None => {
                self.is_own
                    && !earlier.iter().any(|(_, own)| text::is_addressed(own) && !self.mentions_bot(own))
            }
        }
    }

    /// Whether an earlier reading has taken it for a remark.
    fn is_noted(&self, event: &Event) -> bool {
        self.row
            .as_ref()
            .and_then(|row| row.notes.noted.get(&self.thread.id))
            .is_some_and(|noted| noted.has(event))
    }

    fn discusses_with_bot(&self, event: &Event) -> bool {
        let Some(ids) = self.thread.discussions.iter().find(|ids| ids.contains(&event.id)) else {
            return false;
        };
        let earlier = self.thread.events.iter().filter_map(|other| match &other.kind {
            EventKind::Comment(body) if other.id < event.id && ids.contains(&other.id) => {
                Some((&other.by, body.as_str()))
            }
            _ => None,
        });
        // A reply turns a remark into the beginning of a discussion.
        self.id.is_some() && !self.is_noted(event) && self.continues_with_bot(event, &Vec::from_iter(earlier))
    }

    fn is_review_for_bot(&self, event: &Event, state: ReviewState, body: &str) -> bool {
        let on_line = event.line_comments().iter().any(|comment| {
            let earlier = self
                .thread
                .line_comments()
                .filter(|(_, other)| other.review_thread == comment.review_thread && other.id < comment.id);
            let earlier = Vec::from_iter(earlier.map(|(review, other)| (&review.by, other.body.as_str())));
            self.continues_with_bot(event, &earlier) && !text::is_addressed(&comment.body)
        });
        let in_body = match state {
            ReviewState::ChangesRequested => true,
            ReviewState::Commented => !text::visible(body).is_empty() && !text::is_addressed(body),
            ReviewState::Approved => false,
        };
        // A dismissed approval reads like a comment.
        !self.is_noted(event) && (on_line || (self.is_own && in_body))
    }

    /// Whether the author of `event` can have seen the contribution's comment with this key.
    fn follows_comment(&self, event: &Event, row: &Contribution, key: &str) -> bool {
        marker::find(self.thread, &self.setting.forge, &marker::marker(&row.id, key))
            .is_some_and(|shown| (shown.at, shown.id) < (event.at, event.id))
    }

    fn answers_question(&self, event: &Event) -> bool {
        let Some(row) = &self.row else { return false };
        if row.is_open()
            && !row.is_stopped()
            && !event.by.is_bot
            && !self.is_noted(event)
            && row.notes.closing_questions.iter().any(|key| self.follows_comment(event, row, key))
        {
            return true;
        }
        let key = match (&row.notes.relayed, &row.notes.obstacle) {
            (Some(question), _) if !question.is_permission => format!("question-{}", question.id),
            (_, Some(obstacle)) if obstacle.reason == messages::HAS_QUESTION => {
                row.obstacle_comment(&row.notes.asked)
            }
            _ => return false,
        };
        self.follows_comment(event, row, &key)
    }

    /// The profile that a label `LABEL:PROFILE` or `LABEL::PROFILE` names. It is empty for the project's label itself, and `None` for any other.
    fn profile_of(&self, label: &str) -> Option<String> {
        let label = label.to_lowercase();
        let rest = label.strip_prefix(&self.setting.forge.rules.label.to_lowercase())?;
        rest.strip_prefix(':')
            .or_else(|| rest.is_empty().then_some(""))
            .map(|name| name.trim_start_matches(':').trim().into())
    }

    fn command(&self, event: &Event) -> Option<Command> {
        let mut posts = event.posts();
        let command = match (&event.kind, posts.next(), posts.next()) {
            (EventKind::Unlabelled(_) | EventKind::Unassigned(_), ..) => Command::Stop,
            (EventKind::Comment(_) | EventKind::Review { .. }, Some((_, text)), None)
                if self.mentions_bot(text) =>
            {
                Command::parse(text, &self.setting.forge.login.name)?
            }
            _ => return None,
        };
        // Where nothing has begun, it is a request to begin.
        (command != Command::Retry || self.id.is_some()).then_some(command)
    }

    pub(crate) fn requesters(&self) -> Vec<User> {
        self.requests.iter().map(|event| event.by.clone()).collect()
    }

    pub(crate) fn admitted(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.requests.iter().filter(|event| self.trust.may_steer(&event.by))
    }

    /// Why nothing of this event may reach a session, if that is so.
    fn secrecy(&self, event: &Event) -> Option<&'static str> {
        if self.thread.audience == Audience::Confidential {
            return Some(messages::CONFIDENTIAL);
        }
        matches!(event.kind, EventKind::InternalNote(_)).then_some(messages::INTERNAL_NOTE)
    }

    /// Why this request is refused, whatever it asks for.
    fn objection(&self, event: &Event) -> Option<&'static str> {
        // Somebody who has access may have taken the login since.
        let has_left = self.setting.leavers.contains(&event.by.login.to_lowercase())
            && self.trust.linked(&event.by).is_none();
        self.secrecy(event).or_else(|| has_left.then_some(messages::HAS_LEFT))
    }

    /// The request with which the thread's own text goes to the model. Of several, the last has seen the newest text.
    fn admitting(&self) -> Option<&Event> {
        // People label and assign in one go.
        let is_known = || {
            self.row.as_ref().is_some_and(|row| {
                row.status.state == ContributionState::Working
                    && row
                        .notes
                        .admitted
                        .as_ref()
                        .is_some_and(|admitted| admitted.digest == trust::text_digest(self.thread))
            })
        };
        let admits = |event: &&Event| {
            self.id.is_none()
                || (matches!(event.kind, EventKind::Labelled(_) | EventKind::Assigned(_)) && !is_known())
        };
        self.admitted()
            .filter(|event| admits(event) && self.objection(event).is_none())
            .rfind(|event| self.trust.person_of(&event.by).is_some() && self.command(event).is_none())
    }

    pub(crate) fn begins_work(&self) -> bool {
        self.id.is_none() && self.admitting().is_some()
    }

    /// When the text was admitted, if somebody who may not steer can have edited it since.
    pub(crate) fn frozen_at(&self) -> Option<Time> {
        self.admitting().filter(|_| !self.trust.admits(&self.thread.author)).map(|request| request.at)
    }

    fn named_base(&self, event: &Event) -> Option<String> {
        event
            .posts()
            .find(|(_, text)| self.mentions_bot(text))
            .and_then(|(_, text)| command::base(text, &self.setting.forge.login.name))
    }

    /// See [`command::after`].
    pub(crate) fn named_after(&self, event: &Event) -> Option<(stratavore_forge::ThreadId, bool)> {
        let (_, text) = event.posts().find(|(_, text)| self.mentions_bot(text))?;
        let (id, is_all) = command::after(text, &self.setting.forge.login.name)?;
        Some((id, is_all && event.posts().count() == 1))
    }

    /// That of a new contribution.
    pub(crate) fn base(&self) -> String {
        let named = self.admitted().rev().find_map(|event| self.named_base(event));
        match &self.thread.pull_request {
            Some(theirs) if self.thread.is_open() => theirs.branch.clone(),
            Some(theirs) => named.unwrap_or_else(|| theirs.base.clone()),
            None => named
                .or_else(|| self.thread.branch.clone())
                .unwrap_or_else(|| self.setting.base_branch.clone()),
        }
    }

    /// An approval counts only for what the thread had shown.
    fn act_of(&self, event: &Event) -> Option<Act> {
        let row = self.row.as_ref().filter(|row| row.is_open() && row.session.is_some())?;
        let kind = row.notes.obstacle.as_ref().map(|obstacle| &obstacle.kind);
        match (self.command(event)?, kind, &row.notes.relayed) {
            (Command::Budget(Some((unit, amount))), ..) => Some(Act::SetBudget(unit, amount)),
            (Command::Approve, Some(ObstacleKind::Approval(_)), _) => self
                .follows_comment(event, row, &row.obstacle_comment(&row.notes.asked))
                .then_some(Act::Choose(messages::PUBLISH)),
            (Command::Approve, _, Some(question)) if question.is_permission => self
                .follows_comment(event, row, &format!("question-{}", question.id))
                .then(|| Act::Allow(question.id.clone())),
            _ => None,
        }
    }

    /// Every writer can edit another's comment or review, and only of a comment does that show.
    fn is_authentic(event: &Event) -> bool {
        matches!(event.kind, EventKind::Comment(_)) && event.changed_at <= event.at + 1
    }

    /// Each with its comment's id and its person. Repeating one does no harm.
    pub(crate) fn acts(&self) -> Vec<(u64, String, Act)> {
        let authentic =
            self.admitted().filter(|event| Self::is_authentic(event) && self.objection(event).is_none());
        authentic
            .filter_map(|event| Some((event.id, self.trust.linked(&event.by)?.clone(), self.act_of(event)?)))
            .collect()
    }

    /// The id of the contribution to which this is applied, which may be new.
    pub(crate) fn contribution_id(&self) -> Option<String> {
        let cause = || {
            self.admitted()
                .next()
                .map(|first| format!("{} {}", self.setting.dialect().key(self.thread.id), id_of(first)))
        };
        self.id
            .clone()
            .or_else(|| Some(ContributionRecord::id_for(self.setting.forge.project.as_str(), &cause()?)))
    }
}

/// The last contribution of the session that has last worked on this thread, if that is free.
fn previous(thread: &Thread, all: &[Arc<Contribution>]) -> Option<Arc<Contribution>> {
    let here = all
        .iter()
        .filter(|row| row.session.is_some() && [row.origin(), row.pull_request()].contains(&Some(thread.id)));
    let session = here.max_by_key(|row| row.notes.began_ms)?.session;
    let of_session = || all.iter().filter(|row| row.session == session);
    let is_free = of_session().all(|row| row.notes.outbox.has_posted_closing_comment && !row.is_scheduled);
    of_session().max_by_key(|row| row.notes.began_ms).filter(|_| is_free).cloned()
}
