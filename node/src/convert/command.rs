//! Converts API requests to the commands that are proposed to Raft. Each public function is named after the request that it
//! converts; none of them carries the request out.

use stratavore_model::command::{
    AdoptRunner, CordonHost, CreateProject, CreateToken, Joiner, Kill, LAUNCH_COUNT_MAX, LabelHost, Launch,
    RedeemToken, RemoveHost, Restart, RevokeToken, Selector, SetQuota, SetResourceQuotas,
};
use stratavore_model::quota::Resource;
use stratavore_model::session::run::{Conversation, LimitOrder};
use stratavore_model::{Command, HostId, NodeAddresses, Rejected, RunnerId, RunnerName};
use stratavore_proto::v1;

use crate::convert::{id, runner, token, user};

pub fn create_project(request: v1::CreateProjectRequest) -> Result<Command, Rejected> {
    Ok(Command::CreateProject(CreateProject {
        name: id::parse("name", &request.name)?,
        path: request.path,
        command: request.command,
        agent: request.agent,
        max_runners: request.max_runners,
        max_memory_bytes: request.max_memory_bytes,
        time_zone: request.time_zone,
        repository: request.repository.map(super::repository::from_proto).transpose()?,
    }))
}

pub fn set_quota(request: &v1::SetQuotaRequest) -> Result<Command, Rejected> {
    // If the request does not say which quota it sets, it sets the project's maximum number of runners.
    if request.quota.is_empty() {
        let project = id::parse("project", &request.project)?;
        return Ok(Command::SetQuota(SetQuota { project, max_runners: request.max_runners }));
    }
    // The limits on runners, CPU and memory, in this order. Only the limit that the request selects is `Some`.
    let limits = Resource::ALL.map(|kind| (kind.name() == request.quota).then_some(request.amount));
    match (id::parse_optional("project", &request.project)?, limits) {
        (_, [None, None, None]) => {
            let advice =
                "use max-runners, max-cpu or max-memory; to limit model tokens per day, set a budget";
            Err(Rejected::bad_argument("quota", "there is no such quota", advice))
        }
        (Some(project), [Some(runners), ..]) => {
            Ok(Command::SetQuota(SetQuota { project, max_runners: runners.try_into().unwrap_or(u32::MAX) }))
        }
        // Either a project's limit on CPU or memory, or, if `project` is `None`, any limit for the whole cluster.
        (project, [runners, cpu_milli, memory_bytes]) => {
            // `configured` is set only for a change that comes from the configuration file.
            let set = SetResourceQuotas { project, runners, cpu_milli, memory_bytes, configured: None };
            Ok(Command::SetResourceQuotas(set))
        }
    }
}

/// Converts a launch and generates random ids for its runners. The state machine later checks that these ids are unused.
pub fn launch(request: v1::LaunchRunnersRequest) -> Result<Command, Rejected> {
    parse_launch(request).map(Command::Launch)
}

pub(crate) fn runner_ids(count: usize) -> Result<Vec<RunnerId>, Rejected> {
    let ids = (0..count).map(|_| id::random().map(RunnerId::from_random)).collect::<Result<_, _>>();
    ids.map_err(|error| randomness_failure(&error))
}

/// Like [`launch`], but does not wrap the result in a [`Command`].
pub(crate) fn parse_launch(request: v1::LaunchRunnersRequest) -> Result<Launch, Rejected> {
    let count = usize::try_from(request.count.max(1)).unwrap_or(usize::MAX);
    if count > LAUNCH_COUNT_MAX {
        return Err(Rejected::bad_argument(
            "count",
            format!("{count} runners exceed the limit of {LAUNCH_COUNT_MAX} per launch"),
            "launch them in several steps",
        ));
    }
    let project = id::parse("project", &request.project)?;
    let name = parse_runner_name(&request.name, count)?;
    let mut spec = runner::spec_from_proto(request.spec.unwrap_or_default())?;
    if let Some(session) = &mut spec.session {
        session.run.action =
            request.action.and_then(|action| super::change::action_from_proto(*action)).map(Box::new);
        let resume = request.resume.unwrap_or_default();
        if resume.fresh {
            session.run.conversation = Conversation::Fresh;
        }
        if resume.cost_limit_micro_usd.is_some() {
            session.run.cost_limit = LimitOrder::Replace;
        }
    }
    Ok(Launch {
        project,
        ids: runner_ids(count)?,
        name,
        spec,
        // Whether to refuse the launch if its runners would have to wait for quota or for a host.
        no_queue: request.no_queue,
    })
}

