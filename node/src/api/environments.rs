//! Lists and clears environments. Only the hosts know them, so each call asks the hosts.

use std::collections::BTreeSet;
use std::time::Duration;

use futures::StreamExt;
use stratavore_model::command::RecordAction;
use stratavore_model::identity::role::{Roles, UserRole};
use stratavore_model::state::query;
use stratavore_model::{Actor, Code, Command, HostId, Isolation, ProjectName, Rejected, State};
use stratavore_proto::v1::{self, EnvironmentsReply, EnvironmentsStream, stream_header};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::id;
use crate::error::ApiError;
use crate::leader::keep_warm;
use crate::peer::environments::keeps_environments;

/// For all hosts together. The command line tries another node after four seconds.
const LIST_TIMEOUT: Duration = Duration::from_secs(3);
const CLEAR_TIMEOUT: Duration = Duration::from_secs(20);
const HOSTS_AT_ONCE: usize = 512;
const ID_BYTES_MAX: usize = 128;

/// A host's name and id.
type Host = (String, HostId);
/// By host. One that has not answered has `None`.
type Answers = Vec<(Host, Option<EnvironmentsReply>)>;

/// Which environments a caller may see and clear.
struct Access {
    roles: Roles,
    person: Actor,
}

impl Access {
    fn has(&self, role: UserRole, project: &str) -> bool {
        self.roles.has(role, project.parse().ok().as_ref())
    }

    fn covers(&self, environment: &v1::Environment) -> bool {
        let serves_caller = environment.person.is_empty() || environment.person == self.person.to_string();
        self.has(if serves_caller { UserRole::Developer } else { UserRole::Operator }, &environment.project)
    }

    /// Joins the hosts' answers, without what is closed to the caller.
    fn merge(&self, mut answers: Answers) -> v1::ListEnvironmentsResponse {
        let mut all = v1::ListEnvironmentsResponse::default();
        answers.sort_by(|one, other| one.0.cmp(&other.0));
        for ((host, _), reply) in answers {
            let Some(reply) = reply else {
                all.silent_hosts.push(host);
                continue;
            };
            let covered = reply.environments.into_iter().filter(|environment| self.covers(environment));
            all.environments
                .extend(covered.map(|environment| v1::Environment { host: host.clone(), ..environment }));
            let problems =
                reply.problems.into_iter().filter(|(project, _)| self.has(UserRole::Developer, project));
            all.problems.extend(problems.map(|(project, problem)| v1::WarmProblem {
                host: host.clone(),
                project,
                problem,
            }));
        }
        all.silent_hosts.dedup();
        all.environments.sort_by(|one, other| (&one.project, &one.id).cmp(&(&other.project, &other.id)));
        all
    }

    /// One request for each host and project, because the caller's role can differ between projects.
    fn clearing_requests(
        &self,
        found: &Answers,
        prefix: &str,
    ) -> Result<Vec<(Host, EnvironmentsStream)>, Rejected> {
        let (mut ids, mut places) = (BTreeSet::new(), BTreeSet::new());
        for (host, reply) in found {
            for environment in
                reply.iter().flat_map(|reply| &reply.environments).filter(|found| self.covers(found))
            {
                ids.insert(&environment.id);
                places.insert((host, &environment.project));
            }
        }
        if !prefix.is_empty() && ids.len() > 1 {
            let message = format!("the ids of {} environments begin with {prefix}", ids.len());
            return Err(Rejected::bad_argument("id", message, "type more of the id; nothing was cleared"));
        }
        let requests = places.into_iter().map(|(host, project)| {
            let person =
                if self.has(UserRole::Operator, project) { String::new() } else { self.person.to_string() };
            (
                host.clone(),
                EnvironmentsStream { project: project.clone(), id: prefix.into(), clears: true, person },
            )
        });
        Ok(requests.collect())
    }
}

fn hosts_to_ask(state: &State, named: &str) -> Result<Vec<Host>, Rejected> {
    if named.is_empty() {
        return Ok(state
            .hosts()
            .filter(|host| keeps_environments(host))
            .map(|host| (host.name.to_string(), host.id))
            .collect());
    }
    let host = query::resolve_host(state, named)?;
    if !keeps_environments(host) {
        let message = format!("host {} keeps no environments, because it has not connected", host.name);
        return Err(Rejected::new(
            Code::NoSuitableHost,
            message,
            "leave out --host, or run `stratavore doctor`",
        ));
    }
    Ok(vec![(host.name.to_string(), host.id)])
}

impl Api {
    pub(crate) async fn list_environments(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListEnvironmentsRequest,
    ) -> Result<v1::ListEnvironmentsResponse, ApiError> {
        let (access, found) = self.find_environments(&caller, &request.project, &request.host, "").await?;
        let mut response = access.merge(found);
        let default_level = Isolation::parse(&self.sessions.config.isolation).unwrap_or_default();
        let shortages = self.raft.read(|state| keep_warm::shortages(state, default_level));
        response
            .problems
            .extend(shortages.into_iter().filter(|short| access.has(UserRole::Developer, &short.project)));
        response.problems.retain(|problem| request.project.is_empty() || problem.project == request.project);
        Ok(response)
    }

