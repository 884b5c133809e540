//! Tests that every Raft command, row and event is unchanged after encoding and decoding. The field values are arbitrary and mean
//! nothing.

mod channel;
mod forge;
mod host;
mod inbox;
mod people;
mod placement;
mod pool;
mod quotas;
mod runner;
mod session;
mod setup;
mod spending;

use std::collections::BTreeMap;
use std::sync::Arc;

use model::command::{
    AdoptRunner, Assign, ChangeCa, ConfirmReboot, CordonHost, CreateToken, DeclareHostDead,
    DeclareRunnerDead, DrainHost, DropHistory, EventRetention, FenceHost, Finalize, HostConnect,
    HostReachable, HostUnreachable, InitCluster, Joiner, Kill, LabelHost, Launch, MarkLeaseBounded, NodeNote,
    Observation, Placement, RaiseIncarnation, RecordExportProgress, RecordForgottenHost, RecordNodeEvent,
    RedeemToken, RegisterKey, RemoveHost, RemoveNode, Report, ReserveNode, ResetClock, Restart, RevokeKeys,
    RevokeToken, Selector, SetMaintenance, SetNodeAddress, SetQuota, StopWaitingForHost, Trim,
};
use model::{Actor, Command, Entry, Epoch, EventId, HostId, Millis, NodeId, Row, RunnerId, TokenId};
use stratavore_model as model;
use uuid::Uuid;

use super::{
    RecordError, decode_entry, decode_event, decode_row, empty_batch, encode_batch, encode_entry,
    encode_event, encode_row,
};

fn runner_id() -> RunnerId {
    RunnerId::from_random([1; 10])
}

fn host_id() -> HostId {
    HostId::from_random([2; 10])
}

fn token_id() -> TokenId {
    TokenId::from_random([3; 10])
}

const EPOCH: Epoch = Epoch { incarnation: 2, index: 77 };
const EVENT: EventId = EventId { incarnation: 2, index: 77, ordinal: 3 };

fn labels() -> model::Labels {
    BTreeMap::from([("zone".into(), "a".into()), ("gpu".into(), String::new())])
}

fn runner_spec() -> model::RunnerSpec {
    model::RunnerSpec {
        command: vec!["claude".into(), "--flag".into()],
        env: vec![("A".into(), "1".into()), ("A".into(), "2".into())],
        workdir: "/srv".into(),
        tty: true,
        rows: 24,
        cols: 80,
        slots: 2,
        cpu_milli: 1500,
        memory_bytes: 1 << 40,
        labels: labels(),
        host: "h1".into(),
        on_disconnect: model::OnDisconnect::Stop,
        hold_ms: 9,
        restart: model::RestartPolicy::OnFailure,
        session: Some(session::session_spec()),
        no_stdin: true,
        constraints: Some(placement::sample_constraints()),
        priority: -3,
        together: true,
        exemption: "why".into(),
        isolation: model::Isolation::Container,
        image: "node:22".into(),
        unattended: true,
        needs_docker: true,
        max_runtime_ms: 4,
        token_limit: 5,
        parent: Some(session::parent()),
        file: Some(quotas::project_file()),
    }
}

fn sample_exit() -> model::Exit {
    model::Exit {
        code: Some(-1),
        signal: Some(0),
        reason: "exited".into(),
        core_dumped: true,
        oom_killed: true,
        user_cpu_ms: 1,
        system_cpu_ms: 2,
        max_rss_bytes: 3,
        leftovers: vec!["77 sleep".into()],
        detail: "d".into(),
    }
}

fn observation() -> Observation {
    Observation {
        runner: runner_id(),
        epoch: EPOCH,
        rev: 5,
        state: model::RunnerState::Failed,
        pid: 4242,
        exit: Some(sample_exit()),
        reason: "why".into(),
        started_at: Some(Millis(0)),
        kill_mechanism: model::KillMechanism::PidNamespace,
        stops_after_ms: 7,
    }
}

fn addresses() -> model::NodeAddresses {
    model::NodeAddresses { grpc: "a:1".into(), quic: "a:2".into(), raft: "a:3".into(), join: "a:4".into() }
}

