//! Decides which state a contribution shows, and with which detail.

use stratavore_model::forge::ContributionState;

use crate::contribution::{Contribution, Rest};
use crate::facts::{Activity, Facts, Orders, Session, Setting};
use crate::messages;

impl Contribution {
    pub(crate) fn show(&mut self, facts: &Facts, setting: &Setting, orders: &Orders) {
        use ContributionState::{Draft, Ready, Resting, Stuck, Working};
        let (notes, session) = (&self.notes, facts.session.as_ref());
        let is_examining = session.is_some_and(|session| self.needs_examination(session));
        if let Some(Rest::StoppedBy(login)) = &notes.rest {
            self.status.state = Resting;
            self.status.detail = self.with_foreign_head(&format!("the work was stopped by {login}"));
            return;
        }
        let held = self.held_by_checks();
        let standing = messages::standing::line(self, setting);
        // A pull request in a stack has no standing on its target.
        let standing = if self.is_stacked() { messages::stack::line(self) } else { standing };
        let hold = session.filter(|it| self.is_held_by_stack(it)).map(|it| messages::stack::hold(self, it));
        let remarks = messages::ci::line(&notes.head.ci, &standing);
        let without_ci =
            messages::standing::after(notes.head.ci.alert.as_deref().unwrap_or("waits for CI"), &standing);
        let (state, detail) = match (&notes.obstacle, session.map(|session| &session.activity)) {
            // Whoever waits for the work to settle is to find its draft.
            (Some(_), _) if self.is_about_to_open(setting) => (Working, notes.problem.as_str()),
            (Some(obstacle), _) if !is_examining => (Stuck, obstacle.reason.as_str()),
            _ if orders.run.is_some() || !orders.messages.is_empty() => (Working, ""),
            (_, None) if let Some(reason) = &facts.blockade => (Resting, reason.as_str()),
            (_, None) if facts.is_at_cap => (Working, messages::AT_CAP),
            // Nothing is asked of the session any more, so it may have been deleted.
            (_, None) if self.status.pushed.is_empty() && notes.rest == Some(Rest::Answered) => {
                (Resting, messages::ANSWERED)
            }
            (_, None) => (Stuck, messages::NO_SESSION),
            (_, Some(Activity::Waiting(reason))) => (Working, reason.as_str()),
            (_, Some(Activity::Asking)) => (Working, messages::ASKING),
            (_, Some(Activity::Working)) => (Working, ""),
            _ if let Some((state, reason)) = &hold => (*state, reason.as_str()),
            _ if is_examining && session.is_some_and(Session::is_checking) => (Working, messages::CHECKS_RUN),
            _ if is_examining || notes.answering.is_some() => (Working, notes.problem.as_str()),
            _ if notes.shown_plan.is_some() => (Resting, messages::PLAN_WAITS),
            _ if self.status.pushed.is_empty() && notes.rest.is_some() => (Resting, messages::ANSWERED),
            _ if self.status.pushed.is_empty() => (Working, messages::NOTHING_YET),
            _ if self.status.number == 0 => (Working, notes.problem.as_str()),
            _ if !self.has_sound_footing() => (Draft, standing.as_str()),
            _ if notes.head.conflicts => (Draft, "it conflicts with its base"),
            _ if notes.head.ci.has_failed() => (Draft, "CI has failed"),
            _ if notes.head.fails_on_target() => (Draft, standing.as_str()),
            _ if notes.upkeep.blocks_merge() => (Stuck, messages::upkeep::NEEDS_REBASE),
            _ if let Some((state, reason)) = &held => (*state, reason.as_str()),
            _ if !notes.head.ci.has_passed() => (Draft, without_ci.as_str()),
            _ if !notes.outbox.is_marked_ready => (Draft, notes.problem.as_str()),
            _ => (Ready, if notes.problem.is_empty() { remarks.as_str() } else { notes.problem.as_str() }),
        };
        (self.status.state, self.status.detail) = (state, self.with_foreign_head(detail));
    }

    /// `pull` shows the detail, and would otherwise lack that commit without a word.
    fn with_foreign_head(&self, detail: &str) -> String {
        let (head, pushed) = (&self.notes.head.commit, &self.status.pushed);
        if head.is_empty() || pushed.is_empty() || head == pushed || self.notes.own_commits.contains(head) {
            return detail.into();
        }
        let lacks = format!("the session does not have {head:.7} yet, which somebody has pushed");
        messages::standing::after(&lacks, detail)
    }
}
