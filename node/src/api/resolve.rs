//! Shows the defaults and the obstacles of a task before it is started.

use stratavore_adapter::{AgentChoice, CodingAgent};
use stratavore_model::identity::secret::HIDDEN;
use stratavore_model::{Actor, Isolation, ProjectName, Rejected, State};
use stratavore_proto::v1::{self, ResolveLaunchRequest, ResolveLaunchResponse};

use super::launch::rejected;
use super::obstacles::Needs;
use super::retry::Inheritance;
use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::credentials::{Run, names_recipient};
use crate::convert::defaults::{NewTask, TaskDefaults};
use crate::convert::{id, isolation, profile, project};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn resolve_launch(
        &self,
        caller: Authorized<Operate>,
        request: ResolveLaunchRequest,
    ) -> Result<ResolveLaunchResponse, ApiError> {
        let name: ProjectName = id::parse("project", &request.project)?;
        let cluster_level = self.cluster_isolation();
        self.confirm_state_is_current().await?;
        Ok(self.raft.read(|state| {
            caller.require_permission(state, Some(&name))?;
            resolve(state, (caller.actor(), &name), cluster_level, &request)
        })?)
    }
}

fn resolve(
    state: &State,
    (person, name): (&Actor, &ProjectName),
    cluster_level: Isolation,
    request: &ResolveLaunchRequest,
) -> Result<ResolveLaunchResponse, Rejected> {
    let defaults = state.project(name).map(project::defaults).unwrap_or_default();
    let mut spec = v1::RunnerSpec {
        command: request.command.clone(),
        isolation: request.isolation,
        ..Default::default()
    };
    let mut choices = v1::LaunchChoices {
        agent: request.agent.clone(),
        profile: request.profile.clone(),
        ..Default::default()
    };
    profile::merge(state, (person, name), &mut spec, &mut choices)?;
    let task =
        NewTask { person, project: name, spec: &spec, choices: &choices, unattended: request.unattended };
    let TaskDefaults { agent, isolation: level, unattended } = task.defaults(state, cluster_level)?;
    let earlier = request.retry_of.as_ref().map(|task| Inheritance::read(state, (person, name), task));
    let earlier = earlier.transpose()?.unwrap_or_default();
    // The request has only the names of the launch's variables.
    let variables = Vec::from_iter(request.variables.iter().chain(earlier.variables()).cloned());
    spec.env.extend(variables.iter().map(|name| v1::EnvVar { name: name.clone(), value: HIDDEN.into() }));
    let spec = stratavore_launch::complete(
        spec,
        v1::LaunchChoices { agent: agent.clone(), model: choices.model, ..Default::default() },
        defaults,
    )
    .map_err(rejected)?;
    let kind = stratavore_launch::kind_of(&spec);
    let env = Vec::from_iter(spec.env.iter().map(|var| (var.name.clone(), var.value.clone())));
    let coding_agent = AgentChoice::of(kind.name(), &spec.command).and_then(AgentChoice::coding_agent);
    let credentials = Run { env: &env, agent: coding_agent, ..Run::new(person, name) }.credentials(state);
    let needs = Needs {
        credentials: &credentials,
        project: name,
        agent: spec.session.as_ref().and_then(|session| CodingAgent::of_program(&session.program)),
        command: &spec.command,
        isolation: level,
        host: Some(request.host.as_str()).filter(|host| !host.is_empty()),
    };
    let mut obstacles = needs.obstacles(state);
    // Only the launch has the values that decide whether a key may go there.
    if variables.iter().any(|name| names_recipient(name)) {
        obstacles.retain(|obstacle| obstacle.kind() != v1::ObstacleKind::Login);
    }
    Ok(ResolveLaunchResponse {
        obstacles,
        agent,
        endpoint: credentials.endpoint(),
        has_providers: true,
        sees_host_login: needs.sees_host_login(state),
        command: spec.command.clone(),
        isolation: isolation::to_explicit_proto(level),
        unattended,
        inherited: earlier.describe(),
        notes: earlier.notes,
    })
}
