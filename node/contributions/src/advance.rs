//! Decides what a contribution needs of the cluster next: a run of its session, a question to a person, or nothing (rules G5 and G6).

use stratavore_forge::{Update, text};
use stratavore_model::command::PullMessage;
use stratavore_model::forge::{ContributionState, LeftOut};

use crate::contribution::{Cause, Contribution, Message, ObstacleKind, Relayed};
use crate::facts::{Activity, Answer, Cost, Facts, Orders, Run, Session, Setting};
use crate::messages::{self, for_forge, for_model};
use crate::outbox::{Comment, Placement};
use crate::resting::RestingCommit;
use crate::revision::Revision;

impl Contribution {
    /// With the same facts, a second call changes and orders nothing, except to stop a run. `refusal` is the cluster's answer to
    /// the orders of a call without it.
    pub(crate) fn advance(&mut self, facts: &Facts, setting: &Setting, refusal: Option<&str>) -> Orders {
        let mut orders = Orders::default();
        // Its session may work for another contribution by now.
        if self.notes.outbox.has_posted_closing_comment && !self.is_open() {
            return orders;
        }
        if let Some(session) = &facts.session {
            self.update_from_session(session, setting);
        }
        self.follow_stack(facts);
        if let Some(answer) = &facts.answer {
            orders.withdraws = true;
            self.take_answer(answer);
        }
        if let Some(reason) = refusal {
            self.block(ObstacleKind::Refusal, &format!("the session cannot run: {reason}"), "");
        }
        let revision = facts.revision();
        self.notes
            .obstacle
            .take_if(|obstacle| obstacle.revision.as_ref().is_some_and(|was| !was.is_same_work(&revision)));
        if let Some(session) = &facts.session {
            self.check_foreign_head(session);
            self.order_move(session);
        }
        if self.is_stopped() {
            orders.stops = facts.session.as_ref().is_some_and(|session| session.is_woken);
        } else if self.is_open() && self.notes.obstacle.is_none() {
            self.drive(facts, setting, &mut orders);
        }
        if self.is_open() {
            self.show(facts, setting, &orders);
            self.ask_for_reviews(setting);
        } else {
            self.finish(facts, &mut orders);
        }
        self.announce_obstacle(facts, setting, &mut orders);
        orders
    }

    fn update_from_session(&mut self, session: &Session, setting: &Setting) {
        let rules = &setting.forge.rules;
        if self.revision == 0 && self.notes.follows.is_some() {
            self.notes.examined = session.revision();
        }
        if self.status.pushed.is_empty() && !self.status.branch.starts_with(rules.branch_prefix()) {
            self.status.branch = format!("{}{}", rules.branch_prefix(), session.name);
        }
        if self.notes.requester.is_empty()
            && self.status.number == 0
            && let Some(login) = session.requester(setting)
        {
            self.notes.requester.clone_from(login);
        }
        if self.is_requested() {
            self.notes.rest = None;
        }
        if self.notes.spent_budget.take_if(|spent| *spent != session.budget).is_some()
            && matches!(session.activity, Activity::Failed(_))
            && self.notes.obstacle.is_some()
            && !self.is_stopped()
        {
            let cause = Cause::Person {
                person: session.person.clone(),
                name: self.notes.requester.clone(),
                thread: None,
            };
            self.go_on(format!("budget-{}", crate::marker::digest(&session.revision().to_text())), cause);
        }
        self.notes.threads.clone_from(&session.threads);
        self.relay_question(session, setting);
        self.forget_outdated_plan(session);
        self.follow_published_work(session);
        self.follow_checks(session);
        let report = &mut self.notes.report;
        report.session.clone_from(&session.name);
        report.minutes = session.minutes;
        report.limit_warning.clone_from(&session.limit_warning);
        report.setup_advice.clone_from(&session.setup_advice);
        report.setup_pull = session.setup_pull.or(report.setup_pull);
        report.has_preview = session.has_preview;
        report.has_next_step = session.has_next_step;
        if self.status.title.is_empty() {
            self.status.title = text::plain(&session.title);
        }
        if report.cost == Cost::default() && report.metered == Cost::default() {
            report.metered = session.earlier_cost;
        }
        // While it works, every request would cost an entry in the log.
        if !session.is_live || matches!(session.activity, Activity::Idle { .. }) {
            report.cost.tokens += session.cost.tokens.saturating_sub(report.metered.tokens);
            report.cost.micro_usd += session.cost.micro_usd.saturating_sub(report.metered.micro_usd);
            report.cost.is_unpriced |= session.cost.is_unpriced;
            report.cost.is_extrapolated |= session.cost.is_extrapolated;
            report.metered = session.cost;
        }
    }