    pub(crate) async fn clear_environments(
        &self,
        caller: Authorized<Operate>,
        request: v1::ClearEnvironmentsRequest,
    ) -> Result<v1::ClearEnvironmentsResponse, ApiError> {
        let v1::ClearEnvironmentsRequest { request_id, id, project, all, host } = request;
        if all != (id.is_empty() && project.is_empty()) {
            let message = "it is not clear which environments are meant";
            return Err(Rejected::bad_argument(
                "all",
                message,
                "give an id or a project, or else only `all`",
            )
            .into());
        }
        if id.len() > ID_BYTES_MAX || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
            let next = "run `stratavore environments` to list them";
            return Err(Rejected::bad_argument("id", "that is not the id of an environment", next).into());
        }
        let (access, mut answers) = self.find_environments(&caller, &project, &host, &id).await?;
        let requests = access.clearing_requests(&answers, &id)?;
        let named = [("id", id), ("project", project), ("host", host)];
        let details = named
            .map(|(name, value)| format!("{name}={}", if value.is_empty() { "*" } else { &value }))
            .join(" ");
        // First, so that nothing is cleared without its line in the audit log.
        let audit =
            Command::RecordAction(RecordAction { action: RecordAction::CLEAR_ENVIRONMENTS.into(), details });
        Box::pin(self.propose_and_respond(&caller, &request_id, Ok(audit), |_, _| Some(()))).await?;
        answers.retain(|(_, reply)| reply.is_none());
        answers.extend(self.ask_about_environments(caller.actor(), requests, CLEAR_TIMEOUT).await);
        let v1::ListEnvironmentsResponse { environments, silent_hosts, .. } = access.merge(answers);
        Ok(v1::ClearEnvironmentsResponse { environments, silent_hosts })
    }

    async fn find_environments(
        &self,
        caller: &Authorized<Operate>,
        project: &str,
        host: &str,
        prefix: &str,
    ) -> Result<(Access, Answers), ApiError> {
        let name: Option<ProjectName> = id::parse_optional("project", project)?;
        self.prepare_read(None).await?;
        self.check_project_permission(caller, project)?;
        let (roles, hosts) = self.raft.read(|state| (caller.roles(state).clone(), hosts_to_ask(state, host)));
        let request = EnvironmentsStream { project: project.into(), id: prefix.into(), ..Default::default() };
        let requests = hosts?.into_iter().map(|host| (host, request.clone())).collect();
        let answers = self.ask_about_environments(caller.actor(), requests, LIST_TIMEOUT).await;
        // The environments of a removed project can still be cleared by its name.
        let has_none = answers.iter().flat_map(|(_, reply)| reply).all(|reply| reply.environments.is_empty());
        if let Some(name) = name.filter(|_| has_none) {
            self.raft.read(|state| query::require_project(state, &name).map(|_| ()))?;
        }
        Ok((Access { roles, person: caller.actor().clone() }, answers))
    }

    async fn ask_about_environments(
        &self,
        caller: &Actor,
        requests: Vec<(Host, EnvironmentsStream)>,
        timeout: Duration,
    ) -> Answers {
        let deadline = tokio::time::Instant::now() + timeout;
        let ask = |(host, request): (Host, EnvironmentsStream)| async move {
            let reply = self.environments.ask(host.1, caller, stream_header::Request::Environments(request));
            (host, tokio::time::timeout_at(deadline, reply).await.ok().flatten())
        };
        futures::stream::iter(requests).map(ask).buffer_unordered(HOSTS_AT_ONCE).collect().await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_developer_reaches_shared_and_own_environments_and_an_operator_all() {
        let roles = [("web", UserRole::Developer), ("ops", UserRole::Operator), ("docs", UserRole::Viewer)];
        let projects = roles.map(|(name, role)| (name.parse().unwrap(), role)).into();
        let access =
            Access { roles: Roles { global: None, projects }, person: Actor::User("ann".parse().unwrap()) };
        let ann = access.person.to_string();
        let held = [
            ("a1", "web", ""),
            ("a2", "web", ann.as_str()),
            ("a3", "web", "bob"),
            ("a4", "ops", "bob"),
            ("a5", "docs", ""),
        ];
        let environments = held.map(|(id, project, person)| v1::Environment {
            id: id.into(),
            project: project.into(),
            person: person.into(),
            ..Default::default()
        });
        let reply = EnvironmentsReply {
            environments: environments.into(),
            problems: [("docs".into(), "closed".into())].into(),
        };
        let host = |name: &str| (name.to_owned(), HostId::from_random([1; _]));
        let answers = vec![(host("here"), Some(reply)), (host("away"), None)];

        assert!(access.clearing_requests(&answers, "a").is_err(), "the prefix is ambiguous");
        let requests = access.clearing_requests(&answers, "").unwrap();
        let filters =
            Vec::from_iter(requests.iter().map(|(_, sent)| (sent.project.as_str(), sent.person.as_str())));
        assert_eq!(filters, [("ops", ""), ("web", ann.as_str())]);
        let listed = access.merge(answers);
        assert_eq!(Vec::from_iter(listed.environments.iter().map(|one| one.id.as_str())), ["a4", "a1", "a2"]);
        assert_eq!(listed.silent_hosts, ["away"]);
        assert!(listed.problems.is_empty());
    }
}
