//! Authorizes API calls. Every API function takes an [`Authorized`] caller, which only this file can create. The required permission is
//! therefore part of the function's signature, and the check cannot be forgotten.

use std::marker::PhantomData;

use stratavore_model::role::{Roles, UserRole};
use stratavore_model::{Actor, ProjectName, Rejected, RunnerRecord, SpkiHash, State, query};
use stratavore_proto::v1;

use crate::api::Api;
use crate::api::error::ApiError;
use crate::identity::admission::Peer as Caller;

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Use gRPC health checks and reflection.
    Probe,
    /// List users, and manage one's own certificate, devices and notification channels. This needs no role.
    AnyUser,
    /// Read anything that is not secret.
    Read,
    /// Start and end runners, use terminals and sessions.
    Operate,
    /// Change a project and its limits.
    Manage,
    /// Assign roles in a project, or remove the project.
    Own,
    /// Maintain hosts: label, cordon or drain them.
    Maintain,
    /// Add and remove users, hosts and nodes, and change the cluster as a whole.
    Administer,
    /// Make the calls that nodes send to each other.
    Peer,
}

impl Permission {
    /// Returns the lowest role that has the permission, or `None` if no role is needed. The flag is true if having that role in a single
    /// project is enough to make the call. The project is then checked later: by the handler for a read, and by the state machine for a
    /// change. `docs/roles.md` lists the result for each request, and a test checks that list.
    const fn role(self) -> Option<(UserRole, bool)> {
        match self {
            Self::Probe | Self::AnyUser | Self::Peer => None,
            Self::Read => Some((UserRole::Viewer, true)),
            Self::Operate => Some((UserRole::Developer, true)),
            Self::Manage => Some((UserRole::Operator, true)),
            Self::Own => Some((UserRole::Admin, true)),
            Self::Maintain => Some((UserRole::Operator, false)),
            Self::Administer => Some((UserRole::Admin, false)),
        }
    }
}

/// A marker type for a permission, with which a handler declares that permission in its signature.
pub(crate) trait RequiredPermission {
    const PERMISSION: Permission;
}

macro_rules! permission_markers {
    ($($marker:ident),*) => {
        $(
            #[derive(Debug, Clone, Copy)]
            pub(crate) enum $marker {}
            impl RequiredPermission for $marker {
                const PERMISSION: Permission = Permission::$marker;
            }
        )*
    };
}

permission_markers!(AnyUser, Read, Operate, Manage, Own, Maintain, Administer, Peer);

/// Whether this kind of caller can have the permission at all, regardless of roles.
const fn kind_may_have(actor: &Actor, permission: Permission) -> bool {
    match (actor, permission) {
        (Actor::User(_), Permission::Peer) => false,
        (Actor::User(_), _) | (Actor::Node(_), Permission::Probe | Permission::Read | Permission::Peer) => {
            true
        }
        // Hosts use their own QUIC connection and not this API, and `System` is never a caller.
        (Actor::Node(_) | Actor::Host(_) | Actor::System, _) => false,
    }
}

/// A caller that has the permission `P` in at least one project.
#[derive(Debug, Clone)]
pub(crate) struct Authorized<P> {
    actor: Actor,
    spki: SpkiHash,
    permission: PhantomData<P>,
}

impl<P> Authorized<P> {
    /// Returns the user or node that makes the call.
    pub(crate) fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Returns the hash that identifies the caller's certificate key, token or device.
    pub(crate) const fn spki(&self) -> SpkiHash {
        self.spki
    }
}

