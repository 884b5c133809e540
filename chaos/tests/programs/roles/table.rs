//! Calls every RPC in every role and compares the outcome with the table in `docs/reference/roles.md`.

use std::collections::BTreeMap;

use prost::Message;
use prost::encoding::{message, string};
use prost_types::{DescriptorProto, FileDescriptorSet, MethodDescriptorProto};
use stratavore_chaos::api;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::inbox::ASKING_SCRIPT;
use stratavore_proto::v1;
use tonic::Code;

use super::{person, project_with_session, words};

const RANKS: [&str; 6] = ["none", "viewer", "developer", "operator", "admin", "nodes"];

fn rank(role: &str) -> Option<usize> {
    RANKS.iter().position(|known| *known == role)
}

/// Maps each RPC to the lowest role that may call it, and the scope in which that role is needed.
fn table() -> BTreeMap<&'static str, (usize, &'static str)> {
    let (_, section) = include_str!("../../../../docs/reference/roles.md").split_once("## Requests").unwrap();
    let rows = section.lines().filter_map(|line| {
        let [_, role, place, names, _] = line.split('|').map(str::trim).collect::<Vec<_>>()[..] else {
            return None;
        };
        let needs = (rank(role)?, place);
        Some(names.split(' ').map(move |name| (name, needs)))
    });
    rows.flatten().collect()
}

/// Encodes a request whose fields refer to the project `web` wherever possible. If it is authorized, it changes nothing that
/// later requests need: either it is incomplete in some other way, or it targets the pending runner `waits`.
fn request(
    shape: &DescriptorProto,
    session: &str,
    schedule: &str,
    (question, policy): (&str, &str),
) -> Vec<u8> {
    let mut out = Vec::new();
    for field in &shape.field {
        let tag = field.number().try_into().unwrap();
        let text = match (shape.name(), field.name()) {
            (_, "request_id") => uuid::Uuid::new_v4().to_string(),
            (_, "project" | "projects") | ("CreateProjectRequest" | "ListProjectsRequest", "name") => {
                "web".into()
            }
            (_, "scope") => "project:web".into(),
            (_, "schedule") => schedule.into(),
            (_, "question") => question.into(),
            (_, "policy") => policy.into(),
            (_, "runner") => "waits".into(),
            (_, "session" | "session_id") | ("ContinueTaskRequest", "task") => session.into(),
            (_, "user") | ("MoveSessionRequest", "host") => "nobody".into(),
            ("SetRolesRequest", "role") => "viewer".into(),
            (_, "filter") => {
                message::encode(
                    tag,
                    &v1::RunnerFilter { project: "web".into(), ..Default::default() },
                    &mut out,
                );
                continue;
            }
            _ => continue,
        };
        string::encode(tag, &text, &mut out);
    }
    with_further_fields(shape, session, out)
}

fn with_further_fields(shape: &DescriptorProto, session: &str, mut out: Vec<u8>) -> Vec<u8> {
    // Concatenated protobuf messages are merged when decoded, so this adds fields to the request.
    out.extend(match shape.name() {
        "KillRunnersRequest" => {
            let request_id = uuid::Uuid::new_v4().to_string();
            return v1::KillRunnersRequest {
                request_id,
                runners: vec!["waits".into(), "nobody".into()],
                ..Default::default()
            }
            .encode_to_vec();
        }
        "LaunchRunnersRequest" => {
            v1::LaunchRunnersRequest { name: "waits".into(), ..Default::default() }.encode_to_vec()
        }
        "ContinueTaskRequest" => {
            v1::ContinueTaskRequest { model: Some(String::new()), ..Default::default() }.encode_to_vec()
        }
        "SetRolesRequest" => v1::SetRolesRequest { keeps_others: true, ..Default::default() }.encode_to_vec(),
        "CreateScheduleRequest" => {
            let launch = v1::LaunchRunnersRequest {
                request_id: uuid::Uuid::new_v4().to_string(),
                project: "web".into(),
                ..Default::default()
            };
            v1::CreateScheduleRequest { launch: Some(launch), at_unix_ms: 1 << 44, ..Default::default() }
                .encode_to_vec()
        }
        "PreviewLaunchRequest" => {
            let launch = v1::LaunchRunnersRequest { project: "web".into(), ..Default::default() };
            v1::PreviewLaunchRequest { launches: vec![launch], ..Default::default() }.encode_to_vec()
        }
        "LaunchTasksRequest" => {
            let launch = v1::LaunchRunnersRequest {
                project: "web".into(),
                name: "waits".into(),
                ..Default::default()
            };
            v1::LaunchTasksRequest { launches: vec![launch], ..Default::default() }.encode_to_vec()
        }
        "StoreRequest" => v1::StoreRequest {
            key: Some(v1::StoreKey { scope: session.into(), ..Default::default() }),
            ..Default::default()
        }
        .encode_to_vec(),
        "AttachRequest" => {
            let open = v1::AttachOpen { runner: "waits".into(), ..Default::default() };
            v1::AttachRequest { message: Some(v1::attach_request::Message::Open(open)) }.encode_to_vec()
        }
        "TunnelRequest" => {
            let open = v1::TunnelOpen { session_id: session.into(), ..Default::default() };
            v1::TunnelRequest { message: Some(v1::tunnel_request::Message::Open(open)) }.encode_to_vec()
        }
        _ => Vec::new(),
    });
    out
}