fn cluster_commands() -> Vec<Command> {
    let lease = model::LeaseSettings { ttl_ms: 1, renew_ms: 2, kill_grace_ms: 3, hold_ms: 4, hold_max_ms: 5 };
    let revoked_keys = vec![([4; 32], Actor::Host(host_id())), ([5; 32], Actor::Node(NodeId(7)))];
    vec![
        Command::InitCluster(Box::new(InitCluster {
            wants_task_hold: true,
            cluster: "0123456789abcdef".parse().unwrap(),
            nonce: [9; 16],
            lease,
            ca_cert_der: vec![1, 2],
            ca_key_der: model::SecretBytes::new(vec![3, 4]),
            node: NodeId(1),
            node_addresses: addresses(),
            node_spki: [5; 32],
            node_version: "0.1".into(),
            admin: "admin".parse().unwrap(),
            admin_spki: [6; 32],
            version: 7,
            node_max_version: 8,
        })),
        Command::RaiseIncarnation(RaiseIncarnation { n: 4, nonce: [8; 16], reason: "r".into() }),
        Command::RegisterKey(RegisterKey { current: [1; 32], new: [2; 32] }),
        Command::SetNodeAddress(SetNodeAddress {
            node: NodeId(7),
            addresses: addresses(),
            version: "v".into(),
            max_version: 9,
        }),
        Command::RemoveNode(RemoveNode { node: NodeId(7) }),
        Command::Finalize(Finalize { version: 3 }),
        Command::Migrate(stratavore_model::command::Migrate { version: 3 }),
        Command::SetMaintenance(SetMaintenance { for_ms: 4 }),
        Command::DismissRestore(model::command::DismissRestore {}),
        Command::RecordFoundName(model::command::RecordFoundName {
            session: Uuid::max(),
            name: "n".into(),
            started_at: Millis(5),
        }),
        Command::AdoptRunner(AdoptRunner {
            runner: "r".into(),
            project: "p".parse().unwrap(),
            name: Some("n".parse().unwrap()),
        }),
        Command::ReserveNode(ReserveNode { spki: [3; 32] }),
        Command::RecordNodeEvent(RecordNodeEvent {
            node: NodeId(7),
            kind: NodeNote::ClockOff,
            text: "t".into(),
        }),
        Command::RevokeKeys(RevokeKeys { keys: revoked_keys }),
        Command::Trim(Trim { elapsed_ms: 6, events: EventRetention { age_ms: 1, count: 2, bytes: 3 } }),
        Command::ResetClock(ResetClock { to: Millis(12) }),
        Command::RecordExportProgress(RecordExportProgress {
            upto: EVENT,
            at: Millis(3),
            bytes_max: 4,
            relay: Some(cursor()),
        }),
        Command::DropHistory(DropHistory { end: true }), // `end` turns the export of events off.
        Command::ChangeCa(ChangeCa {
            exposed_at_index: 13,
            ca_cert_der: vec![14],
            ca_key_der: model::SecretBytes::new(vec![15]),
        }),
        // Records a host that is missing from the backup from which the cluster was restored.
        Command::RecordForgottenHost(RecordForgottenHost { host: host_id(), spki: [16; 32] }),
    ]
}

/// How far the events have been exported to RabbitMQ. `held` lists the runners, hosts and projects whose events RabbitMQ refuses.
fn cursor() -> model::RelayCursor {
    model::RelayCursor { upto: EVENT, held: vec![model::Held { key: "k".into(), first: EVENT }] }
}

