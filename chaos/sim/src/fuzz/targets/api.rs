//! Fuzzes requests from users and joining machines, through to their effect on the cluster.

use prost::{Message, Oneof};
use stratavore_model::{Actor, Command, Entry, NodeId, Rejected};
use stratavore_node::sans_io::requests;
use stratavore_proto::v1;

use super::cluster::{CLUSTER, kind_of};
use crate::fuzz::{Form, Target, hash};

pub(super) const TARGET: Target = Target {
    name: "api",
    about: "requests -> commands -> state: a refusal names the field, and no invariant breaks",
    form: Form::Protobuf,
    run,
    examples,
};

#[derive(Clone, PartialEq, Message)]
struct AnyRequest {
    #[prost(oneof = "Request", tags = "1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 11, 12, 13")]
    request: Option<Request>,
}

#[derive(Clone, PartialEq, Oneof)]
#[allow(clippy::large_enum_variant, reason = "there is one at a time")]
enum Request {
    #[prost(message, tag = "1")]
    CreateProject(v1::CreateProjectRequest),
    #[prost(message, tag = "2")]
    SetQuota(v1::SetQuotaRequest),
    #[prost(message, tag = "3")]
    Launch(v1::LaunchRunnersRequest),
    #[prost(message, tag = "4")]
    Kill(v1::KillRunnersRequest),
    #[prost(message, tag = "5")]
    Adopt(v1::AdoptRunnerRequest),
    #[prost(message, tag = "6")]
    Restart(v1::RestartRunnerRequest),
    #[prost(message, tag = "7")]
    Cordon(v1::SetHostCordonRequest),
    #[prost(message, tag = "8")]
    Label(v1::LabelHostRequest),
    #[prost(message, tag = "9")]
    RemoveHost(v1::RemoveHostRequest),
    #[prost(message, tag = "10")]
    CreateToken(v1::CreateTokenRequest),
    #[prost(message, tag = "11")]
    RevokeToken(v1::RevokeTokenRequest),
    #[prost(message, tag = "12")]
    Join(v1::JoinRequest),
    #[prost(message, tag = "13")]
    List(v1::ListRunnersRequest),
}

fn run(input: &[u8]) -> u64 {
    let Ok(AnyRequest { request: Some(request) }) = AnyRequest::decode(input) else { return 0 };
    let actor = if matches!(request, Request::Join(_)) {
        Actor::Node(NodeId(1))
    } else {
        let user = CLUSTER.state.users().next().map(|user| Actor::User(user.name.clone()));
        user.unwrap_or_else(|| panic!("the stored log has no user"))
    };
    match command(request) {
        Ok(Some(command)) => {
            let mut cluster = CLUSTER.clone();
            let entry = Entry { actor, request_id: None, at: cluster.state.now(), term: None, command };
            let reply = cluster.apply(&entry);
            cluster.check_against(&CLUSTER.state);
            kind_of(&entry, &reply)
        }
        Ok(None) => 1,
        Err(rejected) => {
            assert!(!rejected.message.is_empty(), "the refusal has no message: {rejected:?}");
            hash(rejected.code.as_str().as_bytes()) ^ hash(rejected.field.unwrap_or_default().as_bytes())
        }
    }
}

/// Converts a request to its command; `None` for a request that only reads.
fn command(request: Request) -> Result<Option<Command>, Rejected> {
    Ok(Some(match request {
        Request::CreateProject(request) => requests::create_project(request)?,
        Request::SetQuota(request) => requests::set_quota(&request)?,
        Request::Launch(request) => requests::launch(request)?,
        Request::Kill(request) => requests::kill(request)?,
        Request::Adopt(request) => requests::adopt(request)?,
        Request::Restart(request) => requests::restart(request),
        Request::Cordon(request) => requests::cordon(request),
        Request::Label(request) => requests::label(request),
        Request::RemoveHost(request) => requests::remove_host(request),
        Request::CreateToken(request) => requests::create_token(request)?,
        Request::RevokeToken(request) => requests::revoke_token(&request)?,
        Request::Join(request) => requests::redeem_token(request, [7; 32], [8; 32])?,
        Request::List(request) => {
            requests::filter_from_proto(request.filter)?.resolve(&CLUSTER.state)?;
            return Ok(None);
        }
    }))
}

fn examples() -> Vec<Vec<u8>> {
    let state = &CLUSTER.state;
    let project = state.projects().next().map(|project| project.name.to_string()).unwrap_or_default();
    let host = CLUSTER.host().name.to_string();
    let runner = state.runners_on(CLUSTER.host().id).next().map(|runner| runner.id.to_string());
    let runner = runner.unwrap_or_default();
    let token = state.tokens().next().map(|token| token.id.to_string()).unwrap_or_default();
    let spec = v1::RunnerSpec {
        command: vec!["sh".into()],
        env: vec![v1::EnvVar { name: "A".into(), value: "1".into() }],
        labels: [("zone".into(), "a".into())].into(),
        slots: 1,
        on_disconnect: v1::OnDisconnect::Stop as i32,
        restart: v1::RestartPolicy::OnFailure as i32,
        ..Default::default()
    };
    let launch = v1::LaunchRunnersRequest {
        project: project.clone(),
        count: 2,
        spec: Some(spec),
        ..Default::default()
    };
    let create = v1::CreateProjectRequest {
        name: "fresh".into(),
        path: "/srv".into(),
        command: vec!["run".into()],
        max_runners: 3,
        ..Default::default()
    };
    let filter = v1::RunnerFilter { project: project.clone(), states: vec![1, 2], ..Default::default() };
    let join = v1::JoinRequest {
        token_id: token.clone(),
        role: v1::Role::Host as i32,
        name: "newcomer".into(),
        slots: 2,
        ..Default::default()
    };
    let examples = [
        Request::CreateProject(create),
        Request::SetQuota(v1::SetQuotaRequest {
            project: project.clone(),
            max_runners: 1,
            ..Default::default()
        }),
        Request::Launch(launch),
        Request::Kill(v1::KillRunnersRequest {
            runners: vec![runner.clone()],
            force: true,
            ..Default::default()
        }),
        Request::Kill(v1::KillRunnersRequest { project, ..Default::default() }),
        Request::Restart(v1::RestartRunnerRequest { runner, ..Default::default() }),
        Request::Cordon(v1::SetHostCordonRequest {
            host: host.clone(),
            cordoned: true,
            ..Default::default()
        }),
        Request::Label(v1::LabelHostRequest {
            host: host.clone(),
            set: [("gpu".into(), "1".into())].into(),
            remove: vec!["zone".into()],
            ..Default::default()
        }),
        Request::RemoveHost(v1::RemoveHostRequest { host, force: true, ..Default::default() }),
        Request::CreateToken(v1::CreateTokenRequest {
            token_id: "0123456789".into(),
            role: v1::Role::User as i32,
            ttl_ms: 60_000,
            secret_sha256: vec![7; 32].into(),
            ..Default::default()
        }),
        Request::RevokeToken(v1::RevokeTokenRequest { token_id: token, ..Default::default() }),
        Request::Join(join),
        Request::List(v1::ListRunnersRequest { filter: Some(filter), ..Default::default() }),
    ];
    examples.map(|request| AnyRequest { request: Some(request) }.encode_to_vec()).to_vec()
}
