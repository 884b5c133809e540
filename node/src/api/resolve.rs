//! Decides the defaults of `stratavore run` and of the page's form: the project's coding agent, in a sandbox, without prompts.
//! `LaunchRunners` has other defaults, so its callers send what they were told here.

use stratavore_adapter::{AgentChoice, CodingAgent, Kind, recognise_kind};
use stratavore_launch::{ANY_AGENT, ProjectDefaults};
use stratavore_model::identity::secret::HIDDEN;
use stratavore_model::{Actor, HostState, Isolation, ProjectName, Rejected, State};
use stratavore_proto::v1::{self, ResolveLaunchRequest, ResolveLaunchResponse};

use super::launch::rejected;
use super::obstacles::Needs;
use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::credentials::Run;
use crate::convert::{id, isolation, profile, project};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn resolve_launch(
        &self,
        caller: Authorized<Operate>,
        request: ResolveLaunchRequest,
    ) -> Result<ResolveLaunchResponse, ApiError> {
        let name: ProjectName = id::parse("project", &request.project)?;
        let cluster_level = Isolation::parse(&self.sessions.config.isolation).unwrap_or_default();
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
    let record = state.project(name);
    let defaults = record.map(project::defaults).unwrap_or_default();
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
    let agent: String = match choices.agent.as_str() {
        "" | ANY_AGENT => default_agent(state, Run::new(person, name), &spec.command, defaults).name().into(),
        _ => choices.agent,
    };
    let named = isolation::from_proto("isolation", spec.isolation)?;
    let usual =
        if spec.image.is_empty() { cluster_level.max(Isolation::Sandbox) } else { Isolation::Container };
    let level = named.unwrap_or(usual).max(record.map(|record| record.isolation).unwrap_or_default());
    // The request has only the names of the launch's variables.
    spec.env
        .extend(request.variables.iter().map(|name| v1::EnvVar { name: name.clone(), value: HIDDEN.into() }));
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
    Ok(ResolveLaunchResponse {
        obstacles: needs.obstacles(state),
        agent,
        endpoint: credentials.endpoint(),
        has_providers: true,
        sees_host_login: needs.sees_host_login(state),
        command: spec.command.clone(),
        isolation: isolation::to_proto(level).max(v1::Isolation::Process.into()),
        unattended: level.is_sandboxed()
            && kind != Kind::Command
            && (spec.unattended || request.unattended.unwrap_or(true)),
    })
}

/// The command's, or else the project's, or else the first that a host has. One that can use a stored provider is preferred.
fn default_agent(
    state: &State,
    run: Run<'_>,
    command: &[String],
    project: ProjectDefaults<'_>,
) -> AgentChoice {
    if !command.is_empty() {
        return recognise_kind(command).into();
    }
    if let Some(kind) = project.kind().filter(|kind| *kind != Kind::Command) {
        return kind.into();
    }
    let is_installed = |agent: &CodingAgent| {
        let mut hosts = state.hosts().filter(|host| host.state == HostState::Ready);
        hosts.any(|host| host.has_program(agent.program))
    };
    let credentials = run.credentials(state);
    let for_provider = credentials
        .provider_apis()
        .find_map(|api| CodingAgent::for_api(api.name()).find(|agent| is_installed(agent)));
    let first = Kind::ALL.into_iter().find(|kind| kind.coding_agent().is_some_and(is_installed));
    for_provider.map_or_else(|| first.unwrap_or(Kind::DEFAULT_AGENT).into(), AgentChoice::from)
}