    /// Shows on the forge what a run that the forge has started asks in the inbox.
    fn relay_question(&mut self, session: &Session, setting: &Setting) {
        let question = session.question.as_ref().filter(|_| session.is_woken && session.is_guarded);
        if question.map(|question| &question.id) == self.notes.relayed.as_ref().map(|relayed| &relayed.id) {
            return;
        }
        if let Some(Relayed { is_answered, ending: Some(mut ending), .. }) = self.notes.relayed.take() {
            let is_answered = is_answered.then_some(true).or(session.is_relayed_answered);
            ending.text = for_forge::ended_question(&ending.text, is_answered, setting);
            self.notes.outbox.edits.push(ending);
        }
        let Some(question) = question else { return };
        let key = format!("question-{}", question.id);
        let ending = self.thread().map(|thread| Comment {
            thread,
            key: key.clone(),
            text: for_forge::asked(question, "asked"),
            placement: Placement::Thread,
        });
        self.notes.relayed = Some(Relayed {
            id: question.id.clone(),
            is_permission: question.permission.is_some(),
            is_answered: false,
            ending,
        });
        self.say(self.thread(), key, for_forge::question(question, setting));
    }

    fn take_answer(&mut self, answer: &Answer) {
        if answer.choice == messages::LEAVE {
            return;
        }
        // If the same obstacle comes again, it is asked about again.
        let asked = std::mem::take(&mut self.notes.asked);
        let obstacle =
            self.notes.obstacle.as_ref().filter(|obstacle| obstacle.key(&self.notes.head) == asked);
        let id = answer.question.clone();
        let cause =
            Cause::Person { person: answer.person.clone(), name: answer.person.clone(), thread: None };
        match obstacle.map(|obstacle| obstacle.kind.clone()) {
            kind if answer.choice.is_empty() => {
                // The person's own words take the place of what waits to be passed on.
                self.notes
                    .waiting
                    .retain(|message| !message.is_from_forge || kind != Some(ObstacleKind::PassOn));
                return self.queue(Message {
                    id,
                    cause,
                    text: answer.text.clone(),
                    is_from_forge: false,
                    expects_change: true,
                });
            }
            None => return,
            Some(ObstacleKind::PassOn) => {
                self.notes.waiting.iter_mut().for_each(|message| message.is_from_forge = false)
            }
            Some(ObstacleKind::Approval(digests)) => {
                self.notes.approved = digests;
                self.notes.examined = Revision::default();
            }
            Some(_) => _ = self.retry(id, cause),
        }
        self.start_afresh();
    }

    fn start_afresh(&mut self) {
        self.notes.obstacle = None;
        self.notes.rest = None;
        self.notes.rounds = 0;
        self.notes.attempts = 0;
        self.notes.retries += 1;
        if let Some(stack) = &mut self.notes.stack {
            stack.start_afresh();
        }
        self.notes.head.ci.hear_person();
    }

    pub(crate) fn go_on(&mut self, id: String, cause: Cause) {
        let expects_change = self.notes.answering.as_ref().is_none_or(|message| message.expects_change);
        self.queue(Message { id, cause, text: messages::GO_ON.into(), is_from_forge: false, expects_change });
    }

