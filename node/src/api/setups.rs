//! `SetupService`, and what a launch learns about its project's setup.

use stratavore_model::state::query::require_project;
use stratavore_model::{Code, HostState, ProjectName, Rejected, State};
use stratavore_proto::{SETUP_FEATURE, v1};

use super::Api;
use super::caller::{Authorized, Operate};
use super::launch::rejected;
use super::tasks::{earlier_launch, session_of, session_spec};
use crate::convert::defaults::{Channel, Requester};
use crate::convert::{id, runner, setup};
use crate::error::ApiError;
use crate::persons;
use crate::sessions::setups;

const SETUPS_VERSION: u32 = 11;

impl Api {
    pub(crate) async fn start_setup(
        &self,
        caller: Authorized<Operate>,
        request: v1::StartSetupRequest,
    ) -> Result<v1::StartSetupResponse, ApiError> {
        let project: ProjectName = id::parse("project", &request.project)?;
        let request_id = id::parse_request_id(&request.request_id)?;
        self.require_cluster_version(SETUPS_VERSION).await?;
        self.confirm_state_is_current().await?;
        let is_setup = |runner: &v1::Runner| session_spec(runner).is_some_and(|own| own.setup.is_some());
        let earlier = self.raft.read(|state| {
            caller.require_permission(state, Some(&project))?;
            earlier_launch(state, &caller, request_id, is_setup)
        })?;
        let launched = match earlier {
            Some(launched) => launched,
            None => Box::pin(self.launch_setup(&caller, &project, request)).await?,
        };
        Ok(self.raft.read(|state| {
            let runner = launched.runners.first();
            let record = runner.and_then(|runner| state.runner(runner.id.parse().ok()?));
            v1::StartSetupResponse {
                task: runner.and_then(|runner| session_of(state, &caller, runner)),
                is_joined: record.is_some_and(|record| record.request_id != Some(request_id)),
                notes: launched.notes.clone(),
            }
        }))
    }

    async fn launch_setup(
        &self,
        caller: &Authorized<Operate>,
        project: &ProjectName,
        mut request: v1::StartSetupRequest,
    ) -> Result<v1::LaunchRunnersResponse, ApiError> {
        let order = request.order.take().unwrap_or_default();
        let limit = self.sessions.config.setup_limit_micro_usd();
        let mut launch = stratavore_launch::requested_setup(request, limit).map_err(rejected)?;
        self.raft.read(|state| {
            check_hosts(state)?;
            let least = require_project(state, project)?.isolation.max(self.cluster_isolation());
            let spec = launch.spec.get_or_insert_default();
            if spec.isolation() == v1::Isolation::Sandbox && least.is_sandboxed() {
                spec.isolation = crate::convert::isolation::to_explicit_proto(least);
            }
            launch.name = setups::free_name(state, project);
            let requester = Requester { person: caller.actor(), project, channel: Channel::Api };
            requester.add_task_defaults(state, self.cluster_isolation(), &mut launch, None)
        })?;
        self.complete_launch(caller, &mut launch, &[]).await?;
        launch.spec.get_or_insert_default().session.get_or_insert_default().setup = Some(Box::new(order));
        self.launch_runners(caller.clone(), launch).await
    }

    pub(crate) async fn get_setup(
        &self,
        caller: Authorized<Operate>,
        request: v1::GetSetupRequest,
    ) -> Result<v1::ProjectSetup, ApiError> {
        let project: ProjectName = id::parse("project", &request.project)?;
        self.confirm_state_is_current().await?;
        let has_repository = self.raft.read(|state| {
            caller.require_permission(state, Some(&project))?;
            require_project(state, &project).map(|row| row.repository.is_some())
        })?;
        Box::pin(self.sessions.repository_file(&project)).await;
        let has_file = self.sessions.repository_has_file(&project).filter(|_| has_repository);
        Ok(self.raft.read(|state| {
            let (word, text) = setups::describe(state, &project, has_file);
            let record = state.setup(&project);
            let task = record.and_then(|record| state.session(record.task?)).filter(|task| !task.deleted);
            let stored = record.and_then(|record| record.stored.as_deref());
            v1::ProjectSetup {
                state: word.into(),
                text,
                task: task.map(|task| persons::session_for(caller.actor(), task, state)),
                stored: stored.map(setup::stored_to_proto),
                notes: stored.map(|stored| stored.warnings.clone()).unwrap_or_default(),
                cost_limit_micro_usd: self.sessions.config.setup_limit_micro_usd(),
            }
        }))
    }

    /// Marks a launch that relies on its project's setup. The request has its project file already.
    pub(super) async fn choose_setup(
        &self,
        caller: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) {
        let Some(spec) = request.spec.as_mut().filter(|spec| spec.session.is_some()) else { return };
        let lacks_file = spec.file.as_ref().is_some_and(|file| file.is_missing);
        // The launch itself reports a malformed request and a missing role.
        let uses_setup = match (request.project.parse(), runner::spec_from_proto(spec.clone())) {
            (Ok(project), Ok(parsed)) if self.raft.read(|state| caller.is_allowed(state, Some(&project))) => {
                self.sessions.relies_on_setup(&project, &parsed, lacks_file).await
            }
            _ => false,
        };
        spec.session.get_or_insert_default().uses_setup = uses_setup;
    }

    /// What the person should know about the setup of the tasks that they have launched.
    pub(super) fn setup_note(&self, runners: &[v1::Runner]) -> Option<String> {
        self.raft.read(|state| {
            let mut tasks =
                runners.iter().filter_map(|runner| state.session(session_spec(runner)?.id.parse().ok()?));
            tasks.find_map(|task| setups::launch_note(state, &self.sessions.config, task))
        })
    }
}

/// Without any host the task waits, like every other.
fn check_hosts(state: &State) -> Result<(), Rejected> {
    let mut hosts = state.hosts().filter(|host| host.state != HostState::Removed).peekable();
    if hosts.peek().is_none() || hosts.any(|host| host.features.iter().any(|own| own == SETUP_FEATURE)) {
        return Ok(());
    }
    Err(Rejected::new(
        Code::VersionTooOld,
        "no host can run a setup task",
        "update stratavore-agent on a host",
    ))
}
