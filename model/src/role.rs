//! The roles of users, and the role that each command requires. A role applies to the whole cluster or to one project, and includes the
//! lower roles.

use std::collections::BTreeMap;
use std::fmt;

use serde::Serialize;

use crate::command::{Command, Launch, Selector};
use crate::id::ProjectName;
use crate::identity::{Actor, UserRecord};
use crate::query::resolve_runner;
use crate::reply::{Code, Rejected};
use crate::state::State;

/// The roles, from the lowest to the highest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub enum UserRole {
    Viewer,
    Developer,
    Operator,
    Admin,
}

impl UserRole {
    pub const ALL: [Self; 4] = [Self::Viewer, Self::Developer, Self::Operator, Self::Admin];

    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Viewer => "viewer",
            Self::Developer => "developer",
            Self::Operator => "operator",
            Self::Admin => "admin",
        }
    }
}

/// All roles of one person: one for the whole cluster, and one for each project.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize)]
pub struct Roles {
    pub global: Option<UserRole>,
    pub projects: BTreeMap<ProjectName, UserRole>,
}

static NONE: Roles = Roles { global: None, projects: BTreeMap::new() };
static VIEWER: Roles = Roles::everywhere(UserRole::Viewer);
/// The roles of a user whose row names none: the user who created the cluster, and the users and tokens of the first release.
pub static ADMIN: Roles = Roles::everywhere(UserRole::Admin);

impl Roles {
    #[must_use]
    pub const fn everywhere(role: UserRole) -> Self {
        Self { global: Some(role), projects: BTreeMap::new() }
    }

    /// The roles of an actor. A node is a viewer, because nodes query each other's status.
    #[must_use]
    pub fn of<'a>(state: &'a State, actor: &Actor) -> &'a Self {
        match actor {
            Actor::User(name) => state.user(name).map_or(&NONE, UserRecord::roles),
            Actor::Node(_) => &VIEWER,
            Actor::Host(_) => &NONE,
            Actor::System => &ADMIN,
        }
    }

    /// Whether the person has at least `role` in `project`, or for the whole cluster if `project` is `None`.
    #[must_use]
    pub fn has(&self, role: UserRole, project: Option<&ProjectName>) -> bool {
        self.global >= Some(role) || project.and_then(|project| self.projects.get(project)) >= Some(&role)
    }

    #[must_use]
    pub fn has_in_any_project(&self, role: UserRole) -> bool {
        self.has(role, None) || self.projects.values().any(|held| *held >= role)
    }

    /// Whether these roles allow everything that `other` allows.
    #[must_use]
    pub fn include(&self, other: &Self) -> bool {
        self.global >= other.global
            && other.projects.iter().all(|(project, role)| self.has(*role, Some(project)))
    }

    /// Requires a role, as [`Self::has`] defines it.
    ///
    /// # Errors
    /// `not_allowed`, unless [`Self::has`].
    pub fn require(&self, role: UserRole, project: Option<&ProjectName>) -> Result<(), Rejected> {
        if self.has(role, project) {
            return Ok(());
        }
        Err(self.refusal(
            role,
            &project
                .map_or_else(|| " for the whole cluster".into(), |project| format!(" in project {project}")),
        ))
    }

    /// The refusal for a missing role. `place` is the text after the role's name, such as " in project web".
    #[must_use]
    pub fn refusal(&self, role: UserRole, place: &str) -> Rejected {
        let message = format!("that needs the role {}{place}; yours: {self}", role.as_str());
        Rejected::new(Code::NotAllowed, message, "ask an admin for it; `stratavore users` lists them")
    }
}

impl fmt::Display for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let in_projects =
            self.projects.iter().map(|(project, role)| format!("{} in {project}", role.as_str()));
        let all: Vec<_> =
            self.global.map(|role| role.as_str().to_owned()).into_iter().chain(in_projects).collect();
        f.write_str(&if all.is_empty() { "none".into() } else { all.join(", ") })
    }
}

impl UserRecord {
    #[must_use]
    pub fn roles(&self) -> &Roles {
        if self.removed { &NONE } else { self.roles.as_deref().unwrap_or(&ADMIN) }
    }

    /// Whether this person can still connect with a certificate: a restore may have revoked the keys of a user that is in the backup.
    #[must_use]
    pub fn is_present(&self, state: &State) -> bool {
        !self.removed
            && state.keys_of(&Actor::User(self.name.clone())).any(|key| !key.removed && key.bearer.is_none())
    }
}