fn runner_commands() -> Vec<Command> {
    let launch = |name: Option<&str>| {
        Command::Launch(Launch {
            project: "p".parse().unwrap(),
            ids: vec![runner_id(), RunnerId::from_random([4; 10])],
            name: name.map(|name| name.parse().unwrap()),
            spec: runner_spec(),
            no_queue: true,
        })
    };
    let kill = |selector| Command::Kill(Kill { selector, force: true });
    let report =
        Report { host: host_id(), host_epoch: EPOCH, connection: 3, observations: vec![observation()] };
    vec![
        quotas::create_project(),
        quotas::set_resource_quotas(),
        Command::SetQuota(SetQuota { project: "p".parse().unwrap(), max_runners: 9 }),
        launch(None),
        launch(Some("n")),
        Command::Assign(Assign {
            placements: vec![Placement { runner: runner_id(), host: host_id() }],
            task_hold_ms: Some(45_000),
        }),
        Command::Report(report),
        kill(Selector::Runners(vec!["a".into(), "b".into()])),
        kill(Selector::Project("p".parse().unwrap())),
        kill(Selector::All),
        Command::Restart(Restart { runner: "r".into() }),
    ]
}

fn host_and_token_commands() -> Vec<Command> {
    let facts = model::HostFacts {
        slots: 1,
        cpu_milli: 2,
        memory_bytes: 3,
        features: vec!["cgroup2".into()],
        kill_mechanism: model::KillMechanism::Weak,
    };
    let redeem = |joiner| {
        Command::RedeemToken(RedeemToken { token: token_id(), secret_sha256: [7; 32], spki: [8; 32], joiner })
    };
    let connect = HostConnect {
        host: host_id(),
        boot_id: "b".into(),
        facts,
        agent_version: "0.1".into(),
        gateway: NodeId(1),
        connection: 9,
        seen: Some(EPOCH),
        observations: vec![observation()],
    };
    vec![
        Command::HostConnect(connect),
        Command::HostUnreachable(HostUnreachable { host: host_id(), host_epoch: EPOCH }),
        Command::HostReachable(HostReachable { host: host_id(), host_epoch: EPOCH }),
        Command::CordonHost(CordonHost { host: "h".into(), cordoned: true }),
        Command::LabelHost(LabelHost { host: "h".into(), set: labels(), remove: vec!["x".into()] }),
        Command::RemoveHost(RemoveHost { host: "h".into(), force: true }),
        Command::CreateToken(CreateToken {
            id: token_id(),
            role: model::Role::User,
            ttl_ms: 5,
            labels: labels(),
            secret_sha256: [7; 32],
            roles: Some(Arc::default()),
            uses: Some(2),
        }),
        Command::RevokeToken(RevokeToken { id: token_id() }),
        redeem(Joiner::Host { id: host_id(), name: Some("h".parse().unwrap()), labels: labels(), slots: 8 }),
        redeem(Joiner::Node { addresses: addresses(), version: "v".into(), max_version: 2 }),
        redeem(Joiner::User { name: None }),
    ]
}

/// `MarkLeaseBounded` records that a host will kill its runners if it loses contact for too long, so that fencing it is safe. It
/// is refused for a cluster's only host, which keeps its runners running. Its field `maintenance` is the log index at which the
/// latest maintenance began, as of the time when the host confirmed its deadlines for killing the runners.
fn host_failure_commands() -> Vec<Command> {
    let runners = vec![model::FencedRun { runner: runner_id(), epoch: EPOCH }];
    let later = Epoch { index: 78, ..EPOCH };
    let fence_host = FenceHost { host: host_id(), host_epoch: later, waited_ms: 5, runners: runners.clone() };
    vec![
        Command::FenceHost(fence_host),
        Command::MarkLeaseBounded(MarkLeaseBounded { host: host_id(), host_epoch: EPOCH, maintenance: 8 }),
        Command::ConfirmReboot(ConfirmReboot { host: host_id(), host_epoch: later, waited_ms: 6, runners }),
        Command::StopWaitingForHost(StopWaitingForHost { host: host_id(), waited_ms: 7 }),
        Command::DeclareRunnerDead(DeclareRunnerDead { runner: "r".into(), seen: None }),
        Command::DeclareHostDead(DeclareHostDead { host: "h".into(), seen: Some(EPOCH) }),
        Command::DrainHost(DrainHost { host: "h".into(), accept_loss: false }),
    ]
}

fn entry_for_command(command: Command) -> Entry {
    Entry {
        actor: Actor::Host(host_id()),
        request_id: Some(Uuid::from_u128(77)),
        at: Millis(u64::MAX),
        term: Some(0),
        command,
    }
}

