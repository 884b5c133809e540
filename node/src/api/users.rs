//! `UserService`: lists and removes users, and sets their roles.
//!
//! `Authorized<P>` is a caller that has the permission `P`. `Own` (as in owning a project) allows assigning roles in a project.

use stratavore_model::command::{RemoveUser, SetRoles};
use stratavore_model::identity::role::UserRole;
use stratavore_model::identity::sign_on;
use stratavore_model::{Actor, Command, State, UserName};
use stratavore_proto::v1::{
    ListUsersRequest, ListUsersResponse, RemoveUserRequest, RemoveUserResponse, SetRolesRequest,
    SetRolesResponse,
};

use crate::api::Api;
use crate::api::caller::{Administer, AnyUser, Authorized, Own};
use crate::convert::{id, user};
use crate::error::ApiError;

/// Says what the removal of `person` does to each of their policies and schedules.
fn removal_notes(state: &State, person: &Actor) -> Vec<String> {
    let policies = state.policies().filter(|policy| policy.created_by == *person).map(|policy| {
        let choice = if policy.allows { "allow" } else { "deny" };
        let fate = if policy.outlives_author(state) { "stays in force" } else { "is removed" };
        format!("their policy {} {fate}: {choice} {} {}", policy.id, policy.tool, policy.pattern)
    });
    let schedules = state.schedules().filter(|schedule| schedule.created_by == *person);
    let account = sign_on::people(state).find(|(user, _)| Actor::User(user.name.clone()) == *person);
    policies
        .chain(
            account.map(|(_, sign_on)| {
                format!("their account at {} cannot sign in again", sign_on.account.issuer)
            }),
        )
        .chain(
            schedules
                .map(|schedule| format!("their schedule {} in {} is removed", schedule.id, schedule.project)),
        )
        .collect()
}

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
            // An admin also sees those who are suspended.
            let is_admin = caller.roles(state).has(UserRole::Admin, None);
            let users = state.users().filter(|record| {
                record.can_connect(state) || (is_admin && record.sign_on.is_some() && !record.removed)
            });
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
            let record = state.user(&name)?;
            let note = record.sign_on.as_ref().map(|_| {
                record.suspension.as_ref().map_or_else(
                    || {
                        format!(
                            "{name} keeps the roles of their groups; change those at the identity provider"
                        )
                    },
                    |reason| format!("no role has an effect while {name} is suspended: {reason}"),
                )
            });
            Some(SetRolesResponse {
                user: Some(user::to_proto(record, caller.roles(state))),
                notes: Vec::from_iter(note),
            })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(command), respond).await
    }

    pub(crate) async fn remove_user(
        &self,
        caller: Authorized<Administer>,
        request: RemoveUserRequest,
    ) -> Result<RemoveUserResponse, ApiError> {
        let user: UserName = id::parse("user", &request.user)?;
        self.confirm_state_is_current().await?;
        let notes = self.raft.read(|state| removal_notes(state, &Actor::User(user.clone())));
        let command = Command::RemoveUser(RemoveUser { user });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(RemoveUserResponse { notes: notes.clone() })
        })
        .await
    }
}
