//! Changes a contribution by what a reading of one of its threads has found.

use std::collections::BTreeMap;

use stratavore_forge::{Audience, Event, EventKind, Post, PullRequest, ReviewState, ThreadId, Update, text};
use stratavore_model::forge::{ContributionState, ReviewSummary};
use stratavore_model::spending::Unit;

use super::command::{self, Command, asks_for_plan};
use super::{EventReader, id_of, trust};
use crate::contribution::{Admitted, Cause, Contribution, Message, ObstacleKind, Rest};
use crate::facts::{Act, Budget};
use crate::marker::{Memo, digest};
use crate::messages::{self, for_forge, for_model, paragraphs};
use crate::plan::{self, PlanStep};
use crate::revision::Revision;
use crate::stack::After;

const REMARKS_BYTES_MAX: usize = 24 << 10;

/// Why a request has no effect, in words for its author.
struct Refusal(String);

impl<T: Into<String>> From<T> for Refusal {
    fn from(reason: T) -> Self {
        Self(reason.into())
    }
}

impl EventReader<'_> {
    pub(crate) fn apply(&self, contribution: &mut Contribution, now_ms: u64) {
        let thread = self.thread;
        if let Some(memo) = &self.memo {
            if memo.has_ended && contribution.revision == 0 && !thread.is_open() {
                return;
            }
            contribution.recall(memo, thread.id);
        }
        let is_new = self.id.is_none() && contribution.revision == 0;
        if is_new {
            let notes = &mut contribution.notes;
            notes.is_about_pull_request = thread.pull_request.is_some();
            notes.began_closed = !thread.is_open();
            notes.began_ms = now_ms;
            notes.requester = self.admitting().map(|request| request.by.login.clone()).unwrap_or_default();
            contribution.status.base = self.base();
        }
        let was_open = contribution.is_open();
        match thread.pull_request.as_ref().filter(|_| self.is_own) {
            Some(request) => self.follow_pull_request(contribution, request, now_ms),
            None => self.follow_origin(contribution),
        }
        if contribution.status.title.is_empty()
            && !self.found.is_edited
            && thread.audience != Audience::Confidential
        {
            contribution.status.title = messages::cut(&text::plain(&thread.title), messages::TITLE_BYTES_MAX);
        }
        // What is asked now begins another contribution, at the next reading.
        if !contribution.is_open()
            && (was_open || !self.is_own || contribution.status.state == ContributionState::Merged)
        {
            return;
        }
        if let Some(listed) = self.found.blockers.clone().filter(|_| contribution.session.is_none()) {
            contribution.notes.blockers.take_list(listed);
        }
        self.take_profile(contribution);
        self.take_events(contribution);
        if is_new && contribution.is_open() {
            self.begin(contribution);
        }
    }

    fn begin(&self, contribution: &mut Contribution) {
        if let Some(previous) = self.continued(contribution) {
            contribution.session = previous.session;
            contribution.notes.follows = Some(previous.id.clone());
            contribution.notes.profile.clone_from(&previous.notes.profile);
            contribution.notes.published_elsewhere = previous.pushed_from().cloned();
            // What the session has cost so far belongs to the earlier one.
            contribution.notes.report.metered = previous.notes.report.metered;
            contribution.notes.report.told.clone_from(&previous.notes.report.told);
            contribution.status.branch = format!(
                "{}{}-{:.4}",
                self.setting.forge.rules.branch_prefix(),
                previous.notes.report.session,
                digest(&contribution.id)
            );
        }
        if let Some(number) = self.found.duplicates.last() {
            let duplicate = self.setting.dialect().reference(ThreadId::pull_request(*number));
            contribution.block(ObstacleKind::Silence, messages::DUPLICATE, &duplicate);
        }
    }

    /// Another profile takes another session.
    fn continued(&self, contribution: &Contribution) -> Option<&Contribution> {
        self.previous
            .as_deref()
            .filter(|previous| ["", &previous.notes.profile].contains(&contribution.notes.profile.as_str()))
    }

    fn follow_origin(&self, contribution: &mut Contribution) {
        let thread = self.thread;
        contribution.status.issue = thread.id.number;
        contribution.status.issue_url.clone_from(&thread.url);
        let notes = &mut contribution.notes;
        let theirs = thread.pull_request.as_ref().filter(|_| thread.is_open() && !notes.began_closed);
        notes.target = theirs.map(|theirs| theirs.base.clone());
        notes.author =
            theirs.filter(|_| self.setting.forge.rules.pushes_to_author).map(|_| thread.author.login.clone());
        // Once there is a pull request, that decides. A merge closes the issue too.
        if !thread.is_open() && !notes.began_closed && contribution.status.number == 0 {
            let reason =
                if notes.rest == Some(Rest::Answered) { messages::ANSWERED } else { messages::ISSUE_CLOSED };
            contribution.end(ContributionState::Closed, reason);
        }
        // It has become confidential after the work began, which must then not be published.
        let has_begun = contribution.session.is_some() || !contribution.notes.waiting.is_empty();
        if thread.audience == Audience::Confidential && has_begun && contribution.status.number == 0 {
            contribution.end(ContributionState::Closed, messages::CONFIDENTIAL);
        }
    }

    fn follow_pull_request(&self, contribution: &mut Contribution, request: &PullRequest, now_ms: u64) {
        let thread = self.thread;
        contribution.opened(thread.id.number, &thread.url, self.setting, now_ms);
        // A move in a stack changes the base right before its push.
        let is_before_move =
            contribution.notes.report.moved.is_some() && contribution.is_lagging_head(&request.head, now_ms);
        if !is_before_move || !thread.is_open() {
            contribution.status.base.clone_from(&request.base);
        }
        // Otherwise the old one is needed to tell whether a person has edited it.
        if contribution.notes.outbox.title.is_some() {
            contribution.status.title = messages::cut(&text::plain(&thread.title), messages::TITLE_BYTES_MAX);
        }
        contribution.saw_commit(&request.head);
        contribution.saw_head(&request.head, now_ms);
        if request.is_merged {
            // Afterwards the detail says what the merge has left out.
            if contribution.status.state != ContributionState::Merged {
                contribution.status.state = ContributionState::Merged;
                contribution.status.detail = messages::MERGED.into();
            }
            contribution.saw_merge(&request.head, thread.closed_at.unwrap_or_default(), self.setting);
            contribution.notes.obstacle = None;
        } else if !thread.is_open() {
            contribution.end(ContributionState::Closed, messages::PULL_CLOSED);
        } else if !contribution.is_open() && !self.is_superseded {
            contribution.status.state = ContributionState::Working;
            contribution.notes.examined = Revision::default();
            contribution.notes.outbox.reopen();
        }
        for event in thread.events.iter().filter(|event| event.kind == EventKind::Dequeued) {
            let is_new = contribution.notes.noted.entry(thread.id).or_default().insert(event);
            // A push takes a pull request out of the queue too.
            contribution.notes.head.ci.was_queued |= is_new && contribution.notes.head.ci.has_passed();
        }
        self.count_reviews(contribution);
    }

    /// Each writer's last judgement counts, and a request for changes outweighs approvals.
    fn count_reviews(&self, contribution: &mut Contribution) {
        let mut judgements = BTreeMap::new();
        let mut summary = ReviewSummary::NoReview;
        for event in self
            .thread
            .events
            .iter()
            .filter(|event| self.trust.may_steer(&event.by) && !self.trust.is_by_cluster(event))
        {
            if let EventKind::Review { state, commit, .. } = &event.kind {
                summary = ReviewSummary::Commented;
                let commit = commit.as_ref().filter(|_| !event.by.is_bot);
                judgements.extend(
                    (*state != ReviewState::Commented)
                        .then(|| (&event.by.login, (*state, commit, id_of(event)))),
                );
            }
        }
        let wants_changes = judgements.values().any(|(state, ..)| *state == ReviewState::ChangesRequested);
        contribution.status.review = if wants_changes {
            ReviewSummary::ChangesRequested
        } else if judgements.is_empty() {
            summary
        } else {
            ReviewSummary::Approved
        };
        judgements.retain(|_, (state, ..)| *state == ReviewState::Approved);
        contribution.see_approvals(
            judgements.values().filter_map(|(_, commit, id)| Some((id.clone(), commit.cloned()?))),
        );
        judgements.retain(|login, _| !login.eq_ignore_ascii_case(&contribution.notes.requester));
        contribution.notes.approved_commits =
            judgements.into_values().filter_map(|(_, commit, _)| commit.cloned()).collect();
    }

    /// A profile counts only for a session that has yet to be launched. Until then, a later label corrects an earlier one.
    fn take_profile(&self, contribution: &mut Contribution) {
        let named = |event: &Event| match &event.kind {
            EventKind::Labelled(label) => Some((self.profile_of(label)?, id_of(event))),
            _ => None,
        };
        let labels =
            self.admitted().filter(|event| self.trust.person_of(&event.by).is_some()).filter_map(named);
        let Some((profile, id)) = labels.max_by_key(|(profile, _)| !profile.is_empty()) else { return };
        if contribution.session.is_none() {
            contribution.notes.profile = profile;
        } else if !profile.is_empty() && profile != contribution.notes.profile {
            contribution.say(
                Some(self.thread.id),
                format!("profile-{id}"),
                messages::PROFILE_TOO_LATE.into(),
            );
        }
    }

    fn take_events(&self, contribution: &mut Contribution) {
        let thread = self.thread.id;
        let mut refusals = Vec::new();
        let author = self.trust.author(&self.thread.author);
        let mut assignment = self.admitting().map(|request| {
            for_model::assignment(self.thread, author, &request.by.login, self.setting.dialect())
        });
        let opening = self.admitted().filter(|event| matches!(event.kind, EventKind::Opened(_)));
        for event in opening
            .chain(&self.thread.events)
            .filter(|event| self.trust.may_steer(&event.by) && !self.trust.is_by_cluster(event))
        {
            if !self.requests.contains(event) {
                self.take_remark(contribution, event);
            } else if contribution.notes.heard.entry(thread).or_default().insert(event) {
                let mentions = event.posts().filter(|(_, text)| {
                    self.mentions_bot(text) || matches!(event.kind, EventKind::Comment(_))
                });
                mentions.for_each(|(kind, _)| {
                    contribution.notes.outbox.add(Update::React(Post { thread, kind }))
                });
                refusals.extend(
                    self.take_request(contribution, event, &mut assignment)
                        .err()
                        .map(|refusal| (id_of(event), refusal)),
                );
            }
        }
        for (id, Refusal(reason)) in refusals {
            if contribution.session.is_none() && contribution.notes.waiting.is_empty() {
                contribution.end(ContributionState::Closed, &reason);
            } else {
                contribution.say(Some(thread), format!("refused-{id}"), for_forge::sentence(&reason));
            }
        }
    }

    fn for_model(&self, event: &Event) -> Option<String> {
        for_model::event(event, self.trust.author(&event.by))
    }

    fn take_remark(&self, contribution: &mut Contribution, event: &Event) {
        let thread = self.thread.id;
        let has = |all: &BTreeMap<_, super::Heard>| all.get(&thread).is_some_and(|heard| heard.has(event));
        if !contribution.is_open() || has(&contribution.notes.heard) || has(&contribution.notes.noted) {
            return;
        }
        let Some(text) = self.for_model(event).filter(|_| self.secrecy(event).is_none()) else { return };
        contribution.notes.noted.entry(thread).or_default().insert(event);
        if self.continued(contribution).is_some_and(|previous| has(&previous.notes.heard)) {
            return;
        }
        let remarks = &mut contribution.notes.remarks;
        remarks.push(messages::cut(&text, REMARKS_BYTES_MAX / 2));
        while remarks.iter().map(String::len).sum::<usize>() > REMARKS_BYTES_MAX {
            remarks.retain(|remark| remark != for_model::MORE_REMARKS);
            remarks[0] = for_model::MORE_REMARKS.into();
        }
    }

    /// The thread's own text is in `assignment` until the first message takes it along.
    fn take_request(
        &self,
        contribution: &mut Contribution,
        event: &Event,
        assignment: &mut Option<String>,
    ) -> Result<(), Refusal> {
        let thread = self.thread;
        if !contribution.is_open() {
            return Err(if self.is_superseded { messages::SUPERSEDED } else { messages::REOPEN_FIRST }.into());
        }
        self.objection(event).map_or(Ok(()), Err)?;
        let person = self
            .trust
            .person_of(&event.by)
            .ok_or_else(|| messages::unlinked(&event.by.login, self.setting))?;
        let dialect = self.setting.dialect();
        let id = format!("{}-{}", dialect.key(thread.id), id_of(event));
        let cause = Cause::Person { person, name: event.by.login.clone(), thread: Some(thread.id) };
        if let Some(command) = self.command(event) {
            return self.obey(contribution, event, command, (id, cause));
        }
        if let Some((named, is_all)) = self.named_after(event) {
            self.come_after(contribution, named)?;
            if is_all && assignment.is_none() {
                return Ok(());
            }
        }
        let said = self.request_for_model(event);
        if said.is_none() && assignment.is_none() {
            return Ok(());
        }
        self.check(contribution, event)?;
        if let Some(theirs) = thread.pull_request.as_ref().filter(|_| self.wants_review(event)) {
            contribution.notes.review_of = Some(theirs.head.clone());
        }
        if self.wants_plan(event) {
            contribution.notes.plan_step = Some(PlanStep::Propose);
        }
        let own_text = assignment.as_ref().map(|_| (thread.body.as_str(), &thread.author));
        let mut texts = event.posts().map(|(_, text)| (text, &event.by)).chain(own_text);
        if texts.any(|(text, by)| for_model::lacks_text(text, self.trust.author(by))) {
            contribution.say(Some(thread.id), format!("hidden-{id}"), messages::HIDDEN_TEXT.into());
        }
        if said.is_some() && self.trust.follows_withheld(thread, event) {
            contribution.say(
                Some(thread.id),
                format!("withheld-{}", dialect.key(thread.id)),
                messages::WITHHELD.into(),
            );
        }
        let is_edited = assignment.is_none()
            && contribution.origin() == Some(thread.id)
            && contribution
                .notes
                .admitted
                .as_ref()
                .is_some_and(|sent| sent.digest != trust::text_digest(thread));
        if let Some(request) = self.admitting() {
            contribution.notes.admitted =
                Some(Admitted { digest: trust::text_digest(thread), at: request.at });
        }
        if self.is_own
            && !event.by.is_bot
            && matches!(event.kind, EventKind::Review { state: ReviewState::ChangesRequested, .. })
        {
            contribution.notes.rereviewers.insert(event.by.login.to_lowercase());
        }
        let remarks = Some(paragraphs(std::mem::take(&mut contribution.notes.remarks)));
        let parts = [
            assignment.take(),
            is_edited.then(|| for_model::edited(thread.id, dialect)),
            for_model::withheld(self.trust.withheld(thread)),
            for_model::failing_jobs(&self.found.failing_jobs),
            remarks,
            said,
        ];
        let expects_change = event.posts().next().is_none() && thread.pull_request.is_none();
        let text = paragraphs(parts.into_iter().flatten());
        contribution.queue(Message { id, cause, text, is_from_forge: true, expects_change });
        Ok(())
    }

    fn come_after(&self, contribution: &mut Contribution, named: ThreadId) -> Result<(), Refusal> {
        match self.found.after.get(&named) {
            None | Some(After::Nothing) => {}
            Some(After::Refused(why)) => return Err(why.into()),
            Some(After::Wait(id)) => _ = contribution.notes.blockers.named.insert(*id),
            Some(After::BuildOn(parent)) => contribution.build_on(parent),
        }
        Ok(())
    }

    fn check(&self, contribution: &Contribution, event: &Event) -> Result<(), Refusal> {
        if self.found.is_edited {
            Err(messages::EDITED.into())
        } else if self.thread.pull_request.as_ref().is_some_and(|theirs| theirs.is_from_fork) {
            Err(messages::FROM_FORK.into())
        } else if self.found.is_base_missing {
            Err(messages::no_branch(&contribution.status.base).into())
        } else if self.named_base(event).is_some_and(|base| base != contribution.status.base) {
            Err(messages::BASE_TOO_LATE.into())
        } else {
            Ok(())
        }
    }

    /// What a request says, with the rules that it asks to be remembered.
    fn request_for_model(&self, event: &Event) -> Option<String> {
        if matches!(event.kind, EventKind::ReviewRequested(_)) {
            return Some(for_model::review_request(&event.by.login));
        }
        let posts = event.posts().filter(|_| !event.by.is_bot);
        let rules = posts.flat_map(|(_, text)| command::rules(text, &self.setting.forge.login.name));
        let parts = self.for_model(event).into_iter().chain(rules.map(|rule| for_model::rule(&rule)));
        Some(paragraphs(parts)).filter(|text| !text.is_empty())
    }

    fn wants_review(&self, event: &Event) -> bool {
        let login = &self.setting.forge.login.name;
        !self.is_own
            && self.thread.is_open()
            && (matches!(event.kind, EventKind::ReviewRequested(_))
                || event.posts().any(|(_, text)| command::asks_for_review(text, login)))
    }

    fn wants_plan(&self, event: &Event) -> bool {
        event
            .posts()
            .any(|(_, text)| self.mentions_bot(text) && asks_for_plan(text, &self.setting.forge.login.name))
    }

    /// An approval counts only for a plan that stands above it, and that nobody has corrected since.
    fn approve_plan(
        &self,
        contribution: &mut Contribution,
        event: &Event,
        cause: Cause,
    ) -> Result<(), Refusal> {
        let shown = contribution.notes.shown_plan.clone().filter(|id| {
            !contribution.has_person_waiting() && self.follows_comment(event, contribution, &plan::key_of(id))
        });
        match shown {
            None => Err(messages::NOTHING_TO_APPROVE.into()),
            Some(_) if event.by.is_bot => Err(messages::PLAN_NEEDS_PERSON.into()),
            Some(_) if !Self::is_authentic(event) => Err(messages::NOT_AUTHENTIC.into()),
            Some(id) => {
                contribution.approve_plan(id, cause);
                Ok(())
            }
        }
    }

    fn obey(
        &self,
        contribution: &mut Contribution,
        event: &Event,
        command: Command,
        (id, cause): (String, Cause),
    ) -> Result<(), Refusal> {
        let done =
            match (command, self.act_of(event)) {
                _ if contribution.session.is_none() && contribution.notes.waiting.is_empty() => {
                    return Err(messages::NOTHING_RUNS.into());
                }
                (Command::Stop, _) if contribution.is_stopped() => return Ok(()),
                (Command::Stop, _) => {
                    contribution.notes.rest = Some(Rest::StoppedBy(event.by.login.clone()));
                    contribution.notes.requests_served = contribution.requests;
                    // Its reason goes with the next message.
                    contribution.notes.remarks.extend(self.for_model(event).map(|text| {
                        messages::cut(&text, messages::ANSWER_BYTES_MAX) + for_model::STOP_IS_OVER
                    }));
                    for_forge::stopped(self.setting)
                }
                (Command::Retry, _) => {
                    return contribution
                        .retry(id, cause)
                        .then_some(())
                        .ok_or_else(|| messages::NOTHING_TO_RETRY.into());
                }
                (Command::Approve, None) => return self.approve_plan(contribution, event, cause),
                (Command::Budget(None), _) => return Err(messages::BAD_BUDGET.into()),
                (Command::Budget(_), None) => return Err(messages::NOTHING_RUNS.into()),
                (_, Some(_)) if !Self::is_authentic(event) => return Err(messages::NOT_AUTHENTIC.into()),
                (_, Some(act)) => {
                    self.trust
                        .linked(&event.by)
                        .ok_or_else(|| messages::unlinked(&event.by.login, self.setting))?;
                    if let Some(why) = self.found.refusals.get(&event.id) {
                        return Err(format!("nothing was done: {why}").into());
                    }
                    let Act::SetBudget(unit, amount) = act else { return Ok(()) };
                    let budget = Budget {
                        tokens: (unit == Unit::Tokens).then_some(amount),
                        micro_usd: (unit == Unit::MicroUsd).then_some(amount),
                    };
                    format!("The session's budget is now {}.", messages::amount(budget))
                }
            };
        contribution.say(Some(self.thread.id), format!("done-{id}"), done);
        Ok(())
    }
}