    /// Returns whether there is anything to try again.
    pub(crate) fn retry(&mut self, id: String, cause: Cause) -> bool {
        if self.is_blocked() && !self.is_stopped() {
            self.notes.blockers = crate::stack::Blockers::default();
            self.status.base = self.trunk().into();
            self.notes.stack = None;
            return true;
        }
        let is_idle = self.notes.waiting.is_empty();
        match self.notes.obstacle.as_ref().map(|obstacle| &obstacle.kind) {
            Some(ObstacleKind::Approval(_) | ObstacleKind::PassOn) => {
                return self.notes.rest.take().is_some();
            }
            // A person may have mended it by hand.
            Some(ObstacleKind::Unfinished)
                if is_idle
                    && self.notes.answering.is_none()
                    && (self.has_unassessed_head() || self.has_unchecked_head())
                    && self.notes.head.commit != self.status.pushed =>
            {
                self.notes.needs_run = true
            }
            Some(ObstacleKind::Unfinished) => self.go_on(id, cause),
            Some(ObstacleKind::Silence) if is_idle => self.go_on(id, cause),
            Some(ObstacleKind::Refusal) if is_idle => self.notes.examined = Revision::default(),
            None if self.is_stopped()
                && is_idle
                && (self.notes.answering.is_some() || self.status.pushed.is_empty()) =>
            {
                self.go_on(id, cause)
            }
            Some(ObstacleKind::Head) | None
                if is_idle && self.notes.answering.is_none() && self.status.number > 0 =>
            {
                let reruns = self.rerun();
                self.notes.needs_run |= self.lacks_evidence() || self.held_by_checks().is_some();
                if !reruns && !self.notes.needs_run && self.status.state == ContributionState::Ready {
                    return false;
                }
                if !reruns && self.status.state != ContributionState::Ready {
                    self.look_at_head_again();
                }
            }
            None if !self.is_stopped() => return false,
            _ => {}
        }
        // No obstacle has this key, so the question in the inbox is withdrawn, and asked anew if need be.
        self.notes.asked = "retried".into();
        self.start_afresh();
        true
    }

    pub(crate) const fn is_requested(&self) -> bool {
        self.requests != self.notes.requests_served
    }

    pub(crate) fn has_examined(&self, session: &Session) -> bool {
        self.notes.examined.is_same_work(&session.revision())
    }

    /// Whether the session's files are to be looked at now. A person's request also publishes unfinished work.
    pub(crate) fn needs_examination(&self, session: &Session) -> bool {
        self.is_open()
            && !self.is_stopped()
            && !self.is_held_by_stack(session)
            && match session.activity {
                Activity::Waiting(_) | Activity::Working | Activity::Asking => false,
                Activity::Running | Activity::Failed(_) => self.is_requested(),
                Activity::Idle { .. } | Activity::Done | Activity::Unstored => {
                    self.is_requested() || !self.has_examined(session)
                }
            }
    }

    fn drive(&mut self, facts: &Facts, setting: &Setting, orders: &mut Orders) {
        let Some(session) = &facts.session else {
            return match self.session {
                None if self.notes.waiting.is_empty() => {
                    self.end(ContributionState::Closed, messages::LOST_BEFORE_START)
                }
                None if facts.is_at_cap || facts.blockade.is_some() => {}
                None => {
                    self.notes.blockers = crate::stack::Blockers::default();
                    self.deliver(None, orders);
                }
                Some(_) if self.thread().is_none() => {
                    self.end(ContributionState::Closed, messages::NO_SESSION)
                }
                // After a restore, the hosts need a while to send it again.
                Some(_) if self.notes.waiting.is_empty() => {}
                Some(_) => self.block(ObstacleKind::Silence, messages::NO_SESSION, ""),
            };
        };
        self.follow_missed_correction(session);
        let has_person = self.has_person_waiting();
        // The reply to a relayed question is a message like any other, which is delivered once. So the turn that waits for it must end.
        orders.stops =
            session.is_woken && self.notes.relayed.as_ref().is_some_and(|question| question.is_answered);
        match &session.activity {
            // What it has done is published before it gets more to do.
            _ if self.needs_examination(session) => return,
            Activity::Working => return self.deliver_corrections(session, orders),
            Activity::Waiting(_) | Activity::Asking | Activity::Running => return,
            Activity::Failed(reason) if !self.has_examined(session) && !has_person => {
                self.notes.spent_budget = session.is_out_of_budget.then_some(session.budget);
                let reason = self.notes.spent_budget.map_or_else(|| reason.clone(), messages::spent);
                return self.block(ObstacleKind::Unfinished, &reason, "");
            }
            _ => {}
        }
        let is_held = self.is_held_by_stack(session);
        if self.notes.needs_run && !session.is_live && !session.is_planning && !is_held {
            // Merging may make what waits obsolete, so that stays.
            if !self.begin_resting_commit(session) {
                orders.run = Some(self.run(Some(session), &[]));
            }
        } else if self.notes.waiting.is_empty()
            || ((session.is_planning || self.awaits_parent()) && !has_person)
        {
            // It rests, and costs nothing. CI and conflicts do not replace a plan that a person is reading, and may be a parent's.
        } else if !has_person && self.notes.rounds >= setting.forge.rules.rounds {
            self.block(ObstacleKind::Head, &messages::gave_up(self), "");
        } else if self.may_deliver(session) {
            if has_person {
                self.notes.head.ci.hear_person();
            } else {
                self.notes.rounds += 1;
            }
            self.deliver(Some(session), orders);
        }
    }

