//! Decides what a contribution needs of the cluster next: a run of its session, a question to a person, or nothing (rules G5 and G6).

use stratavore_forge::text;
use stratavore_model::command::PullMessage;
use stratavore_model::forge::ContributionState;

use crate::contribution::{Cause, Contribution, Message, ObstacleKind};
use crate::facts::{Activity, Answer, Facts, Orders, Run, Session, Setting};
use crate::messages;

impl Contribution {
    /// With the same facts, a second call changes and orders nothing, except to stop a run. `refusal` is the cluster's answer to
    /// the orders of a call without it.
    pub(crate) fn advance(&mut self, facts: &Facts, setting: &Setting, refusal: Option<&str>) -> Orders {
        let mut orders = Orders::default();
        facts.session.iter().for_each(|session| self.take_stock(session));
        if let Some(answer) = &facts.answer {
            orders.withdraws = true;
            self.take_answer(answer);
        }
        refusal.into_iter().for_each(|reason| {
            self.block(ObstacleKind::Refusal, &format!("the session cannot run: {reason}"), "")
        });
        let stage = facts.stage();
        self.notes.obstacle.take_if(|obstacle| obstacle.stage.as_ref().is_some_and(|was| *was != stage));
        if self.is_open() && self.notes.obstacle.is_none() {
            self.drive(facts, setting, &mut orders);
        }
        if self.is_open() {
            self.show(facts, &orders);
        } else {
            self.wind_up(facts, &mut orders);
        }
        self.announce_obstacle(facts, setting, &mut orders);
        orders
    }

    fn take_stock(&mut self, session: &Session) {
        let report = &mut self.notes.report;
        report.session.clone_from(&session.name);
        if self.status.title.is_empty() {
            self.status.title = text::plain(&session.title);
        }
        // While it works, every request would cost an entry in the log.
        if !session.is_live || matches!(session.activity, Activity::Idle { .. }) {
            report.cost.tokens += session.cost.tokens.saturating_sub(report.metered.tokens);
            report.cost.micro_usd += session.cost.micro_usd.saturating_sub(report.metered.micro_usd);
            report.metered = session.cost;
        }
    }

    fn take_answer(&mut self, answer: &Answer) {
        if answer.choice == messages::LEAVE {
            return;
        }
        // If the same obstacle comes again, it is asked about again.
        let asked = std::mem::take(&mut self.notes.asked);
        let head = &self.notes.head;
        let kind =
            self.notes.obstacle.take_if(|obstacle| obstacle.key(head) == asked).map(|obstacle| obstacle.kind);
        let text = match &kind {
            _ if answer.choice.is_empty() => answer.text.as_str(),
            Some(ObstacleKind::Unfinished) => messages::GO_ON,
            _ => "",
        };
        (self.notes.rounds, self.notes.attempts) = (0, 0);
        match kind {
            Some(ObstacleKind::PassOn) if text.is_empty() => {
                self.notes.waiting.iter_mut().for_each(|message| message.is_from_forge = false)
            }
            // The person's own words take its place.
            Some(ObstacleKind::PassOn) => self.notes.waiting.retain(|message| !message.is_from_forge),
            _ if !text.is_empty() => {}
            Some(ObstacleKind::Approval(digests)) => {
                (self.notes.approved, self.notes.examined) = (digests, String::new())
            }
            Some(ObstacleKind::Head) if self.notes.waiting.is_empty() => self.look_at_head_again(),
            Some(ObstacleKind::Refusal) if self.notes.waiting.is_empty() => self.notes.examined.clear(),
            _ => {}
        }
        if !text.is_empty() {
            let cause =
                Cause::Person { person: answer.person.clone(), name: answer.person.clone(), thread: 0 };
            self.queue(Message {
                id: answer.question.clone(),
                cause,
                text: text.into(),
                is_from_forge: false,
            });
        }
    }

    const fn is_requested(&self) -> bool {
        self.requests != self.notes.requests_served
    }

    /// Whether the session's files are to be looked at now. A person's request also publishes unfinished work.
    pub(crate) fn needs_examination(&self, session: &Session) -> bool {
        self.is_open()
            && match session.activity {
                Activity::Queued | Activity::Working | Activity::Asking => false,
                Activity::Running | Activity::Failed(_) => self.is_requested(),
                Activity::Idle { .. } | Activity::Done | Activity::Unstored => {
                    self.is_requested() || self.notes.examined != session.stage()
                }
            }
    }

    fn drive(&mut self, facts: &Facts, setting: &Setting, orders: &mut Orders) {
        let Some(session) = &facts.session else {
            return match self.session {
                None if self.notes.waiting.is_empty() => {
                    self.end(ContributionState::Closed, messages::LOST_BEFORE_START)
                }
                None => self.deliver(None, orders),
                Some(_) if self.thread() == 0 => self.end(ContributionState::Closed, messages::NO_SESSION),
                // After a restore, the hosts need a while to send it again.
                Some(_) if self.notes.waiting.is_empty() => {}
                Some(_) => self.block(ObstacleKind::Silence, messages::NO_SESSION, ""),
            };
        };
        let has_person = self.notes.waiting.iter().any(|message| message.cause.is_person());
        match &session.activity {
            // What it has done is published before it gets more to do.
            _ if self.needs_examination(session) => return,
            Activity::Queued | Activity::Working | Activity::Asking | Activity::Running => return,
            Activity::Failed(reason) if self.notes.examined != session.stage() && !has_person => {
                return self.block(ObstacleKind::Unfinished, reason, "");
            }
            _ => {}
        }
        if self.notes.needs_run && !session.is_live {
            // Merging may make what waits obsolete, so that stays.
            orders.run = Some(self.run(Some(session), &[]));
        } else if self.notes.waiting.is_empty() {
            // It rests, and costs nothing.
        } else if !has_person && self.notes.rounds >= setting.forge.rules.rounds {
            self.block(ObstacleKind::Head, &messages::gave_up(self), "");
        } else if self.may_deliver(session) {
            self.notes.rounds += u32::from(!has_person);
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
        } else if session.activity == (Activity::Idle { takes_messages: false }) {
            self.block(ObstacleKind::Refusal, &messages::in_terminal(&session.name), "");
        } else if !foreign.is_empty() && !is_safe {
            self.block(ObstacleKind::PassOn, &messages::unguarded(session), &foreign);
        } else if session.is_live && self.notes.waiting.iter().any(|message| message.cause == Cause::Conflict)
        {
            // Its host merges beside the program, as a part of the next examination.
            self.notes.waiting.retain(|message| message.cause != Cause::Conflict);
            (self.notes.merges_base, self.notes.examined) = (true, String::new());
        } else {
            return true;
        }
        false
    }

