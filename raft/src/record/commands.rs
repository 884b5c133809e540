//! Maps every replicated command to its protobuf message in `record.proto`. The Raft log stores commands in that form. To add a
//! command, add an entry to the `commands!` list below.
//!
//! In the field lists below, a plain `a` is a field with the same name in the Rust struct and in the message. `a: b` is the
//! struct's field `a`, which the message calls `b`. This file only pairs up names. Their meanings are documented with the
//! commands, in `model/src/command/`.
//!
//! [`Stored`] converts a value to its protobuf form (`store`) and back (`load`). [`Field`] does the same for a field of a
//! message (`put` and `take`). The macro `message!` implements the conversions for a struct, and `choice!` for an enum that is
//! stored as a `oneof`.

use model::command::{EventRetention, Joiner, Observation, Placement, Selector};
use model::{Command, Entry};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message};

/// Implements the conversions for each listed command, and for the enum `Command` that holds one of them. The enum has one more
/// variant, `Batch`, whose conversions are defined separately in this file.
macro_rules! commands {
    ($($name:ident { $($fields:tt)* })* ; $($renamed:ident as $stored:ident { $($renamed_fields:tt)* })*) => {
        $(message!(model::command::$renamed as $stored { $($renamed_fields)* });)*
        $(message!(model::command::$name as $name { $($fields)* });)*
        choice!(Command as pb::entry::Command, "command", [$($name,)* Batch] $(, $renamed as $stored)*);
    };
}

commands! {
    InitCluster {
        cluster: cluster_id, nonce, lease, ca_cert_der, ca_key_der, node: node_id, node_addresses, node_spki,
        node_version, admin, admin_spki, version, node_max_version, wants_task_hold
    }
    // `n` is the new incarnation.
    RaiseIncarnation { n, nonce, reason }
    CreateProject { name, path, command, max_runners, agent, max_memory_bytes, time_zone, repository }
    SetQuota { project, max_runners }
    SetResourceQuotas { project, runners, cpu_milli, memory_bytes, configured }
    UpdateProject { project, path, sets_command, command, agent, weight, time_zone, isolation | isolated, sandbox, repository, tells_overlaps, gathers_evidence, reviewer, unsandboxed_tasks }
    RemoveProject { project }
    UseTerminal { runner, how }
    SetRoles { user, role, projects, keeps_others }
    RemoveUser { user }
    SignIn { account, secret_token, key, device_name, replaces }
    RecordAccountCheck { user, revision, secret_token, check, grace_ms }
    DecideLogin { browser, code, decision }
    RecordCommandLine { code, command_line }
    CreateSchedule { id, launch, cron, time_zone, first_at: first_at_ms, tasks }
    FireSchedule { id, due_at: due_at_ms, next_at: next_at_ms, runners, file }
    RemoveSchedule { id }
    AddChannel { id, name, destination, preferences, secret_key, replace }
    RemoveChannel { owner, name }
    StopOverdue {}
    AskAboutTask { runner, concern, text }
    WithdrawConcern { question }
    RecoverTask { runner }
    AdvanceSetup { project, wanted_by, launch, refusal }
    OpenQuestion { host, session, epoch, id, asked, subject }
    AnswerQuestion { id, choice, text, through }
    SettleQuestion { host, id, outcome, choice, text }
    AddPolicy { id, project, tool, pattern, allows }
    RemovePolicy { id }
    Launch { project, ids, name, spec, no_queue }
    LaunchTasks { tasks, ids }
    ChooseAttempt { session }
    AcceptTask { session, reason, warnings }
    ArchiveSession { session, is_archived }
    SetProfile { project, is_for_cluster, name, description, options }
    Assign { placements, task_hold_ms }
    Report { host, host_epoch, connection, observations }
    HostConnect { host, boot_id, facts, agent_version, gateway, connection, seen, observations }
    HostUnreachable { host, host_epoch }
    HostReachable { host, host_epoch }
    Kill { selector, force }
    Restart { runner }
    PauseRunner { runner, paused }
    CordonHost { host, cordoned }
    LabelHost { host, set, remove }
    TaintHost { host, add, remove }
    SetResources { host, amounts }
    RemoveHost { host, force }
    SetPool { name, command, webhook, labels, removed_labels, min, max, slots, idle_ms, join_timeout_ms }
    RemovePool { name, force }
    OrderHost { pool, id, secret_sha256 }
    AdvanceOrder { id, step, problem, output }
    CreateToken { id, role, ttl_ms, labels, secret_sha256, roles, uses }
    RevokeToken { id }
    CreateBearer { key, roles, ttl_ms, name }
    // Signs in a browser that has opened a one-time link. `link` and `key` are the hashes of the link's secret and of the
    // browser's new secret.
    AdmitDevice { link, key }
    RevokeBearer { key }
    RedeemToken { token, secret_sha256, spki, joiner }
    RegisterKey { current: present, new }
    SetNodeAddress { node: node_id, addresses, version, max_version }
    Trim { elapsed_ms, events }
    ResetClock { to: to_ms }
    FenceHost { host, host_epoch, waited_ms, runners }
    ConfirmReboot { host, host_epoch, waited_ms, runners }
    DeclareRunnerDead { runner, seen }
    DeclareHostDead { host, seen }
    DrainHost { host, accept_loss }
    RemoveNode { node: node_id }
    Finalize { version }
    Migrate { version }
    SetMaintenance { for_ms }
    ReserveNode { spki }
    AdoptRunner { runner, project, name }
    // Discards events that are not exported to Postgres or RabbitMQ yet. If `end` is true, it discards nothing and turns exporting off.
    DropHistory { end }
    ChangeCa { exposed_at_index: lost_at_index, ca_cert_der, ca_key_der }
    SetSecret { project, name, value, is_plain }
    SetProvider { project, api, settings, key }
    ChargeUsage { host, reports }
    SetBudget { scope, period, unit, amount, action, time_zone, window }
    ResetBudget { scope, period, unit, remove }
    RenewBudgets { period, time_zone, window }
    RestoreBudgets { session, epoch, budgets }
    RecordFoundName { session, name, started_at: started_at_ms }
    DismissRestore {}
    SetPrices { date, text }
    TrimSpending { charges_kept }
    JoinSession { session, epoch, after }
    MoveSession { session, host, accept_loss }
    SendMessages { runner, pieces, how }
    CollectMessages { host, session, epoch, call, is_last }
    WithdrawMessage { session, id }
    RecordNodePresence { node: node_id, is_reachable }
    RecordAction { action, details }
    ConnectForge { project, login, rules, secret_key, since, approved_url }
    DisconnectForge { project }
    RecordPoll { project, cursor, problem, is_alarm, is_poke, default_branch, removed_branch, carried_pull, carried_into }
    PublishSession { session, wording, target, includes_commits }
    AdvancePull { id, project, revision, runner, status, notes, adopts, launch, messages, stops, withdraws, asks, measures }
    RecordOverlaps { session, overlaps }
    Preempt { runner, host, victims }
    RecordQuietTasks { host, runners }
    DeleteSession { session }
    DropSessions { deleted, long_unused: rested }
    AdoptSession { session, definition };

    // These commands have another name in protobuf, which follows `as`.
    StopWaitingForHost as ForgoList { host, waited_ms }
    RevokeKeys as CutKeys { keys }
    // This command records a host's confirmation that the normal deadlines are in force. It is needed after a second host joins
    // (a cluster's only host has no deadlines), and after a maintenance window ends (deadlines are extended during the window).
    MarkLeaseBounded as LeaseBounded { host, host_epoch, maintenance: maintenance_index }
    InitStore as OpenStore {}
    RecordDelivery as NoteDelivery { channel, done, sending, delivered, failure, set_aside }
    // `spki` is the hash of the host's public key.
    RecordForgottenHost as NoteForgotten { host, spki }
    RecordExportProgress as NoteHistory { upto, at: at_ms, bytes_max, relay }
    RecordListenerProgress as NoteListening { channel, last_answer_id: heard, failure }
    RecordNodeEvent as NoteNode { node: node_id, kind: what, text }
    RecordMemoryPressure as NotePressure { host, memory_pressure: memory }
    RecordPrograms as NotePrograms { host, features }
    RecordSessionSummaries as NoteSessions { host, notes }
}

