//! Authorization of API calls. Every API function takes an [`Authorized`] caller, which only this file can create, so the required
//! permission is in its signature and cannot be bypassed.

use std::marker::PhantomData;

use stratavore_model::role::{Roles, UserRole};
use stratavore_model::{Actor, ProjectName, Rejected, RunnerRecord, SpkiHash, State, query};
use stratavore_proto::v1;

use crate::api::Api;
use crate::api::error::ApiError;
use crate::identity::admission::Peer as Caller;

/// What a call needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Health and reflection.
    Probe,
    /// List who is in the cluster, and renew one's own certificate.
    Know,
    /// Look at anything that is not a secret.
    Read,
    /// Start and end runners, use terminals and sessions.
    Operate,
    /// Change a project and its limits.
    Manage,
    /// Say who belongs to a project, or remove it.
    Own,
    /// Look after hosts.
    Maintain,
    /// Change who and what belongs to the cluster.
    Administer,
    /// What nodes do for each other.
    Peer,
}

impl Permission {
    /// The table of roles: the lowest role that has the permission, and whether a role in one project is enough. In that case the
    /// handler checks the project, or apply does for a command. `docs/roles.md` lists this by request, and a test walks that list.
    const fn role(self) -> Option<(UserRole, bool)> {
        match self {
            Self::Probe | Self::Know | Self::Peer => None,
            Self::Read => Some((UserRole::Viewer, true)),
            Self::Operate => Some((UserRole::Developer, true)),
            Self::Manage => Some((UserRole::Operator, true)),
            Self::Own => Some((UserRole::Admin, true)),
            Self::Maintain => Some((UserRole::Operator, false)),
            Self::Administer => Some((UserRole::Admin, false)),
        }
    }
}

/// A permission as a type, so that a handler says in its signature what it needs.
pub(crate) trait Needs {
    const PERMISSION: Permission;
}

macro_rules! needs {
    ($($marker:ident),*) => {
        $(
            #[derive(Debug, Clone, Copy)]
            pub(crate) enum $marker {}
            impl Needs for $marker {
                const PERMISSION: Permission = Permission::$marker;
            }
        )*
    };
}

needs!(Know, Read, Operate, Manage, Own, Maintain, Administer, Peer);

/// The table of identities.
const fn allowed(actor: &Actor, permission: Permission) -> bool {
    match (actor, permission) {
        (Actor::User(_), Permission::Peer) => false,
        (Actor::User(_), _) | (Actor::Node(_), Permission::Probe | Permission::Read | Permission::Peer) => {
            true
        }
        // Hosts speak QUIC, and nobody authenticates as the system.
        (Actor::Node(_) | Actor::Host(_) | Actor::System, _) => false,
    }
}

/// A caller that may do what `P` stands for.
#[derive(Debug, Clone)]
pub(crate) struct Authorized<P> {
    actor: Actor,
    spki: SpkiHash,
    permission: PhantomData<P>,
}

impl<P> Authorized<P> {
    /// Who calls.
    pub(crate) fn actor(&self) -> &Actor {
        &self.actor
    }

    /// The key that it proved to hold.
    pub(crate) const fn spki(&self) -> SpkiHash {
        self.spki
    }
}

impl<P: Needs> Authorized<P> {
    pub(crate) fn roles<'a>(&self, state: &'a State) -> &'a Roles {
        Roles::of(state, &self.actor)
    }

    /// Whether the caller may do it in this project; without one, in all.
    pub(crate) fn may(&self, state: &State, project: Option<&ProjectName>) -> bool {
        P::PERMISSION.role().is_none_or(|(role, _)| self.roles(state).has(role, project))
    }

    /// As [`Self::may`], for a project name as stored in historical rows.
    pub(crate) fn may_in_project(&self, state: &State, project: &str) -> bool {
        self.may(state, None) || self.may(state, project.parse().ok().as_ref())
    }

    /// # Errors
    /// `not_allowed`, unless [`Self::may`].
    pub(crate) fn require(&self, state: &State, project: Option<&ProjectName>) -> Result<(), Rejected> {
        P::PERMISSION.role().map_or(Ok(()), |(role, _)| self.roles(state).require(role, project))
    }

    /// The runner that `text` means, if the caller may do it there.
    pub(crate) fn runner<'a>(&self, state: &'a State, text: &str) -> Result<&'a RunnerRecord, Rejected> {
        let runner = query::resolve_runner(state, text)?;
        self.require(state, Some(&runner.project)).map(|()| runner)
    }

    /// Removes what a viewer must not see: variables, and a session's content.
    pub(crate) fn redact<'a>(&self, state: &State, runners: impl IntoIterator<Item = &'a mut v1::Runner>) {
        let roles = self.roles(state);
        let is_viewer = |runner: &&mut v1::Runner| {
            !roles.has(UserRole::Developer, None)
                && !roles.has(UserRole::Developer, runner.project.parse().ok().as_ref())
        };
        for runner in runners.into_iter().filter(is_viewer) {
            runner.activity_detail.clear();
            let Some(spec) = &mut runner.spec else { continue };
            spec.env.clear();
            spec.session
                .iter_mut()
                .for_each(|session| (session.message, session.origin) = Default::default());
        }
    }
}