    fn may_deliver(&mut self, session: &Session) -> bool {
        let foreign = self.notes.waiting.iter().filter(|message| message.is_from_forge);
        let foreign = Vec::from_iter(foreign.map(|message| message.text.as_str())).join("\n\n");
        // A run becomes guarded at its start.
        let is_safe = session.is_guarded || (session.is_sandboxed && !session.is_live);
        if !session.has_model {
            self.block(ObstacleKind::Head, messages::NO_MODEL, "");
            self.notes.waiting.clear();
        } else if session.activity == (Activity::Idle { takes_messages: false })
            || (session.is_live && self.notes.plan_step.is_some())
        {
            self.block(ObstacleKind::Refusal, &messages::in_terminal(&session.name), "");
        } else if !foreign.is_empty() && !is_safe {
            self.block(ObstacleKind::PassOn, &messages::unguarded(session), &foreign);
        } else if session.is_live && self.notes.waiting.iter().any(|message| message.cause == Cause::Conflict)
        {
            // Its host merges beside the program, as a part of the next examination.
            self.notes.waiting.retain(|message| message.cause != Cause::Conflict);
            self.notes.merges_base = true;
            self.notes.examined = Revision::default();
        } else {
            return true;
        }
        false
    }

    fn deliver(&mut self, session: Option<&Session>, orders: &mut Orders) {
        let mut messages = std::mem::take(&mut self.notes.waiting);
        let is_guarded = session.is_none_or(|session| session.is_guarded);
        if let Some(last) = messages.last_mut().filter(|last| is_guarded || last.is_from_forge) {
            last.text = messages::paragraphs([
                std::mem::take(&mut last.text),
                for_model::remarks(std::mem::take(&mut self.notes.remarks)),
            ]);
        }
        let is_by_author = |message: &Message| match &message.cause {
            Cause::Person { name, thread: Some(_), .. } => Some(name) == self.notes.author.as_ref(),
            _ => self.notes.pushes_to_author,
        };
        self.notes.pushes_to_author = self.status.pushed.is_empty() && messages.iter().all(is_by_author);
        // Whoever asks on their pull request means its present state.
        self.notes.merges_base |= self.notes.target.is_some();
        orders.run = session.is_none_or(|session| !session.is_live).then(|| self.run(session, &messages));
        let asker = messages.iter().rfind(|message| message.cause.is_person()).or_else(|| messages.last());
        self.notes.answering = asker.map(|message| Message { text: String::new(), ..message.clone() });
        orders.messages =
            messages.into_iter().map(|Message { id, text, .. }| PullMessage { id, text }).collect();
    }

    fn run(&mut self, session: Option<&Session>, messages: &[Message]) -> Run {
        self.notes.needs_run = false;
        let is_guarded = session.is_none_or(|session| session.is_guarded || self.lacks_guard(session))
            || messages.iter().any(|message| message.is_from_forge);
        let asker = messages.iter().find_map(|message| match &message.cause {
            Cause::Person { person, name, .. } => Some((person, name)),
            _ => None,
        });
        // A session that is not guarded has its person's settings and secrets, and stays theirs.
        let person =
            asker.filter(|_| is_guarded).map(|(person, _)| person).or_else(|| Some(&session?.person));
        let merges_base = std::mem::take(&mut self.notes.merges_base)
            || messages.iter().any(|message| message.cause == Cause::Conflict);
        let is_unchecked = std::mem::take(&mut self.notes.only_checks);
        // The model is not asked to fix what a person has accepted.
        let wants_only_checks = is_unchecked || session.is_some_and(|session| session.is_accepted);
        let can_check = messages.is_empty()
            && session
                .is_some_and(|session| session.can_be_checked && session.activity != Activity::Unstored);
        let has_head =
            !self.has_unchecked_head() || self.notes.resting_commit == Some(RestingCommit::Checking);
        let needs_no_merge = !merges_base && self.notes.refused_rewrite.is_none() && has_head;
        // Without a budget the model could fix nothing, and the work must still be checked and published.
        let lacks_budget = session.is_some_and(|session| session.is_any_budget_spent);
        let only_checks = can_check && (lacks_budget || (wants_only_checks && needs_no_merge));
        let is_committed = only_checks
            && is_unchecked
            && needs_no_merge
            && session.is_some_and(|session| session.activity == Activity::Done);
        if is_committed {
            // A check run leaves the session's runner as it is, and its files may be edited meanwhile.
            self.notes.examined = Revision::default();
        }
        Run {
            person: person.cloned().unwrap_or_default(),
            is_guarded,
            merges_base,
            only_checks,
            is_committed,
            plan: self.notes.plan_step.take_if(|_| !messages.is_empty()),
            subject: for_forge::subject(self, messages),
            requester: asker.map_or(&self.notes.requester, |(_, name)| name).clone(),
        }
    }