/// Checks that the actor's roles allow the command; a command that is not listed requires admin. The API checks this too, but by the time
/// the entry is applied, a name may refer to another runner or a role may have been taken away.
pub(crate) fn check(state: &State, actor: &Actor, command: &Command) -> Result<(), Rejected> {
    use UserRole::{Admin, Developer, Operator};
    let roles = Roles::of(state, actor);
    if !matches!(actor, Actor::User(_)) || roles.has(Admin, None) {
        return Ok(());
    }
    // If the runner does not exist, the command itself refuses.
    let require_for_runner = |role, name: &str| {
        resolve_runner(state, name).map_or(Ok(()), |runner| roles.require(role, Some(&runner.project)))
    };
    let require_for_session =
        |id| state.session(id).map_or(Ok(()), |session| roles.require(Developer, Some(&session.project)));
    // A raised priority needs an operator, and so does an exemption from quotas and budgets. `spec.god` holds the reason for such an
    // exemption, and is empty for ordinary runners.
    let require_for_launch = |launch: &Launch| match launch.spec.priority {
        ..=0 if launch.spec.god.is_empty() => roles.require(Developer, Some(&launch.project)),
        _ => roles.require(Operator, None),
    };
    let require_for_budget =
        |scope| roles.require(Operator, crate::spending::project_of(state, scope).as_ref());
    match command {
        Command::UseTerminal(_) | Command::RegisterKey(_) => Ok(()),
        // A secret without a project is the person's own.
        Command::SetSecret(secret) if secret.project.is_none() => Ok(()),
        // Anybody may create a link that admits a browser of their own, and revoke their own links and browsers.
        Command::CreateBearer(link) if link.roles.is_none() => Ok(()),
        Command::AdmitDevice(_) => Ok(()),
        Command::RevokeBearer(own) if state.key(&own.key).is_some_and(|key| key.identity == *actor) => Ok(()),
        Command::Launch(launch) => require_for_launch(launch),
        Command::CreateSchedule(schedule) => require_for_launch(&schedule.launch),
        Command::RemoveSchedule(target) => {
            state.schedule(&target.id).map_or(Ok(()), |row| roles.require(Developer, Some(&row.project)))
        }
        Command::AnswerQuestion(answer) => {
            state.question(&answer.id).map_or(Ok(()), |row| roles.require(Developer, Some(&row.project)))
        }
        Command::AddPolicy(_) => roles.require(Developer, command.project()),
        Command::RemovePolicy(target) => {
            state.policy(&target.id).map_or(Ok(()), |row| roles.require(Developer, row.project.as_ref()))
        }
        Command::AddChannel(_) if !roles.has_in_any_project(Developer) => Err(roles.refusal(Developer, "")),
        // What a notification channel may receive is checked at each delivery, against the owner's roles at that time.
        Command::AddChannel(_) => Ok(()),
        Command::RemoveChannel(target) if *actor == Actor::User(target.owner.clone()) => Ok(()),
        // A larger weight in scheduling comes at the expense of the other projects.
        Command::UpdateProject(update) if update.weight.is_some() => roles.require(Operator, None),
        Command::CreateProject(_) | Command::SetSecret(_) => roles.require(Developer, command.project()),
        Command::Kill(kill) => match &kill.selector {
            Selector::Runners(names) => names.iter().try_for_each(|name| require_for_runner(Developer, name)),
            Selector::Project(project) => roles.require(Developer, Some(project)),
            // The command itself then selects only the runners that the person may end.
            Selector::All => Ok(()),
        },
        Command::Restart(restart) => match resolve_runner(state, &restart.runner) {
            Ok(runner) if !runner.spec.god.is_empty() => roles.require(Operator, None),
            _ => require_for_runner(Developer, &restart.runner),
        },
        Command::MoveSession(target) => require_for_session(target.session),
        Command::DeleteSession(target) => require_for_session(target.session),
        Command::AdoptSession(found) => require_for_session(found.session.id)
            .and_then(|()| roles.require(Developer, Some(&found.session.project))),
        Command::SetBudget(set) => require_for_budget(&set.scope),
        Command::ResetBudget(reset) => require_for_budget(&reset.scope),
        Command::DeclareRunnerDead(dead) => require_for_runner(Operator, &dead.runner),
        Command::SetQuota(_) | Command::UpdateProject(_) => roles.require(Operator, command.project()),
        Command::SetResourceQuotas(_) => roles.require(Operator, command.project()),
        Command::AdoptRunner(_)
        | Command::CordonHost(_)
        | Command::DrainHost(_)
        | Command::LabelHost(_)
        | Command::TaintHost(_)
        | Command::SetResources(_)
        | Command::DeclareHostDead(_)
        | Command::SetMaintenance(_) => roles.require(Operator, None),
        Command::RemoveProject(_) => roles.require(Admin, command.project()),
        Command::SetRoles(set) if set.keeps_others && !set.projects.is_empty() => {
            set.projects.iter().try_for_each(|project| roles.require(Admin, Some(project)))
        }
        _ => roles.require(Admin, None),
    }
}
