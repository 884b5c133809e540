//! The options of `run --continue` that change how a task goes on.

use std::time::Duration;

use stratavore_proto::v1::{AnswerQuestionRequest, ListQuestionsRequest, ResumeChoices, Session};

use super::RunArgs;
use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, view};

#[derive(Debug, Default)]
pub(super) struct Changes {
    pub(super) max_runtime: Option<Duration>,
    plan: bool,
    choices: ResumeChoices,
}

impl Changes {
    pub(super) fn of(args: &RunArgs) -> Self {
        let choices = ResumeChoices {
            model: args.model.clone(),
            cost_limit_micro_usd: args.max_cost,
            fresh: args.fresh,
        };
        Self { max_runtime: args.max_runtime, plan: args.plan, choices }
    }

    pub(super) fn choices(&self) -> Option<ResumeChoices> {
        Some(self.choices.clone()).filter(|choices| *choices != ResumeChoices::default())
    }

    /// Whether they start the task again, even without a message.
    pub(super) fn needs_new_run(&self) -> bool {
        self.plan || self.choices().is_some()
    }

    /// Without a message, a new cost limit would only make a finished task spend more.
    pub(super) fn check_has_purpose(&self, session: &Session) -> Result<()> {
        let has_succeeded = !session.live && session.result.as_ref().is_some_and(|result| result.succeeded);
        let changes_more = self.plan || self.choices.fresh || self.choices.model.is_some();
        if !has_succeeded || changes_more || session.waiting_messages > 0 {
            return Ok(());
        }
        Err(Failure::usage(format!("{} has already finished", session.name))
            .cause("a new cost limit applies to further work")
            .advise("add a message that says what to do next"))
    }

    /// Puts what the spec itself can say into that of a session that is about to be resumed.
    pub(super) fn apply_to(&self, session: &mut Session) {
        let Some(spec) = &mut session.spec else { return };
        if let Some(limit) = self.max_runtime {
            spec.max_runtime_ms = limit.as_millis().try_into().unwrap_or(u64::MAX);
        }
        spec.session.iter_mut().for_each(|own| own.plan |= self.plan);
    }

    /// The only change to a running task is a new limit while it is paused at the old one.
    pub(super) async fn apply_to_running(&self, app: &App, session: &Session) -> Result<()> {
        let ResumeChoices { model: None, cost_limit_micro_usd: Some(limit), fresh: false } = self.choices
        else {
            return Err(still_running(session));
        };
        let request = ListQuestionsRequest { session: session.id.clone(), ..Default::default() };
        let call = async |channel| client::inbox(channel).list_questions(request.clone()).await;
        let questions = Box::pin(app.client()?.read("list the questions", call)).await?.questions;
        let about_cost = questions.into_iter().find(|question| {
            question.state == "open" && question.hidden && question.choices == ["continue", "stop"]
        });
        let question = about_cost.filter(|_| !self.plan).ok_or_else(|| still_running(session))?;
        let call = async |channel, request_id| {
            let text = format!("{}.{:06}", limit / 1_000_000, limit % 1_000_000);
            let answer = AnswerQuestionRequest {
                request_id,
                question: question.id.clone(),
                text,
                through: "cli".into(),
                ..Default::default()
            };
            client::inbox(channel).answer_question(answer).await
        };
        Box::pin(app.client()?.mutate("raise the cost limit", None, call)).await?;
        view::print_message(&format!(
            "the cost limit of {} is now {}",
            session.name,
            view::report::format_cost(limit)
        ));
        Ok(())
    }
}

pub(super) fn still_running(session: &Session) -> Failure {
    let name = &session.name;
    Failure::new(Exit::Conflict, format!("{name} is still running"))
        .cause("--model, --max-cost, --plan and --fresh take effect when a task starts again")
        .advise(format!(
            "wait until it has ended, or stop it with `stratavore kill {name}`; then run this command again"
        ))
}
