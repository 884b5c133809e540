//! Builds the launch with which the cluster starts or wakes a contribution's session.

use stratavore_contributions::{Contribution, PlanStep, Run};
use stratavore_launch::ANY_AGENT;
use stratavore_model::command::PullLaunch;
use stratavore_model::forge::{ForgeRecord, Publishing, require_forge};
use stratavore_model::session::change::ChangeAction;
use stratavore_model::session::plan::Plan;
use stratavore_model::state::query::require_project;
use stratavore_model::{
    Actor, Isolation, ProjectName, Rejected, RunnerName, RunnerSpec, SessionRecord, State,
};
use stratavore_proto::v1;

use crate::convert::defaults::NewTask;
use crate::convert::{command, id, profile, project, runner};
use crate::{config, persons};

pub(super) fn build(
    state: &State,
    config: &config::Sessions,
    project: &ProjectName,
    contribution: &Contribution,
    run: Run,
) -> Result<PullLaunch, Rejected> {
    let Run { person, is_guarded, merges_base, subject, requester, plan, only_checks, .. } = run;
    let person = Actor::User(id::parse("person", &person)?);
    let mut launch = command::parse_launch(v1::LaunchRunnersRequest {
        project: project.to_string(),
        ..Default::default()
    })?;
    if let Some(session) = super::facts::session_of(state, project, contribution) {
        launch.spec = woken(state, session, is_guarded, *session.person(state) == person)?;
        if launch.spec.token_limit == 0 && launch.spec.has_coding_agent() && is_guarded {
            launch.spec.token_limit = token_limit(require_forge(state, project)?);
        }
    } else {
        launch.spec = first(state, config, (&person, project), contribution)?;
        let name = format!("{project}-{}", contribution.session_name(require_forge(state, project)?))
            .parse::<RunnerName>();
        launch.name = name.ok().filter(|name| state.live_runner_named(name).is_none());
    }
    if let Some(session) = &mut launch.spec.session {
        let publishing = Publishing {
            pull: contribution.id.clone(),
            subject,
            requester,
            merges_base,
            woken: true,
            ..Publishing::default()
        };
        (session.publishing, session.guarded) = (Some(Box::new(publishing)), is_guarded);
        session.run.action = only_checks.then(|| ChangeAction::Check.into());
        match plan {
            Some(PlanStep::Propose) => session.plan = Some(Plan::Unapproved),
            Some(PlanStep::Approve(id)) => session.approve(id),
            None => {}
        }
    }
    Ok(PullLaunch { person, launch })
}

/// Apply itself gives a session the budget in dollars.
const fn token_limit(forge: &ForgeRecord) -> u64 {
    if forge.rules.micro_usd_limit.is_some() { 0 } else { forge.rules.token_limit }
}

fn first(
    state: &State,
    config: &config::Sessions,
    (person, name): (&Actor, &ProjectName),
    contribution: &Contribution,
) -> Result<RunnerSpec, Rejected> {
    let (project, forge) = (require_project(state, name)?, require_forge(state, name)?);
    let (branch, profile) = (contribution.status.base.clone(), contribution.notes.profile.clone());
    let mut choices = v1::LaunchChoices { agent: ANY_AGENT.into(), branch, profile, ..Default::default() };
    // With a terminal, for the person who resumes it.
    let mut spec = v1::RunnerSpec { tty: true, ..Default::default() };
    // A guarded session has no personal settings, so no person's profile counts (rule G5).
    profile::merge(state, (&Actor::System, name), &mut spec, &mut choices)?;
    let cluster_level = Isolation::parse(&config.isolation).unwrap_or_default();
    let task = NewTask { person, project: name, spec: &spec, choices: &choices, unattended: None };
    let defaults = task.defaults(state, cluster_level)?;
    choices.agent = defaults.agent;
    // The session is published anyway, and its checks run whenever the cluster wakes it.
    choices.pull_request = choices.checks.is_some();
    let spec = stratavore_launch::complete(spec, choices, project::defaults(project));
    let mut spec =
        spec.map_err(|refusal| Rejected::bad_argument(refusal.field, refusal.what, refusal.next))?;
    config.fill_in_hold(state, &mut spec);
    let spec = runner::spec_from_proto(spec)?;
    let token_limits = [spec.token_limit, token_limit(forge)].into_iter().filter(|limit| *limit > 0);
    Ok(RunnerSpec {
        // It reads text from the forge, so neither a profile nor the project can take its sandbox away.
        isolation: defaults.isolation.max(cluster_level).max(Isolation::Sandbox),
        unattended: true,
        token_limit: token_limits.min().unwrap_or_default(),
        ..spec
    })
}

/// The spec of the session's next run, without the variables that are personal to somebody.
fn woken(
    state: &State,
    session: &SessionRecord,
    is_guarded: bool,
    is_same_person: bool,
) -> Result<RunnerSpec, Rejected> {
    let mut spec = stratavore_launch::woken_run(&crate::convert::session::to_proto(session, state));
    let may_stay = |name: &str, value: &str| {
        !is_guarded
            || !persons::is_personal(name, value)
            || (is_same_person && runner::is_for_model_proxy(name))
    };
    spec.env.retain(|var| var.value != persons::HIDDEN && may_stay(&var.name, &var.value));
    runner::spec_from_proto(spec)
}
