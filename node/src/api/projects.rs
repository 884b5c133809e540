//! `ProjectService`: creates, lists, changes and removes projects, and sets their quotas.
//!
//! `Authorized<P>` is a caller who has the permission `P`. Each permission needs a role:
//!
//! - `Read` needs the viewer role.
//! - `Operate`, the permission to start and stop runners, needs only the developer role.
//! - `Manage` needs the operator role.
//! - `Own` needs the admin role.
//!
//! `Api::propose_and_respond` commits a command through Raft, and then builds the response from the command's reply and the
//! cluster state. `Api::prepare_read` waits until this node's state is current, unless the request accepts stale data.

use std::time::Duration;

use stratavore_model::command::{RemoveProject, UpdateProject};
use stratavore_model::identity::role::UserRole;
use stratavore_model::{Command, ProjectName, Rejected, Reply, State};
use stratavore_proto::v1::{
    CreateProjectRequest, CreateProjectResponse, ListProjectsRequest, ListProjectsResponse, Project,
    RemoveProjectRequest, RemoveProjectResponse, SetQuotaRequest, SetQuotaResponse, UpdateProjectRequest,
    UpdateProjectResponse,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Manage, Operate, Own, Read};
use crate::convert::{command, id, project};
use crate::error::ApiError;
use crate::time_zone;

/// How long the removal of a project waits for its data to leave the session store.
const FREEING_TIMEOUT: Duration = Duration::from_secs(2);

/// Nodes of earlier cluster versions would ignore `unsandboxed_tasks`, so their state would differ (rule P22).
const UNSANDBOXED_TASKS_VERSION: u32 = 11;

fn project_from_reply(state: &State, reply: &Reply) -> Option<Project> {
    let Reply::Project(name) = reply else { return None };
    state.project(name).map(|record| project::to_proto(record, state))
}

/// An operator of the cluster may send a project's git token anywhere. Apply refuses, and records, a caller who may not change the project.
fn check_url_for_token(
    state: &State,
    caller: &Authorized<Manage>,
    project: &ProjectName,
    url: &str,
) -> Result<(), Rejected> {
    if caller.roles(state).has(UserRole::Operator, None) || !caller.is_allowed(state, Some(project)) {
        return Ok(());
    }
    crate::convert::credentials::git_token::check_new_url(state, project, url)
}

impl Api {
    pub(crate) async fn create_project(
        &self,
        caller: Authorized<Operate>,
        mut request: CreateProjectRequest,
    ) -> Result<CreateProjectResponse, ApiError> {
        let request_id = std::mem::take(&mut request.request_id);
        request.time_zone = time_zone::canonical_name(&request.time_zone)?;
        let respond = |state: &State, reply: &Reply| {
            project_from_reply(state, reply).map(|project| CreateProjectResponse { project: Some(project) })
        };
        let mut command = command::create_project(request);
        if let Ok(Command::CreateProject(create)) = &mut command
            && let Some(repository) = &mut create.repository
        {
            repository.is_approved = self.approves_addresses(caller.actor()).await?;
        }
        self.propose_and_respond(&caller, &request_id, command, respond).await
    }

    pub(crate) async fn list_projects(
        &self,
        caller: Authorized<Read>,
        request: ListProjectsRequest,
    ) -> Result<ListProjectsResponse, ApiError> {
        let read_info = self.prepare_read(request.read).await?;
        let name_filter: Option<ProjectName> = id::parse_optional("name", &request.name)?;
        let projects = self.raft.read(|state| {
            let to_proto = |record| project::to_proto(record, state);
            match &name_filter {
                Some(name) => caller
                    .require_permission(state, Some(name))
                    .map(|()| state.project(name).map(to_proto).into_iter().collect()),
                None => Ok(state
                    .projects()
                    .filter(|project| caller.is_allowed(state, Some(&project.name)))
                    .map(to_proto)
                    .collect()),
            }
        })?;
        // The quotas that apply to the cluster as a whole.
        let global_quotas = self.raft.read(project::global_quotas);
        Ok(ListProjectsResponse { projects, info: Some(read_info), global_quotas, completes_launches: true })
    }

