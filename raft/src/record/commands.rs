//! Maps every replicated command to its message in `record.proto`, which is its form in the Raft log. A new command needs one line here.
//!
//! In the lists below, a plain `a` is a field with the same name in the Rust struct and in the message. `a: b` is the struct's field `a`,
//! which the message calls `b`. The commands and their fields are documented in `model/src/command/`.
//!
//! [`Stored`] converts a value to its protobuf form (`store`) and back (`load`). [`Field`] does the same for a field of a message (`put`
//! and `take`).

use model::command::{EventRetention, Joiner, Observation, Placement, Selector};
use model::{Command, Entry};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message};

/// Implements the conversions for each listed command, and for the enum `Command` that holds one of them.
macro_rules! commands {
    ($($name:ident { $($fields:tt)* })*) => {
        $(message!(model::command::$name as $name { $($fields)* });)*
        choice!(Command as pb::entry::Command, "command", [$($name,)* Batch], StopWaitingForHost as ForgoList);
    };
}

// The message keeps the name that it had in the first release.
message!(model::command::StopWaitingForHost as ForgoList { host, waited_ms });

commands! {
    InitCluster {
        cluster: cluster_id, nonce, lease, ca_cert_der, ca_key_der, node: node_id, node_addresses, node_spki,
        node_version, admin, admin_spki, version, node_max_version
    }
    RaiseIncarnation { n, nonce, reason }
    CreateProject { name, path, command, max_runners, agent, max_memory_bytes, time_zone }
    SetQuota { project, max_runners }
    SetResourceQuotas { project, runners, cpu_milli, memory_bytes, configured }
    UpdateProject { project, path, sets_command, command, agent, weight, time_zone, isolation: isolated }
    RemoveProject { project }
    UseTerminal { runner, how }
    SetRoles { user, role, projects, keeps_others }
    RemoveUser { user }
    CreateSchedule { id, launch, cron, time_zone, first_at: first_at_ms }
    FireSchedule { id, due_at: due_at_ms, next_at: next_at_ms, runners, file }
    RemoveSchedule { id }
    AddChannel { id, name, destination, preferences, secret_key, replace }
    RemoveChannel { owner, name }
    NoteDelivery { channel, done, sending, delivered, failure }
    NoteListening { channel, last_answer_id: heard, failure }
    StopOverdue {}
    OpenQuestion { host, session, epoch, id, asked, subject }
    AnswerQuestion { id, choice, text, through }
    SettleQuestion { host, id, outcome, choice, text }
    AddPolicy { id, project, tool, pattern, allows }
    RemovePolicy { id }
    Launch { project, ids, name, spec, no_queue }
    Assign { placements }
    Report { host, host_epoch, connection, observations }
    HostConnect { host, boot_id, facts, agent_version, gateway, connection, seen, observations }
    HostUnreachable { host, host_epoch }
    HostReachable { host, host_epoch }
    Kill { selector, force }
    Restart { runner }
    CordonHost { host, cordoned }
    LabelHost { host, set, remove }
    TaintHost { host, add, remove }
    SetResources { host, amounts }
    RemoveHost { host, force }
    CreateToken { id, role, ttl_ms, labels, secret_sha256, roles }
    RevokeToken { id }
    CreateBearer { key, roles, ttl_ms, name }
    AdmitDevice { link, key }
    RevokeBearer { key }
    RedeemToken { token, secret_sha256, spki, joiner }
    RegisterKey { present, new }
    SetNodeAddress { node: node_id, addresses, version, max_version }
    Trim { elapsed_ms, events }
    ResetClock { to: to_ms }
    FenceHost { host, host_epoch, waited_ms, runners }
    LeaseBounded { host, host_epoch, maintenance: maintenance_index }
    ConfirmReboot { host, host_epoch, waited_ms, runners }
    DeclareRunnerDead { runner, seen }
    DeclareHostDead { host, seen }
    DrainHost { host }
    RemoveNode { node: node_id }
    Finalize { version }
    SetMaintenance { for_ms }
    ReserveNode { spki }
    CutKeys { keys }
    AdoptRunner { runner, project, name }
    NoteNode { node: node_id, what, text }
    NoteHistory { upto, at: at_ms, bytes_max, relay }
    DropHistory { end }
    ChangeCa { lost_at: lost_at_index, ca_cert_der, ca_key_der }
    NoteForgotten { host, spki }
    SetSecret { project, name, value }
    ChargeUsage { host, reports }
    SetBudget { scope, period, unit, amount, action, time_zone, window }
    ResetBudget { scope, period, unit, remove }
    RenewBudgets { period, time_zone, window }
    SetPrices { date, text }
    TrimSpending { charges_kept }
    OpenStore {}
    JoinSession { session, epoch, after }
    NoteSessions { host, notes }
    NotePrograms { host, features }
    MoveSession { session, host }
    Preempt { runner, host, victims }
    NotePressure { host, memory }
    DeleteSession { session }
    DropSessions { deleted, rested }
    AdoptSession { session }
}

