//! The replicated command `SetRoles`, behind `stratavore users set`, and the functions with which other commands change a user's roles.

use std::sync::Arc;

use serde::Serialize;

use crate::audit::Arguments;
use crate::command::{CommandHandler, CommandResult, Senders, Success, VERSION_6, hash};
use crate::event::EventKind;
use crate::id::{ProjectName, UserName};
use crate::identity::{Actor, UserRecord};
use crate::query::known_project;
use crate::reply::{Code, Rejected, Reply};
use crate::role::{Roles, UserRole};
use crate::row::Row;
use crate::state::State;
use crate::token::{TokenRecord, TokenState};
use crate::tx::Tx;

/// Gives a person a role, or takes one away.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct SetRoles {
    pub user: UserName,
    /// `None` takes the role away.
    pub role: Option<UserRole>,
    /// The projects in which the role is set. If empty, it is set for the whole cluster.
    pub projects: Vec<ProjectName>,
    /// If false, this becomes the person's only role.
    pub keeps_others: bool,
}

impl CommandHandler for SetRoles {
    const NAME: &'static str = "set_roles";
    const ALLOWED_SENDERS: Senders = Senders::Users;
    const MIN_CLUSTER_VERSION: u32 = VERSION_6;

    fn payload_hash(&self) -> Option<[u8; 32]> {
        hash::<Self>(self)
    }

    fn audit_arguments(&self, audit: &mut Arguments) {
        audit.add("user", &self.user);
        audit.add("as", self.role.map_or("none", UserRole::as_str));
        audit.add_quoted("project", self.projects.iter().map(ProjectName::as_str));
        audit.add("keep", self.keeps_others);
    }

    fn apply(&self, tx: &mut Tx<'_>) -> CommandResult {
        let user = known_user(tx.state(), &self.user)?.clone();
        let mut roles = if self.keeps_others { user.roles().clone() } else { Roles::default() };
        if self.projects.is_empty() {
            roles.global = self.role;
        }
        for project in &self.projects {
            known_project(tx.state(), project)?;
            roles.projects.remove(project);
            roles.projects.extend(self.role.map(|role| (project.clone(), role)));
        }
        tx.event(EventKind::UserChanged, &format!("user {}: {roles}", user.name));
        store_roles(tx, user, roles)?;
        Ok(Success::done(Reply::Done))
    }
}

/// Finds a user who has not been removed.
pub(super) fn known_user<'a>(state: &'a State, name: &UserName) -> Result<&'a UserRecord, Rejected> {
    let unknown = || {
        Rejected::new(
            Code::UserNotFound,
            format!("there is no user {name}"),
            "list them with `stratavore users`",
        )
    };
    state.user(name).filter(|user| !user.removed).ok_or_else(unknown)
}

/// Stores a person's new roles, and refuses to demote the last admin. Every change of roles goes through here.
pub(super) fn store_roles(tx: &mut Tx<'_>, user: UserRecord, roles: Roles) -> Result<(), Rejected> {
    let is_admin = |roles: &Roles| roles.has(UserRole::Admin, None);
    if is_admin(user.roles()) && !is_admin(&roles) {
        // Another admin counts only if they are present, which means that they still have a valid certificate key.
        let state = tx.state();
        if !state
            .users()
            .any(|other| other.name != user.name && is_admin(other.roles()) && other.is_present(state))
        {
            let next = "make somebody else an admin first: `stratavore users set USER --as admin`";
            return Err(Rejected::new(Code::LastAdmin, format!("{} is the last admin", user.name), next));
        }
        // Revoke the join tokens and API tokens that the former admin created, since one of them could give the rights back.
        let actor = Actor::User(user.name.clone());
        revoke_tokens(tx, |token| token.created_by == actor);
        super::revoke_bearer::revoke_made_by(tx, &actor)?;
    }
    // Nodes close a person's connections whenever the count of demotions rises.
    let loses_rights = !roles.include(user.roles());
    let demotions = user.demotions.saturating_add(loses_rights.into());
    tx.put(Row::User(UserRecord { roles: Some(Arc::new(roles)), demotions, ..user }));
    Ok(())
}

/// Takes the roles in a removed project from all users, and revokes the unused join tokens that would grant one.
pub(super) fn forget_project(tx: &mut Tx<'_>, project: &ProjectName) -> Result<(), Rejected> {
    let members: Vec<_> =
        tx.state().users().filter(|user| user.roles().projects.contains_key(project)).cloned().collect();
    for user in members {
        let mut roles = user.roles().clone();
        roles.projects.remove(project);
        store_roles(tx, user, roles)?;
    }
    revoke_tokens(tx, |token| token.roles.as_ref().is_some_and(|roles| roles.projects.contains_key(project)));
    Ok(())
}

fn revoke_tokens(tx: &mut Tx<'_>, is_selected: impl Fn(&TokenRecord) -> bool) {
    let tokens: Vec<_> = tx
        .state()
        .tokens()
        .filter(|token| token.state == TokenState::Unused && is_selected(token))
        .cloned()
        .collect();
    for token in tokens {
        tx.event(EventKind::TokenRevoked, &format!("token {}", token.id));
        tx.put(TokenRecord { state: TokenState::Revoked { at: tx.now() }, ..token }.into());
    }
}