    fn deliver(&mut self, session: Option<&Session>, orders: &mut Orders) {
        let messages = std::mem::take(&mut self.notes.waiting);
        orders.run = session.is_none_or(|session| !session.is_live).then(|| self.run(session, &messages));
        let asker = messages.iter().rfind(|message| message.cause.is_person()).or_else(|| messages.last());
        self.notes.answering = asker.map(|message| Message { text: String::new(), ..message.clone() });
        orders.messages =
            messages.into_iter().map(|Message { id, text, .. }| PullMessage { id, text }).collect();
    }

    fn run(&mut self, session: Option<&Session>, messages: &[Message]) -> Run {
        self.notes.needs_run = false;
        let is_guarded = session.is_none_or(|session| session.is_guarded)
            || messages.iter().any(|message| message.is_from_forge);
        let asker = messages.iter().find_map(|message| match &message.cause {
            Cause::Person { person, name, .. } => Some((person, name)),
            _ => None,
        });
        // A session that is not guarded has its person's settings and secrets, and stays theirs.
        let person =
            asker.filter(|_| is_guarded).map(|(person, _)| person).or_else(|| Some(&session?.person));
        Run {
            person: person.cloned().unwrap_or_default(),
            is_guarded,
            merges_base: std::mem::take(&mut self.notes.merges_base)
                || messages.iter().any(|message| message.cause == Cause::Conflict),
            subject: messages::subject(self, messages),
            requester: asker.map_or(&self.notes.requester, |(_, name)| name).clone(),
        }
    }

    fn show(&mut self, facts: &Facts, orders: &Orders) {
        use ContributionState::{Draft, Ready, Stuck, Working};
        let (notes, session) = (&self.notes, facts.session.as_ref());
        let is_examining = session.is_some_and(|session| self.needs_examination(session));
        let (state, detail) = match (&notes.obstacle, session.map(|session| &session.activity)) {
            (Some(obstacle), _) if !is_examining => (Stuck, obstacle.reason.as_str()),
            _ if orders.run.is_some() || !orders.messages.is_empty() => (Working, ""),
            (_, None) => (Stuck, messages::NO_SESSION),
            (_, Some(Activity::Queued)) => (Working, messages::QUEUED),
            (_, Some(Activity::Asking)) => (Working, messages::ASKING),
            (_, Some(Activity::Working)) => (Working, ""),
            _ if is_examining || notes.answering.is_some() => (Working, notes.problem.as_str()),
            _ if self.status.pushed.is_empty() => (Working, messages::NOTHING_YET),
            _ if self.status.number == 0 => (Working, notes.problem.as_str()),
            _ if notes.head.conflicts => (Draft, "it conflicts with its base"),
            _ if notes.head.is_red => (Draft, "CI has failed"),
            _ if !notes.head.is_green => (Draft, "waits for CI"),
            _ => (if notes.outbox.is_marked_ready { Ready } else { Draft }, notes.problem.as_str()),
        };
        (self.status.state, self.status.detail) = (state, detail.into());
    }

    /// A person's own run goes on. The farewell waits for the end of the cluster's, so that it has the whole cost.
    fn wind_up(&mut self, facts: &Facts, orders: &mut Orders) {
        let session = facts.session.as_ref();
        orders.stops = session.is_some_and(|session| session.is_live && session.is_woken);
        self.notes.obstacle = None;
        let is_busy = session.is_some_and(|session| session.activity == Activity::Working);
        if !orders.stops && !is_busy && !std::mem::replace(&mut self.notes.outbox.has_taken_leave, true) {
            let has_leftovers = session.is_some_and(|session| session.stage() != self.notes.examined);
            let farewell = messages::farewell(self, has_leftovers);
            // Without a pull request, the status comment says it.
            self.say(self.status.number, format!("end-{}", self.status.state.as_str()), farewell);
            (self.notes.waiting, self.notes.answering) = (Vec::new(), None);
        }
    }

    fn announce_obstacle(&mut self, facts: &Facts, setting: &Setting, orders: &mut Orders) {
        self.notes.obstacle.iter_mut().for_each(|obstacle| obstacle.stage = Some(facts.stage()));
        let key =
            self.notes.obstacle.as_ref().map(|obstacle| obstacle.key(&self.notes.head)).unwrap_or_default();
        if key == self.notes.asked {
            return;
        }
        orders.withdraws = true;
        if let Some(obstacle) = self.notes.obstacle.clone() {
            orders.asks = Some(messages::question(self, &obstacle));
            self.say(self.thread(), format!("stuck-{key}"), messages::stuck(self, &obstacle, setting));
        }
        self.notes.asked = key;
    }
}
