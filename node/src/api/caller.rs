//! Authorizes API calls. Every API function takes an [`Authorized`] caller, which only this file can create. The required
//! permission is therefore part of the function's signature, and the check cannot be forgotten.
//!
//! A user has permissions through roles, each of which is given either in one project or in the whole cluster.

use std::marker::PhantomData;

use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::state::query;
use stratavore_model::{Actor, ProjectName, Rejected, RunnerRecord, SpkiHash, State};
use stratavore_proto::v1;

use crate::api::{Api, prompts};
use crate::error::ApiError;
// Imported under another name, because `Peer` is a permission in this file.
use crate::identity::admission::Peer as Caller;

/// The permission that a call requires.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Permission {
    /// Use gRPC health checks and reflection.
    Probe,
    /// List users, and manage one's own certificate, signed-in browsers and notification channels. This needs no role.
    AnyUser,
    /// Read anything that is not secret.
    Read,
    /// Start and stop runners, and use their terminals and sessions.
    Operate,
    /// Change a project and its limits.
    Manage,
    /// Act as a project's owner: assign roles in the project, or remove it.
    Own,
    /// Maintain hosts: label them, close them to new runners, or move their runners away.
    Maintain,
    /// Add and remove users, hosts and nodes, and change the cluster as a whole.
    Administer,
    /// Make the calls that nodes send to each other.
    Peer,
}

/// Where a caller must have a role in order to make a call.
#[derive(Clone, Copy)]
enum RoleScope {
    /// Having the role in any one project is enough to start the call. The project that the call concerns is checked later: by
    /// the handler for a read, and by the Raft state machine for a change.
    AnyProject,
    /// The caller must have the role in the whole cluster.
    Cluster,
}

impl Permission {
    /// Returns the lowest role that has the permission and where that role is needed, or `None` if no role is needed.
    /// `docs/reference/roles.md` lists the required role of each request, and a test checks that list.
    const fn required_role(self) -> Option<(UserRole, RoleScope)> {
        match self {
            Self::Probe | Self::AnyUser | Self::Peer => None,
            Self::Read => Some((UserRole::Viewer, RoleScope::AnyProject)),
            Self::Operate => Some((UserRole::Developer, RoleScope::AnyProject)),
            Self::Manage => Some((UserRole::Operator, RoleScope::AnyProject)),
            Self::Own => Some((UserRole::Admin, RoleScope::AnyProject)),
            Self::Maintain => Some((UserRole::Operator, RoleScope::Cluster)),
            Self::Administer => Some((UserRole::Admin, RoleScope::Cluster)),
        }
    }
}

/// Implemented by one marker type for each permission. A handler names its marker type in its signature, as in
/// `Authorized<Read>`.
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

/// Whether this kind of caller (user, node or host) can have the permission at all, regardless of roles.
const fn caller_kind_can_have(actor: &Actor, permission: Permission) -> bool {
    match (actor, permission) {
        (Actor::User(_), Permission::Peer) => false,
        (Actor::User(_), _) | (Actor::Node(_), Permission::Probe | Permission::Read | Permission::Peer) => {
            true
        }
        // Hosts use their own QUIC connection and not this API. `System` stands for the cluster itself, which makes no calls.
        (Actor::Node(_) | Actor::Host(_) | Actor::System, _) => false,
    }
}

/// A caller that has passed the check for the permission `P`. If `P` applies to projects, this proves only that the caller has
/// `P` in at least one project.
#[derive(Debug, Clone)]
pub(crate) struct Authorized<P> {
    actor: Actor,
    /// The hash of the caller's credential; see [`Self::credential_hash`].
    spki: SpkiHash,
    permission: PhantomData<P>,
}

impl<P> Authorized<P> {
    /// Returns the user or node that makes the call.
    pub(crate) fn actor(&self) -> &Actor {
        &self.actor
    }

