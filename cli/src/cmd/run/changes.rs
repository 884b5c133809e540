//! The options of `run --continue` that change how a task goes on.

use std::time::Duration;

use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ContinueTaskRequest, PushedCommits, Session};

use super::RunArgs;
use crate::app::App;
use crate::cmd::push;
use crate::cmd::shared::task;
use crate::errors::{Exit, Failure, Result};
use crate::view;

#[derive(Debug, Clone, Default)]
pub(super) struct Changes {
    pub(super) max_runtime: Option<Duration>,
    pub(super) interrupt: bool,
    plan: bool,
    fresh: bool,
    model: Option<String>,
    cost_limit_micro_usd: Option<u64>,
    push: Option<PushedCommits>,
}

impl Changes {
    pub(super) fn of(args: &RunArgs) -> Self {
        Self {
            max_runtime: args.max_runtime,
            interrupt: args.interrupt,
            plan: args.plan,
            fresh: args.fresh,
            model: args.model.clone(),
            cost_limit_micro_usd: args.max_cost,
            push: None,
        }
    }

    /// Adds the commits that the person wants to push first, or pushes them and reads `session` again.
    pub(super) async fn with_unpushed(
        &self,
        app: &App,
        session: &mut Session,
        has_message: bool,
    ) -> Result<Self> {
        let timing = match has_message && !self.plan {
            _ if self.interrupt => push::Timing::Later,
            true => push::Timing::WithMessage,
            false => push::Timing::Before,
        };
        let push = Box::pin(push::offer_unpushed(app, session, timing)).await?;
        if timing == push::Timing::Before {
            *session = crate::session::get(app, &session.id).await?;
        }
        Ok(Self { push, ..self.clone() })
    }

    /// An empty `message` lets the task go on where it has stopped.
    pub(super) fn to_request(&self, message: &str) -> ContinueTaskRequest {
        ContinueTaskRequest {
            message: message.into(),
            purpose: self
                .push
                .clone()
                .map(push::purpose)
                .or_else(|| self.plan.then_some(Purpose::Plan(true))),
            model: self.model.clone(),
            cost_limit_micro_usd: self.cost_limit_micro_usd,
            max_runtime_ms: self.max_runtime.map(super::to_millis),
            fresh: self.fresh,
            interrupt: self.interrupt,
            ..Default::default()
        }
    }

    fn changes_more_than_limits(&self) -> bool {
        self.plan || self.fresh || self.model.is_some()
    }

    /// Whether they start the task again, even without a message.
    pub(super) fn needs_new_run(&self) -> bool {
        self.changes_more_than_limits() || self.cost_limit_micro_usd.is_some()
    }

    /// Without a message, a new cost limit would only make a finished task spend more.
    pub(super) fn check_has_purpose(&self, session: &Session) -> Result<()> {
        let has_succeeded = !session.live && session.result.as_ref().is_some_and(|result| result.succeeded);
        if !has_succeeded || self.changes_more_than_limits() || session.waiting_messages > 0 {
            return Ok(());
        }
        Err(Failure::usage(format!("{} has already finished", session.name))
            .cause("a new cost limit applies to further work")
            .advise("add a message that says what to do next"))
    }

    /// The only change to a running task is a new limit while it is paused at the old one.
    pub(super) async fn apply_to_running(&self, app: &App, session: &Session) -> Result<()> {
        let Some(limit) = self.cost_limit_micro_usd.filter(|_| !self.changes_more_than_limits()) else {
            return Err(still_running(session));
        };
        match Box::pin(task::send_to_running(app, session, self.to_request(""))).await {
            Err(failure) if failure.reason() == "session_owned" => return Err(still_running(session)),
            sent => drop(sent?),
        }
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
