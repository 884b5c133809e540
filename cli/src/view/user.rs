//! Prints users and their roles as a table or as JSON.

use std::collections::BTreeMap;

use serde::Serialize;
use stratavore_proto::v1;

use super::json::non_empty;
use super::table::Table;
use super::time;
use crate::args::Output;
use crate::errors::Result;

#[derive(Debug, Serialize)]
pub(crate) struct RolesJson {
    /// The role that applies in all projects.
    global: Option<String>,
    /// The role in each project, by project name.
    projects: BTreeMap<String, String>,
}

impl From<&v1::Roles> for RolesJson {
    fn from(roles: &v1::Roles) -> Self {
        Self { global: non_empty(&roles.global), projects: roles.projects.clone() }
    }
}

#[derive(Debug, Serialize)]
struct UserJson {
    name: String,
    roles: Option<RolesJson>,
    created_at: Option<String>,
    account: Option<AccountJson>,
    suspension: Option<String>,
}

/// An account at the identity provider.
#[derive(Debug, Serialize)]
struct AccountJson {
    issuer: String,
    subject: String,
    login: Option<String>,
    email: Option<String>,
    group_roles: Option<RolesJson>,
    confirmed_at: Option<String>,
}

impl From<v1::ProviderAccount> for AccountJson {
    fn from(account: v1::ProviderAccount) -> Self {
        let v1::ProviderAccount { issuer, subject, login, email, group_roles, confirmed_at_unix_ms } =
            account;
        let group_roles = group_roles.as_ref().map(RolesJson::from);
        Self {
            issuer,
            subject,
            login,
            email,
            group_roles,
            confirmed_at: time::format_rfc3339(confirmed_at_unix_ms),
        }
    }
}

/// Prints the users in the format that `output` selects.
pub(crate) fn print(output: Output, users: &[v1::User]) -> Result<()> {
    let to_json = |user: &v1::User| UserJson {
        name: user.name.clone(),
        roles: user.roles.as_ref().map(RolesJson::from),
        created_at: time::format_rfc3339(user.created_at_unix_ms),
        account: user.account.clone().map(AccountJson::from),
        suspension: user.suspension.clone(),
    };
    super::print_list(output, "UserList", users.iter().map(to_json).collect(), || {
        let mut table = Table::new(&["USER", "AGE", "ROLES"]).wrap_last_column();
        for user in users {
            let roles = match &user.suspension {
                Some(reason) => format!("suspended: {}", crate::filter::one_line(reason)),
                None => user.roles.as_ref().map(format_roles).unwrap_or_default(),
            };
            table.add_row(vec![
                user.name.as_str().into(),
                time::format_age(user.created_at_unix_ms).into(),
                roles.into(),
            ]);
        }
        table
    })
}

/// Formats a user's roles. For example, `viewer, developer in web` means the role `viewer` in all projects and the role
/// `developer` in the project `web`.
pub(crate) fn format_roles(roles: &v1::Roles) -> String {
    let in_projects = roles.projects.iter().map(|(project, role)| format!("{role} in {project}"));
    let all_roles: Vec<_> = non_empty(&roles.global).into_iter().chain(in_projects).collect();
    non_empty(&all_roles.join(", ")).unwrap_or_else(|| "-".into())
}
