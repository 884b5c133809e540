//! `ProfileService`: sets, removes and lists profiles.

use stratavore_model::identity::secret::holder_key;
use stratavore_model::profile::CLUSTER;
use stratavore_model::{Command, ProjectName};
use stratavore_proto::v1;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::{id, profile};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn set_profile(
        &self,
        caller: Authorized<Operate>,
        request: v1::SetProfileRequest,
    ) -> Result<v1::SetProfileResponse, ApiError> {
        let mut wanted = request.profile.unwrap_or_default();
        wanted.options.get_or_insert_default();
        let command = profile::command(wanted).map(Command::SetProfile);
        self.propose_and_respond(&caller, &request.request_id, command, |_, _| {
            Some(v1::SetProfileResponse {})
        })
        .await
    }

    pub(crate) async fn remove_profile(
        &self,
        caller: Authorized<Operate>,
        v1::RemoveProfileRequest { request_id, name, scope, project }: v1::RemoveProfileRequest,
    ) -> Result<v1::RemoveProfileResponse, ApiError> {
        let command = profile::command(v1::Profile { name, scope, project, ..Default::default() })
            .map(Command::SetProfile);
        self.propose_and_respond(&caller, &request_id, command, |_, _| Some(v1::RemoveProfileResponse {}))
            .await
    }

    pub(crate) async fn list_profiles(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListProfilesRequest,
    ) -> Result<v1::ListProfilesResponse, ApiError> {
        self.prepare_read(None).await?;
        let asked: Option<ProjectName> = id::parse_optional("project", &request.project)?;
        self.check_project_permission(&caller, &request.project)?;
        let profiles = self.raft.read(|state| {
            let projects = state.projects().map(|project| &project.name);
            let projects = projects.filter(|name| {
                asked.as_ref().is_none_or(|asked| asked == *name) && caller.is_allowed(state, Some(name))
            });
            let holders = [None]
                .into_iter()
                .chain(projects.map(Some))
                .map(|project| (holder_key(caller.actor(), project), project));
            let of_holder = |(holder, project)| {
                state.profiles_of(holder).map(move |record| profile::to_proto(record, project))
            };
            holders.chain([(CLUSTER.into(), None)]).flat_map(of_holder).collect()
        });
        Ok(v1::ListProfilesResponse { profiles })
    }
}
