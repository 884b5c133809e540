//! `UserService`: lists and removes users, and sets their roles.
//!
//! `Authorized<P>` is a caller that has the permission `P`. `Own` (as in owning a project) allows assigning roles in a project.

use stratavore_model::command::{RemoveUser, SetRoles};
use stratavore_model::{Command, State, UserName};
use stratavore_proto::v1::{
    ListUsersRequest, ListUsersResponse, RemoveUserRequest, RemoveUserResponse, SetRolesRequest,
    SetRolesResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, AnyUser, Authorized, Own};
use crate::convert::{id, user};
use crate::error::ApiError;

impl Api {
    pub(crate) async fn list_users(
        &self,
        caller: Authorized<AnyUser>,
        _: ListUsersRequest,
    ) -> Result<ListUsersResponse, ApiError> {
        // Wait until a quorum confirms that this node's copy of the cluster's state is current. `None` selects the default read
        // options.
        self.prepare_read(None).await?;
        let users = self.raft.read(|state| {
            // Leave out users who were removed or who no longer have a certificate.
            let users = state.users().filter(|record| record.can_connect(state));
            // `to_proto` takes the caller's roles, to hide the listed user's roles in projects that the caller cannot view.
            users.map(|record| user::to_proto(record, caller.roles(state))).collect()
        });
        Ok(ListUsersResponse { users })
    }

    pub(crate) async fn set_roles(
        &self,
        caller: Authorized<Own>,
        request: SetRolesRequest,
    ) -> Result<SetRolesResponse, ApiError> {
        let name: UserName = id::parse("user", &request.user)?;
        let command = Command::SetRoles(SetRoles {
            user: name.clone(),
            role: (request.role != "none").then(|| user::parse_role(&request.role)).transpose()?,
            projects: request
                .projects
                .iter()
                .map(|project| id::parse("project", project))
                .collect::<Result<_, _>>()?,
            // Whether the user keeps their other roles.
            keeps_others: request.keeps_others,
        });
        let respond = |state: &State, _reply: &_| {
            Some(SetRolesResponse { user: Some(user::to_proto(state.user(&name)?, caller.roles(state))) })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(command), respond).await
    }

    pub(crate) async fn remove_user(
        &self,
        caller: Authorized<Administer>,
        request: RemoveUserRequest,
    ) -> Result<RemoveUserResponse, ApiError> {
        let command = Command::RemoveUser(RemoveUser { user: id::parse("user", &request.user)? });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(RemoveUserResponse {})
        })
        .await
    }
}