#[test]
fn every_command_round_trips() {
    let mut commands = cluster_commands();
    commands.extend(runner_commands());
    commands.extend(host_and_token_commands());
    commands.extend(host_failure_commands());
    let mut names: Vec<&str> = commands.iter().map(Command::name).collect();
    names.dedup();
    assert_eq!(names.len(), 44, "expected every kind of command except `Batch`: {names:?}");
    commands.push(Command::Batch(commands.iter().cloned().map(entry_for_command).collect()));
    for command in commands {
        let entry = entry_for_command(command);
        assert_eq!(decode_entry(encode_entry(&entry)).unwrap(), entry);
        let minimal = Entry { request_id: None, term: None, actor: Actor::System, ..entry };
        assert_eq!(decode_entry(encode_entry(&minimal)).unwrap(), minimal);
    }
}

#[test]
fn joining_encoded_entries_gives_the_same_bytes_as_encoding_a_batch_command() {
    let entries: Vec<Entry> =
        runner_commands().into_iter().chain(cluster_commands()).map(entry_for_command).collect();
    let encoded_entries: Vec<_> = entries.iter().map(encode_entry).collect();
    for at in [Millis(0), Millis(u64::MAX)] {
        let batch = Entry { command: Command::Batch(entries.clone()), ..empty_batch(at) };
        assert_eq!(encode_batch(at, encoded_entries.iter()), encode_entry(&batch));
    }
}

fn token_row(state: model::TokenState) -> Row {
    Row::from(model::TokenRecord {
        id: token_id(),
        role: model::Role::Host,
        secret_sha256: [1; 32],
        labels: labels(),
        created_at: Millis(2),
        expires_at: Millis(3),
        created_by: Actor::System,
        state,
        roles: None,
        uses: Some(model::identity::token::Uses { allowed: 3, taken: 1 }),
    })
}

fn remembered_request_row(reply: model::StoredReply) -> Row {
    Row::from(model::DedupRecord {
        actor: Actor::Node(NodeId(1)),
        request_id: Uuid::from_u128(2),
        payload: [3; 32],
        at: Millis(4),
        reply,
    })
}

fn miscellaneous_rows() -> Vec<Row> {
    vec![
        Row::Cluster(Arc::new(model::ClusterRecord {
            id: "0123456789abcdef".parse().unwrap(),
            incarnation: model::Incarnation { n: 2, nonce: [1; 16] },
            created_at: Millis(1),
            lease: model::LeaseSettings::default(),
            ca_cert_der: vec![1],
            ca_key_der: model::SecretBytes::new(vec![2]),
            version: 3,
            next_node: NodeId(4),
            raised_at_index: 5,
            lost_period: Some(model::LostPeriod { since: Millis(3), until: Millis(4), is_dismissed: true }),
            maintenance: Some(model::Maintenance {
                until: Millis(6),
                extension_ms: 7,
                begun_at_index: 8,
                automatic: true,
            }),
            former_cas: vec![model::FormerCa {
                ca_cert_der: vec![9],
                ca_key_der: model::SecretBytes::new(vec![10]),
                until: Millis(11),
            }],
            ca_exposed_at_index: 12,
            has_store: false,
            resources: [("licence".into(), 5)].into(),
            began_with_roles: true,
            began_with_task_hold: true,
            quotas: quotas::project_file().quotas,
            configured_quotas: "q".into(),
        })),
        Row::Clock(model::ClockRecord { now: Millis(1), retention_now: Millis(2), dedup_floor: Millis(3) }),
        Row::from(model::NodeRecord {
            is_unreachable: true,
            id: NodeId(1),
            addresses: addresses(),
            spki: [1; 32],
            version: "v".into(),
            joined_at: Millis(2),
            removed: true,
            max_version: 3,
        }),
        Row::Key(model::KeyRecord {
            bearer: Some(Arc::new(model::identity::bearer::Bearer {
                kind: model::identity::bearer::BearerKind::Device,
                name: "n".into(),
                created_by: Actor::System,
                expires_at: Millis(9),
            })),
            spki: [1; 32],
            identity: Actor::Host(host_id()),
            registered_at: Millis(2),
            token: Some(token_id()),
            removed: true,
        }),
        quotas::project_row(),
        event_segment_row(None),
        event_segment_row(Some(model::ChainRecord { before: [8; 32], head: [9; 32] })),
        Row::from(model::ExportRecord {
            upto: EVENT,
            at: Millis(1),
            bytes_max: 2,
            alarmed: true,
            dropped: Some(EVENT),
            relay: Some(cursor()),
        }),
    ]
}

