//! Starts or wakes a contribution's session. Like every interface, this says only what was asked for, and the code behind `StartTask`
//! and `ContinueTask` builds the run. It then adds what only the cluster may set.

use stratavore_contributions::{Contribution, PlanStep, Run};
use stratavore_model::command::PullLaunch;
use stratavore_model::forge::{ForgeRecord, Publishing, require_forge};
use stratavore_model::state::query::require_project;
use stratavore_model::{Actor, Isolation, ProjectName, Rejected, RunnerName, RunnerSpec, State};
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{self, LaunchRunnersRequest, StartTaskRequest};

use crate::convert::defaults::{Channel, Requester};
use crate::convert::{command, id, project};
use crate::{config, persons};

pub(super) fn build(
    state: &State,
    config: &config::Sessions,
    project: &ProjectName,
    contribution: &Contribution,
    run: Run,
) -> Result<PullLaunch, Rejected> {
    let person = Actor::User(id::parse("person", &run.person)?);
    let forge = require_forge(state, project)?;
    let session = super::facts::session_of(state, project, contribution);
    let request = match session {
        Some(row) => {
            let session = persons::session_to_wake(&person, row, run.is_guarded, state);
            stratavore_launch::woken_run(&session, purpose(&run))
        }
        None => {
            let requester = Requester { person: &person, project, channel: Channel::Forge };
            start(state, config, requester, start_request(state, forge, contribution, &run)?)?
        }
    };
    let mut launch = command::parse_launch(request)?;
    let spec = &mut launch.spec;
    // A later run keeps the limit that it has.
    if session.is_none() || (run.is_guarded && spec.token_limit == 0 && spec.has_coding_agent()) {
        limit_tokens(spec, forge);
    }
    if let Some(session) = &mut spec.session {
        session.guarded = run.is_guarded;
        session.publishing = Some(Box::new(Publishing {
            pull: contribution.id.clone(),
            subject: run.subject,
            requester: run.requester,
            merges_base: run.merges_base,
            woken: true,
            ..Publishing::default()
        }));
    }
    Ok(PullLaunch { person, launch })
}

fn purpose(run: &Run) -> Option<Purpose> {
    match &run.plan {
        Some(PlanStep::Propose) => Some(Purpose::Plan(true)),
        Some(PlanStep::Approve(id)) => Some(Purpose::ApprovePlan(id.clone())),
        None if run.only_checks => {
            Some(Purpose::Action(v1::ChangeAction { action: Some(Action::Check(true)) }))
        }
        None => None,
    }
}

fn start_request(
    state: &State,
    forge: &ForgeRecord,
    contribution: &Contribution,
    run: &Run,
) -> Result<StartTaskRequest, Rejected> {
    if matches!(run.plan, Some(PlanStep::Approve(_))) {
        let message = "the session that has proposed the plan no longer exists";
        return Err(Rejected::bad_argument("plan", message, "ask for a new plan"));
    }
    let name = format!("{}-{}", forge.project, contribution.session_name(forge));
    let is_free = name.parse::<RunnerName>().is_ok_and(|name| state.live_runner_named(&name).is_none());
    Ok(StartTaskRequest {
        project: forge.project.to_string(),
        name: if is_free { name } else { String::new() },
        // The branch of a parent ends, and the session's later work must not go there.
        branch: contribution.stack_target().unwrap_or(&contribution.status.base).into(),
        profile: contribution.notes.profile.clone(),
        plan: run.plan.is_some(),
        pull_request: true,
        ..Default::default()
    })
}

fn start(
    state: &State,
    config: &config::Sessions,
    requester: Requester<'_>,
    request: StartTaskRequest,
) -> Result<LaunchRunnersRequest, Rejected> {
    let defaults = project::defaults(require_project(state, requester.project)?);
    let cluster_level = Isolation::parse(&config.isolation).unwrap_or_default();
    let unattended = request.unattended;
    let mut launch = stratavore_launch::first_woken_run(request);
    requester.add_task_defaults(state, cluster_level, &mut launch, unattended)?;
    let choices = launch.choices.take().unwrap_or_default();
    let mut spec = requester.complete(state, launch.spec.take().unwrap_or_default(), choices, defaults)?;
    config.fill_in_hold(state, &mut spec);
    launch.spec = Some(spec);
    Ok(launch)
}

/// Lowers the limit to the forge's. Apply itself gives a session a budget in dollars.
fn limit_tokens(spec: &mut RunnerSpec, forge: &ForgeRecord) {
    let of_forge = if forge.rules.micro_usd_limit.is_some() { 0 } else { forge.rules.token_limit };
    let limits = [spec.token_limit, of_forge].into_iter().filter(|limit| *limit > 0);
    spec.token_limit = limits.min().unwrap_or_default();
}