    fn ask_for_reviews(&mut self, setting: &Setting) {
        if self.status.state != ContributionState::Ready {
            return;
        }
        let mut reviewers = std::mem::take(&mut self.notes.rereviewers);
        if !std::mem::replace(&mut self.notes.outbox.has_asked_for_review, true) {
            let named = &setting.forge.rules.reviewers;
            reviewers.extend(named.iter().cloned().chain(self.owner(setting).filter(|_| named.is_empty())));
        }
        for reviewer in reviewers {
            self.notes.outbox.add(Update::RequestReview { number: self.status.number, reviewer });
        }
    }

    /// The requester, if that is a person with an account of their own.
    pub(crate) fn owner(&self, setting: &Setting) -> Option<String> {
        let login = &self.notes.requester;
        (!login.is_empty()
            && !login.ends_with("[bot]")
            && !login.eq_ignore_ascii_case(&setting.forge.login.name))
        .then(|| login.to_lowercase())
    }

    /// A person's own run goes on. The closing comment waits for the end of the cluster's, so that it has the whole cost.
    fn finish(&mut self, facts: &Facts, orders: &mut Orders) {
        let session = facts.session.as_ref();
        orders.stops = session.is_some_and(|session| session.is_live && session.is_woken);
        self.notes.obstacle = None;
        let is_merged = self.status.state == ContributionState::Merged;
        let is_busy = session.is_some_and(|session| match session.activity {
            Activity::Working => true,
            Activity::Waiting(_) | Activity::Asking => is_merged,
            _ => false,
        });
        // The cluster's own run counts as working while it is being stopped.
        if is_merged && is_busy && session.is_some_and(|session| !session.is_last_run_woken) {
            self.status.detail = LeftOut::Undecided.detail().into();
        }
        if !orders.stops
            && !is_busy
            && !std::mem::replace(&mut self.notes.outbox.has_posted_closing_comment, true)
        {
            let has_leftovers = match is_merged.then(|| self.note_missed_work(session)).flatten() {
                Some(LeftOut::Turn | LeftOut::Reply) => false,
                Some(LeftOut::Files) => true,
                _ => session.is_some_and(|session| {
                    !self.has_published_all_work(session)
                        && session.revision().has_more_than(&self.notes.examined)
                }),
            };
            let farewell = for_forge::farewell(self, has_leftovers);
            // Without a pull request, the status comment says it.
            self.say(self.pull_request(), format!("end-{}", self.status.state.as_str()), farewell);
            (self.notes.waiting, self.notes.answering) = (Vec::new(), None);
        }
    }

    fn announce_obstacle(&mut self, facts: &Facts, setting: &Setting, orders: &mut Orders) {
        if let Some(obstacle) = &mut self.notes.obstacle {
            obstacle.revision.get_or_insert_with(|| facts.revision());
        }
        let obstacle = self.notes.obstacle.clone().filter(|_| !self.is_stopped());
        let key = obstacle.as_ref().map(|obstacle| obstacle.key(&self.notes.head)).unwrap_or_default();
        if key == self.notes.asked {
            return;
        }
        orders.withdraws = true;
        if let Some(obstacle) = obstacle {
            self.notes.stuck_causes.insert(self.stuck_cause(&obstacle));
            orders.asks = Some(messages::question(self, &obstacle));
            self.say(self.thread(), self.obstacle_comment(&key), for_forge::stuck(self, &obstacle, setting));
        }
        self.notes.asked = key;
    }

    /// The key of the comment about the obstacle with this key. Whoever has it try again hears how that has ended.
    pub(crate) fn obstacle_comment(&self, key: &str) -> String {
        match self.notes.retries {
            0 => format!("stuck-{key}"),
            retries => format!("stuck-{key}-{retries}"),
        }
    }
}