message!(Entry as Entry { actor, request_id, at: at_ms, term, command });
message!(model::command::SessionNote as SessionNote { session, epoch, summary });
message!(Placement as Placement { runner, host });
message!(Observation as Observation {
    runner, epoch, rev, state, pid, exit, reason, started_at: started_at_ms, fence
});
message!(EventRetention as EventRetention { age_ms, count, bytes });

/// The entries of a batch.
impl Stored for Vec<Entry> {
    type Pb = pb::Batch;

    fn store(&self) -> pb::Batch {
        pb::Batch { entries: self.put() }
    }

    fn load(stored: pb::Batch) -> Result<Self, RecordError> {
        Field::take(stored.entries, "entries")
    }
}

/// The hash of a revoked public key, and the key's owner.
impl Stored for (model::SpkiHash, model::Actor) {
    type Pb = pb::CutKey;

    fn store(&self) -> pb::CutKey {
        pb::CutKey { spki: self.0.store(), identity: self.1.store() }
    }

    fn load(stored: pb::CutKey) -> Result<Self, RecordError> {
        Ok((Stored::load(stored.spki)?, Stored::load(stored.identity)?))
    }
}

impl Field for Selector {
    type Pb = Option<pb::kill::Selector>;

    fn put(&self) -> Self::Pb {
        use pb::kill::Selector as Pb;
        Some(match self {
            Self::Runners(selectors) => Pb::Runners(pb::RunnerSelectors { selectors: selectors.clone() }),
            Self::Project(project) => Pb::Project(project.store()),
            Self::All => Pb::All(pb::AllRunners {}),
        })
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        use pb::kill::Selector as Pb;
        Ok(match field.ok_or(RecordError::Unknown("runner selector"))? {
            Pb::Runners(runners) => Self::Runners(runners.selectors),
            Pb::Project(project) => Self::Project(Stored::load(project)?),
            Pb::All(pb::AllRunners {}) => Self::All,
        })
    }
}

impl Field for Joiner {
    type Pb = Option<pb::redeem_token::Joiner>;

    fn put(&self) -> Self::Pb {
        use pb::redeem_token::Joiner as Pb;
        Some(match self {
            Self::Host { id, name, labels, slots } => Pb::Host(pb::JoiningHost {
                id: id.store(),
                name: name.put(),
                labels: labels.clone(),
                slots: *slots,
            }),
            Self::Node { addresses, version, max_version } => Pb::Node(pb::JoiningNode {
                addresses: addresses.put(),
                version: version.clone(),
                max_version: *max_version,
            }),
            Self::User { name } => Pb::User(pb::JoiningUser { name: name.put() }),
        })
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        use pb::redeem_token::Joiner as Pb;
        Ok(match field.ok_or(RecordError::Unknown("kind of joiner"))? {
            Pb::Host(host) => Self::Host {
                id: Stored::load(host.id)?,
                name: Field::take(host.name, "name")?,
                labels: host.labels,
                slots: host.slots,
            },
            Pb::Node(node) => Self::Node {
                addresses: Field::take(node.addresses, "addresses")?,
                version: node.version,
                max_version: node.max_version,
            },
            Pb::User(user) => Self::User { name: Field::take(user.name, "name")? },
        })
    }
}