/// A user who is logged in with one role.
pub(super) struct Person {
    pub(super) context: std::path::PathBuf,
    /// The options that were passed to `token create`.
    pub(super) options: String,
    /// The user's role was removed after the login, regardless of `options`.
    pub(super) has_no_role: bool,
}

pub(super) struct Outcome {
    pub(super) is_denied: bool,
    pub(super) said: String,
}

/// Sends an encoded request to a method of a service.
pub(super) type Ask = Box<dyn Fn(&str, &MethodDescriptorProto, Vec<u8>) -> Outcome>;

#[test]
fn every_request_is_open_to_the_roles_that_the_manual_names_and_to_no_other() {
    let runtime = api::runtime();
    walk(&LocalFarm::start(), |person| {
        let (channel, runtime) = (runtime.block_on(api::connect(&person.context)).unwrap(), runtime.clone());
        let ask: Ask = Box::new(move |service, method, request| {
            let path = format!("/stratavore.v1.{service}/{}", method.name());
            // A user who has just lost a role loses the connection too.
            let answer = eventually(&path, SOON, || {
                match runtime.block_on(api::open(channel.clone(), &path, request.clone().into())) {
                    Err(broken) if std::error::Error::source(&broken).is_some() => Err(broken),
                    answer => Ok(answer),
                }
            });
            let is_denied = answer.as_ref().is_err_and(|status| status.code() == Code::PermissionDenied);
            Outcome { is_denied, said: format!("{:?}", answer.map_err(|status| status.message().to_owned())) }
        });
        vec![("gRPC", ask)]
    });
}

/// Calls every method in every role, through each of the named clients that `ways` returns for a user.
pub(super) fn walk(farm: &LocalFarm, ways: impl Fn(&Person) -> Vec<(&'static str, Ask)>) {
    let session = project_with_session(farm, "web");
    farm.project("other");
    farm.running("web", &words("--name asks --workspace scratch --agent acp"), &ASKING_SCRIPT);
    farm.cli(&["send", "asks", "true\n"]).ok();
    let question = farm.await_question("asks", "true");
    farm.cli(&words("launch web --name waits --label nowhere=yes -- cat")).ok();
    let files = FileDescriptorSet::decode(stratavore_proto::DESCRIPTORS).unwrap().file;
    let files: Vec<_> = files.iter().filter(|file| file.package() == "stratavore.v1").collect();
    let shape = |name: &str| {
        files
            .iter()
            .flat_map(|file| &file.message_type)
            .find(|shape| name.rsplit('.').next() == Some(shape.name()))
            .unwrap()
    };
    let services =
        files.iter().flat_map(|file| &file.service).filter(|service| service.name() != "JoinService");
    let methods: Vec<_> = services
        .flat_map(|service| service.method.iter().map(move |method| (service.name(), method)))
        .collect();
    let (table, mut wrong) = (table(), Vec::new());
    let missing: Vec<_> =
        methods.iter().map(|(_, method)| method.name()).filter(|name| !table.contains_key(name)).collect();
    assert!(
        missing.is_empty() && table.len() == methods.len(),
        "docs/reference/roles.md lacks {missing:?}, or names too many"
    );

    for (role, held_in) in
        RANKS[..5].iter().flat_map(|role| ["other", "web", "all"].map(|place| (*role, place)))
    {
        let (name, only) = (
            format!("{role}-{held_in}"),
            if held_in == "all" { String::new() } else { format!("--project {held_in}") },
        );
        let options = format!("--as {} {only}", role.replace("none", "viewer"));
        let context = person(farm, &name, &options);
        if role == "none" {
            farm.cli(&["users", "set", &name, "--as", "none"]).ok();
        }
        let schedule =
            text(&farm.cli(&words("launch web --at 9d -o json -- cat")).ok().items("ScheduleList")[0], "id");
        let policy = farm.cli(&words("inbox policy add allow --project web --tool None -o json")).ok();
        let policy = text(&policy.items("PolicyList")[0], "id");
        for (way, ask) in ways(&Person { context, options, has_no_role: role == "none" }) {
            for (service, method) in &methods {
                let (needed, place) = table[method.name()];
                let in_scope = held_in == "all" || place == "any" || (place, held_in) == ("project", "web");
                let Outcome { is_denied, said } = ask(
                    service,
                    method,
                    request(shape(method.input_type()), &session, &schedule, (&question, &policy)),
                );
                if is_denied == (in_scope && rank(role) >= Some(needed)) {
                    wrong.push(format!("{name} by {way}, {}: {said}", method.name()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}
