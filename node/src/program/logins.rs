//! Decides which of a backup's logins work after a restore, and with which roles (rule P30 in docs/internals/protocol.md).

use std::cmp::Reverse;
use std::collections::BTreeSet;

use stratavore_model::command::{REVOKE_KEYS_MAX, RemoveUser, RevokeKeys, SetRoles};
use stratavore_model::identity::bearer::{BearerKind, short_id};
use stratavore_model::identity::role::Roles;
use stratavore_model::{Actor, Command, HostState, KeyRecord, Millis, State, UserName};

use crate::backups::name::timestamp;
use crate::exit::{Code, Failure};
use crate::identity::revocations::{RemovedKey, Revocations, Standing, common_roles, given_roles};
use crate::program::find_revocations::Coverage;
use crate::program::restore::Purpose;

/// What the operator has decided.
#[derive(Debug, Clone, Default)]
pub struct Choices {
    /// Whether the backup's logins may work although the revocations are unknown.
    pub keep: bool,
    /// Logins to lock out, such as `user/bob`.
    pub revoke: Vec<String>,
}

pub(super) struct Logins {
    pub(super) known: Revocations,
    pub(super) coverage: Coverage,
    pub(super) choices: Choices,
    pub(super) purpose: Purpose,
}

/// The commands that take access away again.
pub(super) struct Lockout {
    pub(super) of_keys: Vec<Command>,
    /// They are applied once the new admin exists, since the last admin can be neither removed nor demoted.
    pub(super) of_users: Vec<Command>,
    /// Lines that say whom they concern.
    pub(super) report: Vec<String>,
}

/// A user, API token, device or host that can connect.
struct Login {
    /// What `--revoke` takes.
    name: String,
    /// A user's roles, or a device's owner.
    detail: Option<String>,
    keys: Vec<RemovedKey>,
    user: Option<UserName>,
}

impl Logins {
    /// Why the revocations are unknown, unless they are known or the operator has decided.
    fn open_doubt(&self) -> Option<&str> {
        match &self.coverage {
            Coverage::Unknown(why) if !self.choices.keep => Some(why),
            _ => None,
        }
    }

    /// A trial needs no decision, because its new admin is enough.
    pub(super) fn needs_decision(&self) -> bool {
        self.open_doubt().is_some() && self.purpose == Purpose::Replacement
    }

    /// The refusal of a restore that needs a decision. `listed` is from [`Self::list`].
    pub(super) fn refusal(&self, listed: &str) -> Failure {
        Failure::new(
            Code::Usage,
            "nothing was restored, because it is unknown who lost access after the backup",
            format!("{}; these logins would work again: {listed}", self.open_doubt().unwrap_or_default()),
            "set backup.to and its password as the nodes had them, or pass a node's `removed-keys` file with --removed-keys; \
             without either, add --keep-logins, and --revoke LOGIN for each login that must stay out",
        )
    }

    /// The logins of the backup's `state` that are not known to be revoked.
    pub(super) fn list(&self, state: &State, now: Millis) -> String {
        describe(logins(state, &self.known, now))
    }

    pub(super) fn describe_coverage(&self) -> String {
        match &self.coverage {
            Coverage::Until(at_ms) => format!("revocations: known until {}", timestamp(*at_ms)),
            Coverage::Given(why) => format!("revocations: --removed-keys is taken as complete, since {why}"),
            Coverage::Unknown(why) => format!("revocations: unknown, because {why}"),
        }
    }

    /// # Errors
    /// `--revoke` names something that is not in the backup.
    pub(super) fn lockout(&self, state: &State, now: Millis) -> Result<Lockout, String> {
        let all = logins(state, &Revocations::default(), now);
        let mut revoked = self.known.clone();
        for name in &self.choices.revoke {
            let Some(login) = all.iter().find(|login| login.name == *name) else {
                return Err(format!("cannot revoke {name}: the backup has only {}", self.list(state, now)));
            };
            revoked.keys.extend(login.keys.iter().cloned());
            revoked.users.extend(login.user.clone().map(|user| (user, Standing::Removed)));
        }
        let left = BTreeSet::from_iter(logins(state, &revoked, now).into_iter().map(|login| login.name));
        let out =
            Vec::from_iter(all.iter().map(|login| login.name.as_str()).filter(|name| !left.contains(*name)));
        let mut report = Vec::from_iter((!out.is_empty()).then(|| format!("locked out: {}", out.join(", "))));
        if self.choices.keep && !left.is_empty() {
            report.push(format!("let back in: {}", describe(logins(state, &revoked, now))));
        }
        let of_users = limit_users(state, &revoked, &mut report);
        if self.open_doubt().is_some() {
            let of_people = state.keys().filter(|key| !key.removed && matches!(key.identity, Actor::User(_)));
            revoked.keys.extend(of_people.map(|key| (key.spki, key.identity.clone())));
            report.push(
                "logins: only the new admin's works; --keep-logins would admit the backup's too".into(),
            );
        }
        let keys = Vec::from_iter(revoked.keys);
        let revoke = |keys: &[RemovedKey]| Command::RevokeKeys(RevokeKeys { keys: keys.to_vec() });
        Ok(Lockout { of_keys: keys.chunks(REVOKE_KEYS_MAX).map(revoke).collect(), of_users, report })
    }
}

