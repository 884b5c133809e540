//! Questions that the cluster itself asks about a task, and what their answers do.

use serde::Serialize;

use super::{NO_EPOCH, QuestionContent, QuestionRecord, close_question, question_id};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, Kill, Restart, Selector};
use crate::migration::OldRule;
use crate::spending::cost_limit;
use crate::{EventKind, HostId, Rejected, SessionRecord};

pub const CONTINUE: &str = "continue";
const RETRY: &str = "retry";
pub(crate) const STOP: &str = "stop";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Concern {
    CostLimit,
    NoProgress,
    /// Since cluster version 10.
    UsageLimit,
}

impl Concern {
    pub const ALL: [Self; 3] = [Self::CostLimit, Self::NoProgress, Self::UsageLimit];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::CostLimit => "cost_limit",
            Self::NoProgress => "no_progress",
            Self::UsageLimit => "usage_limit",
        }
    }

    pub(crate) const fn choices(self) -> &'static [&'static str] {
        match self {
            Self::CostLimit => &[CONTINUE, STOP],
            Self::NoProgress => &["wait", STOP],
            Self::UsageLimit => &["wait", RETRY, STOP],
        }
    }

    /// Carries out the question's answer, and closes it.
    pub(crate) fn settle(self, tx: &mut Tx<'_>, mut question: QuestionRecord) -> Result<(), Rejected> {
        let Some(answer) = &mut question.answer else { return Ok(()) };
        // A reply in a chat arrives as text.
        let word = if answer.choice.is_empty() { &answer.text } else { &answer.choice }.trim();
        let takes_cents = !tx.state().has_old_rule(OldRule::WholeDollars);
        let amount = micro_usd(word, takes_cents).filter(|_| self == Self::CostLimit);
        let word = if amount.is_some() { CONTINUE } else { word };
        let Some(choice) = self.choices().iter().copied().find(|choice| choice.eq_ignore_ascii_case(word))
        else {
            let advice = match self {
                Self::CostLimit => "answer continue or stop, or give a new limit in dollars, like 37.50",
                Self::NoProgress => "answer wait or stop",
                Self::UsageLimit => "answer wait, retry or stop",
            };
            return Err(Rejected::bad_argument("text", "the coding agent would not get this text", advice));
        };
        answer.choice = choice.into();
        if let Some(runner) = tx.state().runner(question.runner).filter(|runner| runner.is_live()).cloned() {
            if choice == STOP {
                Kill { selector: Selector::Runners(vec![runner.id.to_string()]), force: false }.apply(tx)?;
            } else if choice == RETRY {
                Restart { runner: runner.id.to_string() }.apply(tx)?;
            } else if self == Self::CostLimit {
                if let Some(amount) = amount {
                    cost_limit::check_raise(tx.state(), &runner, amount)?;
                }
                cost_limit::raise(tx, &runner, amount);
            }
        }
        close_question(tx, question, "");
        Ok(())
    }
}

/// Reads `40`, `$40` or `37.50`.
fn micro_usd(text: &str, takes_cents: bool) -> Option<u64> {
    let text = text.trim_matches('$');
    let (dollars, fraction) = text.split_once('.').filter(|_| takes_cents).unwrap_or((text, ""));
    let is_fraction = fraction.len() <= 6 && fraction.bytes().all(|byte| byte.is_ascii_digit());
    let fraction = format!("{fraction:0<6}").parse::<u64>().ok().filter(|_| is_fraction)?;
    Some(u64::from(dollars.parse::<u32>().ok()?) * 1_000_000 + fraction)
}

/// Opens a question of the cluster, and returns its id. Without a concern, it is about a pull request.
pub(crate) fn ask(
    tx: &mut Tx<'_>,
    session: &SessionRecord,
    asked: &QuestionContent,
    concern: Option<Concern>,
) -> Option<String> {
    let question = QuestionRecord {
        id: question_id(session.id, tx.epoch(), concern.map_or("advance_pull", Concern::as_str)),
        session: session.id,
        session_name: session.name.clone(),
        runner: session.runner?,
        epoch: NO_EPOCH,
        // No host may hear or settle it.
        host: HostId::from_random(Default::default()),
        project: session.project.clone(),
        started_by: session.person(tx.state()).clone(),
        asked: QuestionContent { truncated: false, ..asked.sanitized() },
        asked_at: tx.now(),
        answer: None,
        closed: None,
        concern,
    };
    tx.emit_question_event(EventKind::QuestionOpened, &question, &question.asked.kind);
    let id = question.id.clone();
    tx.put(question.into());
    Some(id)
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_new_limit_can_have_cents() {
        for (text, expected) in [
            ("40", Some(40_000_000)),
            ("$37.50", Some(37_500_000)),
            ("0.5", Some(500_000)),
            ("1.-5", None),
            ("1.1234567", None),
            ("1,50", None),
        ] {
            assert_eq!(super::micro_usd(text, true), expected, "{text}");
        }
        assert_eq!(super::micro_usd("37.50", false), None);
    }
}