/// Parses the name for the runners of a launch. No runner may be named "all". A launch of several runners appends a number
/// to each name, so "all" is refused only if `count` is 1.
fn parse_runner_name(name: &str, count: usize) -> Result<Option<RunnerName>, Rejected> {
    if name == "all" && count == 1 {
        let message = "a runner cannot have the name \"all\": `kill` takes that word to mean every runner";
        return Err(Rejected::bad_argument("name", message, "choose another --name"));
    }
    id::parse_optional("name", name)
}

pub fn kill(request: v1::KillRunnersRequest) -> Result<Command, Rejected> {
    let selector = match (request.runners.is_empty(), request.project.as_str(), request.all) {
        (false, "", false) => Selector::Runners(request.runners),
        (true, "", true) => Selector::All,
        (true, project, false) if !project.is_empty() => Selector::Project(id::parse("project", project)?),
        _ => {
            return Err(Rejected::bad_argument(
                "runners",
                "exactly one of runners, project and all must be given",
                "select runners by name, select a project, or select all runners",
            ));
        }
    };
    Ok(Command::Kill(Kill { selector, force: request.force }))
}

/// Converts a request to adopt a runner, that is, to assign it to a project. After a restore from a backup, hosts can have
/// runners that the cluster has no record of, and these need to be adopted.
pub fn adopt(request: v1::AdoptRunnerRequest) -> Result<Command, Rejected> {
    let project = id::parse("project", &request.project)?;
    let runner_count = 1;
    let name = parse_runner_name(&request.name, runner_count)?;
    Ok(Command::AdoptRunner(AdoptRunner { runner: request.runner, project, name }))
}

pub fn restart(request: v1::RestartRunnerRequest) -> Command {
    Command::Restart(Restart { runner: request.runner })
}

/// Converts a request to cordon or uncordon a host.
pub fn cordon(request: v1::SetHostCordonRequest) -> Command {
    Command::CordonHost(CordonHost { host: request.host, cordoned: request.cordoned })
}

pub fn label(request: v1::LabelHostRequest) -> Command {
    Command::LabelHost(LabelHost { host: request.host, set: request.set, remove: request.remove })
}

pub fn remove_host(request: v1::RemoveHostRequest) -> Command {
    Command::RemoveHost(RemoveHost { host: request.host, force: request.force })
}

/// Converts a request for a join token. Two fields have similar names: `request.role` is the kind of joiner (host, node or
/// user), and `request.roles` are the permissions that a user gets.
pub fn create_token(request: v1::CreateTokenRequest) -> Result<Command, Rejected> {
    if request.roles.is_some() && request.role() != v1::Role::User {
        return Err(Rejected::bad_argument(
            "roles",
            "only people have roles",
            "use --role user, or leave out --as and --project",
        ));
    }
    Ok(Command::CreateToken(CreateToken {
        id: id::parse("token_id", &request.token_id)?,
        role: token::role_from_proto(request.role)?,
        ttl_ms: request.ttl_ms,
        roles: request.roles.as_ref().map(user::parse_roles).transpose()?.map(Into::into),
        uses: request.uses,
        labels: request.labels,
        secret_sha256: id::parse_sha256("secret_sha256", &request.secret_sha256)?,
    }))
}

pub fn revoke_token(request: &v1::RevokeTokenRequest) -> Result<Command, Rejected> {
    Ok(Command::RevokeToken(RevokeToken { id: id::parse("token_id", &request.token_id)? }))
}

