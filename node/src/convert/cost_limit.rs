//! Decides whether a task's cost limit can be enforced.

use std::collections::BTreeMap;

use stratavore_adapter::{AgentChoice, Kind};
use stratavore_model::spending::{self, Action, Unit, cost_limit};
use stratavore_model::{Actor, HostRecord, HostState, ProjectName, Rejected, SessionRecord, State};
use stratavore_proto::model_api::{PROXY_OFF_FEATURE, SUBSCRIPTION_VARIABLE};
use stratavore_proto::v1;

use super::credentials::Run;

const ADVICE: &str = "limit its time with --max-runtime instead";
const KEY_PREFIXES: [&str; 2] = ["ANTHROPIC_API_KEY", "ANTHROPIC_AUTH_TOKEN"];

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
enum Unenforceable {
    #[error("the requests of this program may bypass the model proxy")]
    Unmetered,
    #[error("without an API key it may use a subscription, whose usage has no price")]
    Subscription,
    /// The limit still binds the coding agent itself, one response late.
    #[error("on a host with agent.model_proxy off, only the coding agent's own requests are counted")]
    ProxyOff,
}

impl Unenforceable {
    fn find(state: &State, person: &Actor, project: &ProjectName, spec: &v1::RunnerSpec) -> Option<Self> {
        let env = Vec::from_iter(spec.env.iter().map(|var| (var.name.clone(), var.value.clone())));
        let agent = AgentChoice::of(stratavore_launch::kind_of(spec).name(), &spec.command)
            .and_then(AgentChoice::coding_agent);
        let credentials = Run { env: &env, agent, ..Run::new(person, project) }.credentials(state);
        // Of two variables with one name, the last counts.
        let all: BTreeMap<_, _> = credentials
            .environment(std::iter::empty())
            .into_iter()
            .map(|var| (var.name, var.value))
            .collect();
        let has =
            |prefix: &str| all.iter().any(|(name, value)| name.starts_with(prefix) && !value.is_empty());
        let is_given =
            |prefix: &str| env.iter().any(|(name, value)| name.starts_with(prefix) && !value.is_empty());
        // A sandbox gets a host's API key, but not its login.
        let is_sandboxed = matches!(spec.isolation(), v1::Isolation::Sandbox | v1::Isolation::Container);
        let is_paid = match stratavore_launch::kind_of(spec) {
            Kind::Acp if credentials.uses_provider() => true,
            Kind::Acp | Kind::Command => return Some(Self::Unmetered),
            Kind::Claude if has("CLAUDE_CODE_USE_") => true,
            // A login of the launch replaces the stored ones.
            Kind::Claude if is_given(SUBSCRIPTION_VARIABLE) => KEY_PREFIXES.into_iter().any(is_given),
            Kind::Claude => {
                KEY_PREFIXES.into_iter().any(has) || (is_sandboxed && !has(SUBSCRIPTION_VARIABLE))
            }
            Kind::Codex => is_sandboxed || has("OPENAI_API_KEY") || has("CODEX_API_KEY"),
        };
        if !is_paid {
            return Some(Self::Subscription);
        }
        let is_always_proxied = is_sandboxed
            || spec.isolation() == v1::Isolation::User
            || credentials.provider_apis().next().is_some();
        let may_run_unproxied = |host: &HostRecord| {
            host.state != HostState::Removed
                && (spec.host.is_empty()
                    || spec.host == host.name.as_str()
                    || spec.host == host.id.to_string())
                && host.features.iter().any(|feature| feature == PROXY_OFF_FEATURE)
        };
        (!is_always_proxied && state.hosts().any(may_run_unproxied)).then_some(Self::ProxyOff)
    }

    fn of_session(session: &SessionRecord, state: &State) -> Option<Self> {
        let mut spec = super::runner::spec_to_proto(&session.spec);
        if let Some(host) = session.owning_runner(state).and_then(|runner| runner.host) {
            spec.host = host.to_string();
        }
        Self::find(state, session.person(state), &session.project, &spec)
    }

    fn warning(self) -> String {
        let advice = if self == Self::ProxyOff {
            "use --isolation sandbox, which always has the proxy"
        } else {
            ADVICE
        };
        format!("the cost limit may not hold, because {self}; {advice}")
    }
}

/// Refuses a limit that was asked for and cannot be enforced. For the limit of a project's file, and for one that holds in
/// part, it returns a warning instead.
pub(crate) fn check(
    state: &State,
    person: &Actor,
    project: &ProjectName,
    spec: &v1::RunnerSpec,
) -> Result<Option<String>, Rejected> {
    let Some(limit) = spec.session.as_ref().and_then(|session| session.cost_limit) else { return Ok(None) };
    let Some(why) = Unenforceable::find(state, person, project, spec) else { return Ok(None) };
    if !limit.from_file && why != Unenforceable::ProxyOff {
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
    let budget = cost_limit::budget(state, session.payer())
        .filter(|budget| budget.action != Action::Warn && session.spec.exemption.is_empty())?;
    Unenforceable::of_session(session, state)
        .is_none_or(|why| why == Unenforceable::ProxyOff)
        .then_some(budget.amount)
}

/// The warning for a session whose limit may not hold, whoever has set it: its launch, its file, the forge, an operator or a parent.
pub(crate) fn warning(session: &SessionRecord, state: &State) -> Option<String> {
    let scopes = session.spec.inherited_scopes().chain([format!("session:{}", session.id)]);
    let mut budgets = scopes.flat_map(|scope| spending::budgets(state, Some(&scope)));
    let is_limited = budgets.any(|budget| budget.unit == Unit::MicroUsd && budget.action != Action::Warn);
    if !is_limited || !session.spec.has_coding_agent() {
        return None;
    }
    Unenforceable::of_session(session, state).map(Unenforceable::warning)
}

/// The [`warning`] for a limit that is not in the session's spec, so that [`check`] could not give it.
pub(crate) fn late_warning(session: &SessionRecord, state: &State) -> Option<String> {
    session.spec.session.as_ref().filter(|spec| spec.cost_limit.is_none())?;
    warning(session, state)
}
