//! Decides whether a task's cost limit can be enforced.

use stratavore_adapter::{AgentChoice, Kind};
use stratavore_model::spending::{Action, cost_limit};
use stratavore_model::{Actor, ProjectName, Rejected, SessionRecord, State};
use stratavore_proto::v1;

use super::credentials::Run;

const ADVICE: &str = "limit its time with --max-runtime instead";

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Unenforceable {
    #[error("the requests of this program may bypass the model proxy")]
    Unmetered,
    #[error("without an API key it may use a subscription, whose usage has no price")]
    Subscription,
}

impl Unenforceable {
    fn find(state: &State, person: &Actor, project: &ProjectName, spec: &v1::RunnerSpec) -> Option<Self> {
        let env = Vec::from_iter(spec.env.iter().map(|var| (var.name.clone(), var.value.clone())));
        let agent = AgentChoice::of(stratavore_launch::kind_of(spec).name(), &spec.command)
            .and_then(AgentChoice::coding_agent);
        let credentials = Run { env: &env, agent, ..Run::new(person, project) }.credentials(state);
        let names = credentials.names();
        let has = |prefix: &str| names.iter().any(|name| name.starts_with(prefix));
        // A sandbox gets a host's API key, but not its login.
        let is_sandboxed = matches!(spec.isolation(), v1::Isolation::Sandbox | v1::Isolation::Container);
        let is_paid = match stratavore_launch::kind_of(spec) {
            Kind::Acp if credentials.uses_provider() => true,
            Kind::Acp | Kind::Command => return Some(Self::Unmetered),
            Kind::Claude => {
                ["ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN", "CLAUDE_CODE_USE_"].into_iter().any(has)
                    || (is_sandboxed && !has("CLAUDE_CODE_OAUTH_TOKEN"))
            }
            Kind::Codex => is_sandboxed || has("OPENAI_API_KEY") || has("CODEX_API_KEY"),
        };
        (!is_paid).then_some(Self::Subscription)
    }

    fn of_session(session: &SessionRecord, state: &State) -> Option<Self> {
        Self::find(
            state,
            session.person(state),
            &session.project,
            &super::runner::spec_to_proto(&session.spec),
        )
    }

    fn warning(self) -> String {
        format!("the cost limit may not hold, because {self}; {ADVICE}")
    }
}

/// Refuses a limit that was asked for and cannot be enforced. For the limit of a project's file, it returns a warning instead.
pub(crate) fn check(
    state: &State,
    person: &Actor,
    project: &ProjectName,
    spec: &v1::RunnerSpec,
) -> Result<Option<String>, Rejected> {
    let Some(limit) = spec.session.as_ref().and_then(|session| session.cost_limit) else { return Ok(None) };
    let Some(why) = Unenforceable::find(state, person, project, spec) else { return Ok(None) };
    if !limit.from_file {
        return Err(Rejected::bad_argument(
            "cost_limit",
            format!("the cost limit cannot be enforced: {why}"),
            ADVICE,
        ));
    }
    Ok(Some(format!("warning: {}", why.warning())))
}

/// The limit to show for a session, in millionths of a dollar.
pub(super) fn enforced(session: &SessionRecord, state: &State) -> Option<u64> {
    let budget = cost_limit::budget(state, session.id)
        .filter(|budget| budget.action != Action::Warn && session.spec.exemption.is_empty())?;
    Unenforceable::of_session(session, state).is_none().then_some(budget.amount)
}

/// The warning for a limit that only the host has read, so that the launch could not give it.
pub(super) fn late_warning(session: &SessionRecord, state: &State) -> Option<String> {
    session.summary.start.as_ref()?.cost_limit?;
    session.spec.session.as_ref().filter(|spec| spec.cost_limit.is_none())?;
    Unenforceable::of_session(session, state).map(Unenforceable::warning)
}