message!(Entry as Entry { actor, request_id, at: at_ms, term, command });
message!(model::command::SessionNote as SessionNote { session, epoch, summary });
message!(Placement as Placement { runner, host });
// A host's report about one runner.
message!(Observation as Observation {
    runner, epoch, rev, state, pid, exit, reason, started_at: started_at_ms, kill_mechanism: fence, stops_after_ms
});
message!(EventRetention as EventRetention { age_ms, count, bytes });

/// Converts the content of `Command::Batch`, which stores several entries as one entry of the Raft log.
impl Stored for Vec<Entry> {
    type Pb = pb::Batch;

    fn store(&self) -> pb::Batch {
        pb::Batch { entries: self.put() }
    }

    fn load(stored: pb::Batch) -> Result<Self, RecordError> {
        Field::take(stored.entries, "entries")
    }
}

/// Converts one element of the command `RevokeKeys`, which revokes public keys. An element is the hash of a key and the key's
/// owner.
impl Stored for (model::SpkiHash, model::Actor) {
    type Pb = pb::CutKey;

    fn store(&self) -> pb::CutKey {
        pb::CutKey { spki: self.0.store(), identity: self.1.store() }
    }

    fn load(stored: pb::CutKey) -> Result<Self, RecordError> {
        Ok((Stored::load(stored.spki)?, Stored::load(stored.identity)?))
    }
}

/// Converts the part of a `Kill` command that selects which runners to stop.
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

/// Converts the description of the host, node or user that joins the cluster with `RedeemToken`.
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