/// Converts a request to join the cluster with a join token. `secret_sha256` is the hash of the token's secret, and `spki` is
/// the hash of the joiner's public key.
pub fn redeem_token(
    request: v1::JoinRequest,
    secret_sha256: [u8; 32],
    spki: [u8; 32],
) -> Result<Command, Rejected> {
    let joiner = match v1::Role::try_from(request.role) {
        Ok(v1::Role::Host) => Joiner::Host {
            id: match id::parse_optional("host_id", &request.host_id)? {
                Some(id) => id,
                None => id::random().map(HostId::from_random).map_err(|error| randomness_failure(&error))?,
            },
            name: id::parse_optional("name", &request.name)?,
            labels: request.labels,
            slots: request.slots,
        },
        Ok(v1::Role::User) => Joiner::User { name: id::parse_optional("name", &request.name)? },
        Ok(v1::Role::Node) => {
            let Some(v1::NodeAddress { grpc, quic, raft, join, .. }) = request.node else {
                return Err(Rejected::bad_argument(
                    "node",
                    "a node must say where it listens",
                    "join with `stratavored join`",
                ));
            };
            let addresses = NodeAddresses { grpc, quic, raft, join };
            Joiner::Node { addresses, version: request.version, max_version: request.max_version }
        }
        Ok(v1::Role::Unspecified | v1::Role::Api) | Err(_) => {
            return Err(Rejected::bad_argument(
                "role",
                "role is missing",
                "send the role for which the token was created",
            ));
        }
    };
    let token = id::parse("token_id", &request.token_id)?;
    Ok(Command::RedeemToken(RedeemToken { token, secret_sha256, spki, joiner }))
}

fn randomness_failure(error: &id::NoRandomness) -> Rejected {
    Rejected::new(
        stratavore_model::Code::InternalError,
        error.to_string(),
        "look at the node's log and try another node",
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_launch_gets_one_fresh_id_per_runner() {
        let request = v1::LaunchRunnersRequest { project: "p".into(), count: 3, ..Default::default() };
        let Command::Launch(first) = launch(request.clone()).unwrap() else { panic!("not a launch") };
        let Command::Launch(second) = launch(request.clone()).unwrap() else { panic!("not a launch") };
        assert_eq!(first.ids.len(), 3);
        assert!(first.ids.iter().all(|id| !second.ids.contains(id)));
        let zero = v1::LaunchRunnersRequest { count: 0, ..request.clone() };
        let Command::Launch(single) = launch(zero).unwrap() else { panic!("not a launch") };
        assert_eq!(single.ids.len(), 1, "a count of 0 means one runner");
        assert!(launch(v1::LaunchRunnersRequest { count: u32::MAX, ..request }).is_err());
    }

    #[test]
    fn a_kill_names_exactly_one_kind_of_target() {
        let none = v1::KillRunnersRequest::default();
        assert!(kill(none.clone()).is_err());
        assert!(kill(v1::KillRunnersRequest { all: true, ..none.clone() }).is_ok());
        assert!(kill(v1::KillRunnersRequest { all: true, project: "p".into(), ..none.clone() }).is_err());
        assert!(
            kill(v1::KillRunnersRequest { runners: vec!["a".into()], all: true, ..none.clone() }).is_err()
        );
        assert!(kill(v1::KillRunnersRequest { project: "p".into(), ..none }).is_ok());
    }

    #[test]
    fn a_joining_node_must_say_where_it_listens() {
        let request = v1::JoinRequest { role: v1::Role::Node as i32, ..Default::default() };
        let rejected = redeem_token(request.clone(), [0; 32], [0; 32]).unwrap_err();
        assert_eq!(rejected.field.as_deref(), Some("node"));
        let node = Some(v1::NodeAddress { raft: "10.0.0.1:50053".into(), ..Default::default() });
        let request = v1::JoinRequest { node, token_id: "0123456789".into(), ..request };
        let command = redeem_token(request, [0; 32], [0; 32]).unwrap();
        assert!(matches!(command, Command::RedeemToken(RedeemToken { joiner: Joiner::Node { .. }, .. })));
    }
}