    /// Returns the hash of the caller's credential. The credential is a certificate's public key, an API token or a browser's
    /// cookie.
    pub(crate) const fn credential_hash(&self) -> SpkiHash {
        self.spki
    }
}

impl<P: RequiredPermission> Authorized<P> {
    pub(crate) fn roles<'a>(&self, state: &'a State) -> &'a Roles {
        Roles::of(state, &self.actor)
    }

    /// Whether the caller has the permission in `project`, or in the whole cluster if `project` is `None`.
    pub(crate) fn is_allowed(&self, state: &State, project: Option<&ProjectName>) -> bool {
        P::PERMISSION.required_role().is_none_or(|(role, _)| self.roles(state).has(role, project))
    }

    /// Like [`Self::is_allowed`], but takes the project's name as a string, which is how event records store it.
    pub(crate) fn is_allowed_in_project_named(&self, state: &State, project: &str) -> bool {
        self.is_allowed(state, None) || self.is_allowed(state, project.parse().ok().as_ref())
    }

    /// Like [`Self::is_allowed`], but returns a `Result`.
    ///
    /// # Errors
    /// Fails with the code `not_allowed` if the caller lacks the permission.
    pub(crate) fn require_permission(
        &self,
        state: &State,
        project: Option<&ProjectName>,
    ) -> Result<(), Rejected> {
        P::PERMISSION.required_role().map_or(Ok(()), |(role, _)| self.roles(state).require(role, project))
    }

    /// Looks a runner up by name or id, and checks the caller's permission in the runner's project.
    pub(crate) fn resolve_runner<'a>(
        &self,
        state: &'a State,
        name_or_id: &str,
    ) -> Result<&'a RunnerRecord, Rejected> {
        let runner = query::resolve_runner(state, name_or_id)?;
        self.require_permission(state, Some(&runner.project)).map(|()| runner)
    }

    /// Hides what is [personal](crate::persons) to another launcher. A caller who is only a viewer in the project does not see these either:
    /// - `activity_detail`, which says what the coding agent is waiting for;
    /// - `env`, the environment variables, and a setup's `workspace_lines`, which can have some;
    /// - a coding agent's prompt and arguments;
    /// - `message`, the first message to the coding agent;
    /// - `origin`, the conversation that the session was copied from.
    pub(crate) fn redact<'a>(&self, state: &State, runners: impl IntoIterator<Item = &'a mut v1::Runner>) {
        for runner in runners {
            runner
                .spec
                .iter_mut()
                .for_each(|spec| crate::persons::hide(spec, &runner.created_by, &self.actor));
            if prompts::may_read(state, &self.actor, &runner.project) {
                continue;
            }
            runner.activity_detail.clear();
            let Some(spec) = &mut runner.spec else { continue };
            spec.env.clear();
            if spec.session.as_ref().is_some_and(|session| session.agent != "command") {
                spec.command = prompts::without_prompt(&spec.command);
            }
            let Some(session) = &mut spec.session else { continue };
            (session.message, session.prompt, session.origin, session.instructions) = Default::default();
            if let Some(order) = &mut session.setup {
                order.workspace_lines.clear();
            }
        }
    }
}

impl Api {
    /// Refuses a list request that filters by a project in which the caller lacks the permission. Returning an empty list instead
    /// would wrongly suggest that the project is empty.
    pub(super) fn check_project_permission<P: RequiredPermission>(
        &self,
        caller: &Authorized<P>,
        project: &str,
    ) -> Result<(), Rejected> {
        project.parse().map_or(Ok(()), |project| {
            self.raft.read(|state| caller.require_permission(state, Some(&project)))
        })
    }

