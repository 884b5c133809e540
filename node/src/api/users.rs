//! `UserService`: lists and removes users, and sets their roles.
//!
//! `Authorized<P>` is a caller that has the permission `P`. `Own` is the permission to assign roles in a project.

use stratavore_model::command::{RemoveUser, SetRoles};
use stratavore_model::{Command, State, UserName};
use stratavore_proto::v1::{
    ListUsersRequest, ListUsersResponse, RemoveUserRequest, RemoveUserResponse, SetRolesRequest,
    SetRolesResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, AnyUser, Authorized, Own};
use crate::api::error::ApiError;
use crate::convert::{id, user};

impl Api {
    pub(crate) async fn list_users(
        &self,
        who: Authorized<AnyUser>,
        _: ListUsersRequest,
    ) -> Result<ListUsersResponse, ApiError> {
        // Without read options, this waits until a quorum confirms that this node's state is current.
        self.prepare_read(None).await?;
        let users = self.raft.read(|state| {
            let present = state.users().filter(|record| record.is_present(state));
            present.map(|record| user::to_proto(record, who.roles(state))).collect()
        });
        Ok(ListUsersResponse { users })
    }

    pub(crate) async fn set_roles(
        &self,
        who: Authorized<Own>,
        request: SetRolesRequest,
    ) -> Result<SetRolesResponse, ApiError> {
        let name: UserName = id::parse("user", &request.user)?;
        let command = Command::SetRoles(SetRoles {
            user: name.clone(),
            role: (request.role != "none").then(|| user::role_of(&request.role)).transpose()?,
            projects: request
                .projects
                .iter()
                .map(|project| id::parse("project", project))
                .collect::<Result<_, _>>()?,
            keeps_others: request.keeps_others,
        });
        let respond = |state: &State, _reply: &_| {
            Some(SetRolesResponse { user: Some(user::to_proto(state.user(&name)?, who.roles(state))) })
        };
        self.mutate(&who, &request.request_id, Ok(command), respond).await
    }

    pub(crate) async fn remove_user(
        &self,
        who: Authorized<Administer>,
        request: RemoveUserRequest,
    ) -> Result<RemoveUserResponse, ApiError> {
        let command = Command::RemoveUser(RemoveUser { user: id::parse("user", &request.user)? });
        self.mutate(&who, &request.request_id, Ok(command), |_, _| Some(RemoveUserResponse {})).await
    }
}