fn event_segment_row(chain: Option<model::ChainRecord>) -> Row {
    let (first, last) = (EVENT, EVENT);
    Row::Segment(model::SegmentRecord { first, last, count: 1, bytes: 2, newest: Millis(3), chain })
}

#[test]
fn every_row_round_trips() {
    use model::{StoredReply, TokenState};
    let used = TokenState::Used { spki: [4; 32], identity: Actor::Host(host_id()), at: Millis(5) };
    let states = [TokenState::Unused, used, TokenState::Revoked { at: Millis(6) }];
    let replies = [
        StoredReply::Done,
        StoredReply::Project("p".parse().unwrap()),
        StoredReply::Launched { runners: vec![runner_id()], count: 3, queued: "quota_reached".into() },
        StoredReply::Stopping { runners: vec![runner_id()], count: 1 },
        StoredReply::Restarted(runner_id()),
        StoredReply::Host(host_id()),
        StoredReply::Token(token_id()),
    ];
    let mut rows = miscellaneous_rows();
    rows.extend(session::sample_rows());
    rows.extend(forge::sample_rows());
    rows.extend(pool::sample_rows());
    rows.push(channel::sample_row());
    rows.extend(people::rows());
    rows.extend(inbox::sample_rows());
    rows.extend(spending::sample_rows());
    rows.push(Row::from(host::full_row()));
    rows.push(Row::from(runner::full_row()));
    rows.push(Row::from(runner::sparse_row()));
    rows.extend(states.map(token_row));
    rows.extend(replies.map(remembered_request_row));
    let mut tables: Vec<model::Table> = rows.iter().map(Row::table).collect();
    tables.sort_unstable();
    tables.dedup();
    assert_eq!(tables, model::Table::ALL, "the test must include at least one row of each table");
    for row in rows {
        assert_eq!(decode_row(&encode_row(&row)).unwrap(), row);
    }
}

#[test]
fn every_kind_of_event_round_trips() {
    for kind in model::EventKind::ALL {
        let event = model::RecordedEvent {
            exit_code: Some(4),
            signal: Some(11),
            id: EVENT,
            at: Millis(1),
            actor: Actor::User("u".parse().unwrap()),
            kind: *kind,
            project: Some("p".parse().unwrap()),
            runner: Some(runner_id()),
            epoch: Some(EPOCH),
            host: Some(host_id()),
            host_name: Some("h".parse().unwrap()),
            reason: "r".into(),
            audit: None,
            link: None,
        };
        assert_eq!(decode_event(&encode_event(&event)).unwrap(), event);
        let audit = model::AuditRecord {
            verb: "kill".into(),
            arguments: "runner=all".into(),
            outcome: "done".into(),
        };
        let event = model::RecordedEvent { audit: Some(audit.into()), link: Some([7; 32]), ..event };
        assert_eq!(decode_event(&encode_event(&event)).unwrap(), event);
    }
}

#[test]
fn p22_data_from_a_newer_version_is_refused_not_skipped() {
    // Rule P22 is in docs/internals/protocol.md. These bytes encode a row with protobuf field number 900, which no version uses yet.
    assert_eq!(decode_row(&[0xa2, 0x38, 0x00]), Err(RecordError::Unknown("table")));
    let mut stored = super::Stored::store(&runner::full_row());
    stored.state = 99; // No runner state has this number.
    let row = stratavore_proto::raft::Row { row: Some(stratavore_proto::raft::row::Row::Runner(stored)) };
    let bytes = prost::Message::encode_to_vec(&row);
    assert_eq!(decode_row(&bytes), Err(RecordError::Unknown("runner state")));
}
