//! Questions that the cluster itself asks about a task, and what their answers do.

use serde::Serialize;

use super::{NO_EPOCH, QuestionContent, QuestionRecord, close_question, question_id};
use crate::apply::tx::Tx;
use crate::command::{CommandHandler, Kill, Selector};
use crate::spending::cost_limit;
use crate::{EventKind, HostId, Rejected, SessionRecord};

const CONTINUE: &str = "continue";
pub(crate) const STOP: &str = "stop";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
pub enum Concern {
    CostLimit,
    NoProgress,
}

impl Concern {
    pub const ALL: [Self; 2] = [Self::CostLimit, Self::NoProgress];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::CostLimit => "cost_limit",
            Self::NoProgress => "no_progress",
        }
    }

    pub(crate) const fn choices(self) -> [&'static str; 2] {
        match self {
            Self::CostLimit => [CONTINUE, STOP],
            Self::NoProgress => ["wait", STOP],
        }
    }

    /// Carries out the question's answer, and closes it.
    pub(crate) fn settle(self, tx: &mut Tx<'_>, mut question: QuestionRecord) -> Result<(), Rejected> {
        let Some(answer) = &mut question.answer else { return Ok(()) };
        // A reply in a chat arrives as text.
        let word = if answer.choice.is_empty() { &answer.text } else { &answer.choice }.trim();
        let dollars = word.trim_matches('$').parse::<u32>().ok().filter(|_| self == Self::CostLimit);
        let word = if dollars.is_some() { CONTINUE } else { word };
        let Some(choice) = self.choices().into_iter().find(|choice| choice.eq_ignore_ascii_case(word)) else {
            let advice = match self {
                Self::CostLimit => {
                    "answer continue or stop, or give a new limit in whole dollars, like --text 100"
                }
                Self::NoProgress => "answer wait or stop",
            };
            return Err(Rejected::bad_argument("text", "the coding agent would not get this text", advice));
        };
        answer.choice = choice.into();
        if let Some(runner) = tx.state().runner(question.runner).filter(|runner| runner.is_live()).cloned() {
            if choice == STOP {
                Kill { selector: Selector::Runners(vec![runner.id.to_string()]), force: false }.apply(tx)?;
            } else if self == Self::CostLimit {
                cost_limit::raise(tx, &runner, dollars.map(|dollars| u64::from(dollars) * 1_000_000));
            }
        }
        close_question(tx, question, "");
        Ok(())
    }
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