impl Api {
    /// Refuses a filter that names a project that the caller may not see, where an empty answer would mislead.
    pub(super) fn require_named<P: Needs>(&self, who: &Authorized<P>, project: &str) -> Result<(), Rejected> {
        project.parse().map_or(Ok(()), |project| self.raft.read(|state| who.require(state, Some(&project))))
    }

    /// The project whose history to search. A search covers one or all, so a caller who may not see all has to mean one.
    pub(super) fn project_to_search(
        &self,
        who: &Authorized<Read>,
        project: String,
    ) -> Result<String, Rejected> {
        self.raft.read(|state| {
            let own = &who.roles(state).projects;
            match who.require(state, project.parse().ok().as_ref()) {
                Err(refusal) if project.is_empty() => match own.keys().next() {
                    Some(only) if own.len() == 1 => Ok(only.to_string()),
                    _ => Err(Rejected::new(
                        refusal.code,
                        "your roles cover only some projects",
                        "name one with --project",
                    )),
                },
                answer => answer.map(|()| project),
            }
        })
    }

    /// The caller, if its kind and its roles allow what `P` stands for anywhere.
    pub(crate) async fn authorize<P: Needs>(
        &self,
        caller: &Caller,
        what: &str,
    ) -> Result<Authorized<P>, ApiError> {
        let who = caller.authorized::<P>(what)?;
        let check = |state: &State| match (P::PERMISSION.role(), Roles::of(state, &caller.actor)) {
            (Some((role, true)), roles) if !roles.has_in_any_project(role) => Err(roles.refusal(role, "")),
            (Some((role, false)), roles) => roles.require(role, None),
            _ => Ok(()),
        };
        if self.raft.read(check).is_err() {
            // The role may have been given through another node a moment ago.
            Box::pin(self.confirmed()).await.ok();
            self.raft.read(check).inspect_err(
                |_| tracing::info!(actor = %caller.actor, what, "refused: the caller lacks the role"),
            )?;
        }
        Ok(who)
    }
}

impl Caller {
    /// This caller, if it may do what `P` stands for. `what` goes into the refusal otherwise.
    ///
    /// # Errors
    /// That it may not.
    fn authorized<P: Needs>(&self, what: &str) -> Result<Authorized<P>, ApiError> {
        let Self { actor, spki } = self.clone();
        if !allowed(&actor, P::PERMISSION) {
            return Err(ApiError::Denied(format!("{actor} may not call {what}")));
        }
        Ok(Authorized { actor, spki, permission: PhantomData })
    }

    /// # Errors
    /// That it is no node.
    pub(crate) fn as_peer(&self) -> Result<Authorized<Peer>, ApiError> {
        self.authorized("methods that are for nodes only")
    }

    /// Whether the caller may use probes.
    ///
    /// # Errors
    /// That it may not.
    pub(crate) fn may_probe(&self) -> Result<(), ApiError> {
        if allowed(&self.actor, Permission::Probe) {
            return Ok(());
        }
        Err(ApiError::Denied(format!("{} may not use the API", self.actor)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_identity_gets_exactly_its_cells_of_the_table() {
        let may = |actor: &str| {
            let caller = Caller { actor: actor.parse().unwrap(), spki: [0; 32] };
            [
                caller.may_probe().is_ok(),
                caller.authorized::<Read>("it").is_ok(),
                caller.authorized::<Operate>("it").is_ok(),
                caller.authorized::<Administer>("it").is_ok(),
                caller.authorized::<Peer>("it").is_ok(),
            ]
        };
        assert_eq!(may("user/alice"), [true, true, true, true, false]);
        assert_eq!(may("node/2"), [true, true, false, false, true]);
        assert_eq!(may("host/0123456789"), [false; 5]);
        assert_eq!(may("system"), [false; 5]);
    }
}