impl Contribution {
    /// Takes from a memo what a restore has lost.
    fn recall(&mut self, memo: &Memo, thread: ThreadId) {
        let Self { status, notes, session, .. } = self;
        notes.heard.entry(thread).or_default().merge(&memo.heard);
        if session.is_none() && memo.session.is_some() {
            *session = memo.session;
            notes.waiting.clear();
            notes.is_about_pull_request = memo.is_about_pull_request;
            notes.began_closed = memo.began_closed;
            notes.requester.clone_from(&memo.requester);
            notes.published_elsewhere = memo.pushed_from.clone().filter(|_| memo.pushed.is_empty());
            status.issue = memo.issue;
            status.branch.clone_from(&memo.branch);
        }
        if status.pushed.is_empty() && (memo.number > 0 || !memo.pushed.is_empty()) {
            // The description has that answer.
            notes.answering = None;
        }
        status.number = status.number.max(memo.number);
        if status.base.is_empty() {
            status.base.clone_from(&memo.base);
        }
        if !memo.pushed.is_empty() {
            notes.sources.extend(memo.pushed_from.clone().map(|source| (memo.pushed.clone(), source)));
            if status.pushed.is_empty() {
                notes.stack.clone_from(&memo.stack);
                status.branch.clone_from(&memo.branch);
                status.pushed.clone_from(&memo.pushed);
            }
        }
    }
}