fn describe(logins: Vec<Login>) -> String {
    let describe_one = |login: Login| match login.detail {
        Some(detail) => format!("{} ({detail})", login.name),
        None => login.name,
    };
    Vec::from_iter(logins.into_iter().map(describe_one)).join(", ")
}

/// The logins of `state` that work despite `revoked`.
fn logins(state: &State, revoked: &Revocations, now: Millis) -> Vec<Login> {
    let works = |key: &&KeyRecord| {
        let is_current = key.bearer.is_none() || key.valid_bearer(now).is_some();
        is_current && !key.removed && !revoked.keys.contains_key(&key.spki)
    };
    let pair = |key: &KeyRecord| (key.spki, key.identity.clone());
    let mut logins = Vec::new();
    for user in state.users() {
        let actor = Actor::User(user.name.clone());
        let keys = Vec::from_iter(state.keys_of(&actor).filter(works));
        let is_removed = user.removed || revoked.users.get(&user.name) == Some(&Standing::Removed);
        if is_removed || (keys.is_empty() && user.sign_on.is_none()) {
            continue;
        }
        logins.push(Login {
            name: actor.to_string(),
            detail: Some(user.roles().to_string()),
            keys: keys.iter().copied().map(pair).collect(),
            user: Some(user.name.clone()),
        });
        for key in keys {
            let is_browser = key.bearer.as_ref().is_some_and(|bearer| bearer.kind != BearerKind::Token);
            if is_browser || key.command_line(state).is_some() {
                let (name, detail) = (format!("device/{}", short_id(&key.spki)), format!("of {}", user.name));
                logins.push(Login { name, detail: Some(detail), keys: vec![pair(key)], user: None });
            }
        }
    }
    for host in state.hosts().filter(|host| host.state != HostState::Removed) {
        let keys = Vec::from_iter(state.keys_of(&Actor::Host(host.id)).filter(works).map(pair));
        if !keys.is_empty() {
            logins.push(Login { name: format!("host/{}", host.name), detail: None, keys, user: None });
        }
    }
    logins
}

/// Revoking its keys is not enough for a removed user, who could sign in through the identity provider, and whose schedules and
/// notification channels would work again.
fn limit_users(state: &State, revoked: &Revocations, report: &mut Vec<String>) -> Vec<Command> {
    let mut users = Vec::from_iter(state.users().filter(|user| !user.removed));
    // An admin's API tokens go with the admin, and a command about a removed user is refused. So the tokens come first.
    users.sort_by_key(|user| Reverse(user.created_at));
    let mut commands = Vec::new();
    for user in users {
        match revoked.users.get(&user.name) {
            Some(Standing::Removed) => {
                commands.push(Command::RemoveUser(RemoveUser { user: user.name.clone() }))
            }
            Some(Standing::Roles(later)) if !later.allow_all_of(given_roles(user)) => {
                let mut roles = common_roles(given_roles(user), later);
                roles.projects.retain(|project, _| state.project(project).is_some());
                report.push(format!("roles: {} had {}, and now has {roles}", user.name, given_roles(user)));
                commands.extend(set_roles(&user.name, roles));
            }
            Some(Standing::Roles(_)) | None => {}
        }
    }
    commands
}

fn set_roles(user: &UserName, roles: Roles) -> Vec<Command> {
    let global =
        SetRoles { user: user.clone(), role: roles.global, projects: Vec::new(), keeps_others: false };
    let in_projects = roles.projects.into_iter().map(|(project, role)| SetRoles {
        user: user.clone(),
        role: Some(role),
        projects: vec![project],
        keeps_others: true,
    });
    std::iter::once(global).chain(in_projects).map(Command::SetRoles).collect()
}
