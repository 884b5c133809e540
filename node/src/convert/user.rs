//! Converts users and their roles between API messages and the model.

use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::identity::sign_on::{ProviderAccount, SignOn};
use stratavore_model::{Rejected, UserRecord};
use stratavore_proto::v1;

use crate::convert::id;

/// Converts a user's record to an API message. `caller_roles` are the roles of whoever made the API call. The message omits the
/// user's roles in projects that the caller is not allowed to view.
pub(crate) fn to_proto(record: &UserRecord, caller_roles: &Roles) -> v1::User {
    let mut roles = record.roles().clone();
    roles.projects.retain(|project, _| caller_roles.has(UserRole::Viewer, Some(project)));
    v1::User {
        name: record.name.to_string(),
        roles: Some(roles_to_proto(&roles)),
        created_at_unix_ms: id::millis_to_proto(record.created_at),
        account: record
            .sign_on
            .as_deref()
            .filter(|_| caller_roles.has(UserRole::Admin, None))
            .map(account_to_proto),
        suspension: record.suspension.clone(),
    }
}

fn account_to_proto(sign_on: &SignOn) -> v1::ProviderAccount {
    let ProviderAccount { issuer, subject, login, email, roles } = sign_on.account.clone();
    v1::ProviderAccount {
        issuer,
        subject,
        login,
        email,
        group_roles: Some(roles_to_proto(&roles)),
        confirmed_at_unix_ms: id::millis_to_proto(sign_on.confirmed_at),
    }
}

pub(crate) fn roles_to_proto(roles: &Roles) -> v1::Roles {
    v1::Roles {
        global: roles.global.map_or("", UserRole::as_str).into(),
        projects: roles
            .projects
            .iter()
            .map(|(project, role)| (project.to_string(), role.as_str().into()))
            .collect(),
    }
}

/// Parses the roles in a message. An empty `global` means that the user has no role for the whole cluster.
pub(crate) fn parse_roles(message: &v1::Roles) -> Result<Roles, Rejected> {
    let projects = message
        .projects
        .iter()
        .map(|(project, role)| Ok((id::parse("project", project)?, parse_role(role)?)));
    Ok(Roles {
        global: (!message.global.is_empty()).then(|| parse_role(&message.global)).transpose()?,
        projects: projects.collect::<Result<_, Rejected>>()?,
    })
}

/// Parses the name of a role.
pub(crate) fn parse_role(word: &str) -> Result<UserRole, Rejected> {
    let unknown =
        || Rejected::bad_argument("role", "not a valid role", "choose viewer, developer, operator or admin");
    UserRole::ALL.into_iter().find(|role| role.as_str() == word).ok_or_else(unknown)
}