impl<P: RequiredPermission> Authorized<P> {
    pub(crate) fn roles<'a>(&self, state: &'a State) -> &'a Roles {
        Roles::of(state, &self.actor)
    }

    /// Whether the caller has the permission in `project`, or in all projects if it is `None`.
    pub(crate) fn may(&self, state: &State, project: Option<&ProjectName>) -> bool {
        P::PERMISSION.role().is_none_or(|(role, _)| self.roles(state).has(role, project))
    }

    /// Like [`Self::may`], for a project name that is given as text, as in past events.
    pub(crate) fn may_in_project(&self, state: &State, project: &str) -> bool {
        self.may(state, None) || self.may(state, project.parse().ok().as_ref())
    }

    /// # Errors
    /// Returns `not_allowed` if [`Self::may`] is false.
    pub(crate) fn require(&self, state: &State, project: Option<&ProjectName>) -> Result<(), Rejected> {
        P::PERMISSION.role().map_or(Ok(()), |(role, _)| self.roles(state).require(role, project))
    }

    /// Looks a runner up by name or id, and checks the caller's permission in its project.
    pub(crate) fn runner<'a>(&self, state: &'a State, text: &str) -> Result<&'a RunnerRecord, Rejected> {
        let runner = query::resolve_runner(state, text)?;
        self.require(state, Some(&runner.project)).map(|()| runner)
    }

    /// Removes environment variables and session content from the runners of projects in which the caller is only a viewer.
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
    /// Refuses a filter that names a project in which the caller lacks the permission. An empty result would wrongly suggest that the
    /// project has nothing.
    pub(super) fn require_project_filter<P: RequiredPermission>(
        &self,
        who: &Authorized<P>,
        project: &str,
    ) -> Result<(), Rejected> {
        project.parse().map_or(Ok(()), |project| self.raft.read(|state| who.require(state, Some(&project))))
    }

    /// Returns the project whose history is searched; empty means all. A search covers one project or all of them, so a caller who may
    /// not see all must name one, unless they have a role in exactly one.
    pub(super) fn project_to_search(
        &self,
        who: &Authorized<Read>,
        project: String,
    ) -> Result<String, Rejected> {
        self.raft.read(|state| {
            let own_projects = &who.roles(state).projects;
            match who.require(state, project.parse().ok().as_ref()) {
                Err(refusal) if project.is_empty() => match own_projects.keys().next() {
                    Some(only) if own_projects.len() == 1 => Ok(only.to_string()),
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

    /// Checks that the caller has the permission `P`. For a permission that applies to projects, having it in any one project is enough.
    /// `what` names the call in the error.
    pub(crate) async fn authorize<P: RequiredPermission>(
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
            // The role may have been given through another node a moment ago, so catch up with the leader and check again.
            Box::pin(self.confirm_read()).await.ok();
            self.raft.read(check).inspect_err(
                |_| tracing::info!(actor = %caller.actor, what, "refused: the caller lacks the role"),
            )?;
        }
        Ok(who)
    }
}

impl Caller {
    /// Checks that this kind of caller can have the permission `P`, without looking at roles. `what` names the call in the error.
    ///
    /// # Errors
    /// Fails if it cannot.
    fn authorized<P: RequiredPermission>(&self, what: &str) -> Result<Authorized<P>, ApiError> {
        let Self { actor, spki } = self.clone();
        if !kind_may_have(&actor, P::PERMISSION) {
            return Err(ApiError::Denied(format!("{actor} may not call {what}")));
        }
        Ok(Authorized { actor, spki, permission: PhantomData })
    }

    /// Authorizes a call that only other nodes may make.
    ///
    /// # Errors
    /// Fails if the caller is not a node.
    pub(crate) fn as_peer(&self) -> Result<Authorized<Peer>, ApiError> {
        self.authorized("methods that are for nodes only")
    }

    /// Checks that the caller may use health checks and reflection, the least that any API caller may do.
    ///
    /// # Errors
    /// Fails for a host.
    pub(crate) fn may_probe(&self) -> Result<(), ApiError> {
        if kind_may_have(&self.actor, Permission::Probe) {
            return Ok(());
        }
        Err(ApiError::Denied(format!("{} may not use the API", self.actor)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_kind_of_caller_gets_exactly_its_permissions() {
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