    pub(crate) async fn update_project(
        &self,
        caller: Authorized<Manage>,
        request: UpdateProjectRequest,
    ) -> Result<UpdateProjectResponse, ApiError> {
        let UpdateProjectRequest {
            request_id,
            project,
            path,
            sets_command,
            command,
            agent,
            weight,
            time_zone,
            isolation,
            sandbox,
            repository,
            tells_overlaps,
            gathers_evidence,
            reviewer,
            unsandboxed_tasks,
        } = request;
        if unsandboxed_tasks.is_some() {
            self.require_cluster_version(UNSANDBOXED_TASKS_VERSION).await?;
        }
        // `command` is the project's default command line, and `agent` its coding agent. Both are changed only if `sets_command`
        // is true.
        let mut update = UpdateProject {
            project: id::parse("project", &project)?,
            path,
            sets_command,
            command,
            agent,
            weight,
            time_zone: time_zone.as_deref().map(time_zone::canonical_name).transpose()?,
            isolation: crate::convert::isolation::from_proto("isolation", isolation)?,
            sandbox: sandbox.map(crate::convert::sandbox::change_from_proto).transpose()?,
            repository: repository.map(crate::convert::repository::change_from_proto).transpose()?,
            tells_overlaps,
            gathers_evidence,
            reviewer,
            unsandboxed_tasks,
        };
        if let Some(change) = &mut update.repository {
            change.is_approved = self.approves_addresses(caller.actor()).await?;
            let url = change.url.as_deref().unwrap_or_default();
            self.raft.read(|state| check_url_for_token(state, &caller, &update.project, url))?;
        }
        if let Some(name) = update.reviewer.as_ref().filter(|name| !name.is_empty()) {
            self.confirm_state_is_current().await?;
            // Apply cannot read a profile's options. It refuses, and records, a caller who may not change the project.
            self.raft.read(|state| {
                let project = state
                    .project(&update.project)
                    .filter(|project| caller.is_allowed(state, Some(&project.name)));
                project.map(|project| crate::convert::assessment::reviewer(state, project, name)).transpose()
            })?;
        }
        let respond = |state: &State, reply: &Reply| {
            Some(UpdateProjectResponse { project: project_from_reply(state, reply) })
        };
        self.propose_and_respond(&caller, &request_id, Ok(Command::UpdateProject(update)), respond).await
    }

    pub(crate) async fn remove_project(
        &self,
        caller: Authorized<Own>,
        request: RemoveProjectRequest,
    ) -> Result<RemoveProjectResponse, ApiError> {
        let project: ProjectName = id::parse("project", &request.project)?;
        self.confirm_state_is_current().await?;
        // Apply refuses the same requests, and records that in the audit chain.
        let may_remove = |state: &State| {
            caller.is_allowed(state, Some(&project)) && RemoveProject::check(state, &project).is_ok()
        };
        let has_share = self.raft.read(may_remove) && self.sessions.announce_removal(&project).await?;
        let command = Command::RemoveProject(RemoveProject { project: project.clone() });
        let respond = |_: &State, _: &Reply| Some(RemoveProjectResponse {});
        let response = self.propose_and_respond(&caller, &request.request_id, Ok(command), respond).await?;
        if has_share {
            // If this fails or takes long, the leader frees the share later.
            let free = Box::pin(self.sessions.free_removed_project(&project));
            tokio::time::timeout(FREEING_TIMEOUT, free).await.ok();
        }
        Ok(response)
    }

    pub(crate) async fn set_quota(
        &self,
        caller: Authorized<Manage>,
        request: SetQuotaRequest,
    ) -> Result<SetQuotaResponse, ApiError> {
        let respond = |state: &State, reply: &Reply| {
            Some(SetQuotaResponse { project: project_from_reply(state, reply) })
        };
        self.propose_and_respond(&caller, &request.request_id, command::set_quota(&request), respond).await
    }
}
