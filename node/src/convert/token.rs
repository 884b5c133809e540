//! Converts join tokens to API messages. The messages never contain a token's secret.

use stratavore_model::identity::Role;
use stratavore_model::identity::role::ADMIN;
use stratavore_model::identity::token::{TokenRecord, TokenState};
use stratavore_model::{Millis, Rejected};
use stratavore_proto::v1;

use crate::convert::{id, user};

pub(crate) fn to_proto(record: &TokenRecord, now: Millis) -> v1::TokenInfo {
    v1::TokenInfo {
        id: record.id.to_string(),
        role: role_to_proto(record.role) as i32,
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        expires_at_unix_ms: id::millis_to_proto(record.expires_at),
        state: record.state_name(now).to_owned(),
        created_by: record.created_by.to_string(),
        used_by: match &record.state {
            TokenState::Used { identity, .. } => identity.to_string(),
            TokenState::Unused | TokenState::Revoked { .. } => String::new(),
        },
        labels: record.labels.clone(),
        uses: record.uses.map(|uses| uses.allowed),
        uses_taken: record.uses.map_or(0, |uses| uses.taken),
        // Unlike `role`, which says whether the token admits a node, a host or a user, `roles` are the rights of a user who joins
        // with the token. The default is admin.
        roles: (record.role == Role::User)
            .then(|| user::roles_to_proto(record.roles.as_deref().unwrap_or(&ADMIN))),
    }
}

const fn role_to_proto(role: Role) -> v1::Role {
    match role {
        Role::Node => v1::Role::Node,
        Role::Host => v1::Role::Host,
        Role::User => v1::Role::User,
    }
}

/// Converts the number of a `v1::Role` to the kind of identity that a join token admits.
///
/// # Errors
/// Returns `bad_argument` if the role is missing, unknown or `Api`. The error still offers `api` as a choice, because users can
/// ask for an API token. Other code handles such requests, so they do not reach this function.
pub(crate) fn role_from_proto(number: i32) -> Result<Role, Rejected> {
    match v1::Role::try_from(number) {
        Ok(v1::Role::Node) => Ok(Role::Node),
        Ok(v1::Role::Host) => Ok(Role::Host),
        Ok(v1::Role::User) => Ok(Role::User),
        Ok(v1::Role::Unspecified | v1::Role::Api) | Err(_) => Err(Rejected::bad_argument(
            "role",
            format!("{number} is not a role"),
            "choose node, host, user or api",
        )),
    }
}