    /// Returns the name of the project whose event history to search. In both `project` and the result, an empty name means all
    /// projects.
    ///
    /// A search covers either one project or all of them. So a caller who is not allowed to read all projects must name one,
    /// unless the caller has a role in exactly one project. That project is then the default.
    pub(super) fn project_to_search(
        &self,
        caller: &Authorized<Read>,
        project: String,
    ) -> Result<String, Rejected> {
        self.raft.read(|state| {
            let projects_with_role = &caller.roles(state).projects;
            match caller.require_permission(state, project.parse().ok().as_ref()) {
                Err(refusal) if project.is_empty() => match projects_with_role.keys().next() {
                    Some(only_project) if projects_with_role.len() == 1 => Ok(only_project.to_string()),
                    _ => Err(Rejected::new(
                        refusal.code,
                        "your roles cover only some projects",
                        "name a project with --project",
                    )),
                },
                result => result.map(|()| project),
            }
        })
    }

    /// Checks that the caller has the permission `P`. For a permission that applies to projects, having it in any one project is
    /// enough. `call_name` appears in errors.
    pub(crate) async fn authorize<P: RequiredPermission>(
        &self,
        caller: &Caller,
        call_name: &str,
    ) -> Result<Authorized<P>, ApiError> {
        let authorized = caller.authorize_by_kind::<P>(call_name)?;
        let check_role =
            |state: &State| match (P::PERMISSION.required_role(), Roles::of(state, &caller.actor)) {
                (Some((role, RoleScope::AnyProject)), roles) if !roles.has_in_any_project(role) => {
                    Err(roles.missing_role_error(role, ""))
                }
                (Some((role, RoleScope::Cluster)), roles) => roles.require(role, None),
                _ => Ok(()),
            };
        if self.raft.read(check_role).is_err() {
            // Another node might have granted the role a moment ago, so catch up with the leader and check again.
            Box::pin(self.confirm_state_is_current()).await.ok();
            self.raft.read(check_role).inspect_err(
                |_| tracing::info!(actor = %caller.actor, what = call_name, "refused: the caller lacks the role"),
            )?;
        }
        Ok(authorized)
    }
}

impl Caller {
    /// Checks that this kind of caller can have the permission `P`, without looking at roles. `call_name` appears in errors.
    ///
    /// # Errors
    /// Fails if this kind of caller never has the permission.
    fn authorize_by_kind<P: RequiredPermission>(&self, call_name: &str) -> Result<Authorized<P>, ApiError> {
        let Self { actor, spki } = self.clone();
        if !caller_kind_can_have(&actor, P::PERMISSION) {
            return Err(ApiError::Denied(format!("{actor} may not call {call_name}")));
        }
        Ok(Authorized { actor, spki, permission: PhantomData })
    }

    /// Authorizes a call that only other nodes may make.
    ///
    /// # Errors
    /// Fails if the caller is not a node.
    pub(crate) fn authorize_as_node(&self) -> Result<Authorized<Peer>, ApiError> {
        self.authorize_by_kind("methods that are for nodes only")
    }

    /// Checks that the caller is allowed to use the API at all, which includes health checks and reflection.
    ///
    /// # Errors
    /// Fails unless the caller is a user or a node.
    pub(crate) fn check_api_access(&self) -> Result<(), ApiError> {
        if caller_kind_can_have(&self.actor, Permission::Probe) {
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
        let permissions_of = |actor: &str| {
            let caller = Caller { actor: actor.parse().unwrap(), spki: [0; 32] };
            [
                caller.check_api_access().is_ok(),
                caller.authorize_by_kind::<Read>("a test call").is_ok(),
                caller.authorize_by_kind::<Operate>("a test call").is_ok(),
                caller.authorize_by_kind::<Administer>("a test call").is_ok(),
                caller.authorize_by_kind::<Peer>("a test call").is_ok(),
            ]
        };
        assert_eq!(permissions_of("user/alice"), [true, true, true, true, false]);
        assert_eq!(permissions_of("node/2"), [true, true, false, false, true]);
        assert_eq!(permissions_of("host/0123456789"), [false; 5]);
        assert_eq!(permissions_of("system"), [false; 5]);
    }
}
