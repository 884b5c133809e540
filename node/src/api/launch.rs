//! Turns the choices of a launch request into a complete spec, and lists the coding agents that it can name.

use stratavore_adapter::Kind;
use stratavore_launch::ProjectDefaults;
use stratavore_model::state::query;
use stratavore_model::{ProjectName, Rejected};
use stratavore_proto::v1;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate, Read};
use crate::convert::{id, project};
use crate::error::ApiError;

/// Replaces the choices of `request`, if it has any, by what they mean in a project with these defaults.
pub(super) fn apply_choices(
    request: &mut v1::LaunchRunnersRequest,
    defaults: ProjectDefaults<'_>,
) -> Result<(), Rejected> {
    let Some(choices) = request.choices.take() else { return Ok(()) };
    let spec = stratavore_launch::complete(request.spec.take().unwrap_or_default(), choices, defaults);
    request.spec = Some(spec.map_err(|refusal| {
        Rejected::bad_argument(refusal.field, format!("{}: {}", refusal.what, refusal.why), refusal.next)
    })?);
    Ok(())
}

impl Api {
    /// [`apply_choices`] for the project as it is now.
    pub(super) async fn complete_launch(
        &self,
        caller: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) -> Result<(), ApiError> {
        if request.choices.is_none() {
            return Ok(());
        }
        let name: ProjectName = id::parse("project", &request.project)?;
        self.confirm_state_is_current().await?;
        Ok(self.raft.read(|state| {
            caller.require_permission(state, Some(&name))?;
            apply_choices(request, project::defaults(query::require_project(state, &name)?))
        })?)
    }

    pub(crate) async fn list_coding_agents(
        &self,
        _caller: Authorized<Read>,
        _request: v1::ListCodingAgentsRequest,
    ) -> Result<v1::ListCodingAgentsResponse, ApiError> {
        let to_proto = |kind: Kind| {
            kind.coding_agent().map(|agent| v1::CodingAgent {
                agent: kind.name().into(),
                label: agent.label.into(),
                command: kind.default_command(),
                logins: agent.logins.iter().map(ToString::to_string).collect(),
            })
        };
        Ok(v1::ListCodingAgentsResponse { agents: Kind::ALL.into_iter().filter_map(to_proto).collect() })
    }
}
