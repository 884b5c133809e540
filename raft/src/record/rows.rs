//! Maps the rows of the replicated state to and from protobuf. The types and their fields are documented in the `model` crate.
//!
//! The macros are defined in `fields.rs`. `choice!` maps an enum to a protobuf `oneof`; its string argument names the `oneof` in
//! errors. `message!(Struct as Message { … })` maps a struct to a protobuf message, and lists the fields in these forms:
//!
//! - `a` is a field with the same name in both.
//! - `a: b` is called `a` in the struct and `b` in the message.
//! - `a: T { c: d }` flattens the nested struct `a` of type `T`: its field `c` is the message's field `d`.
//!
//! Some fields have two unrelated names, as in `requested_host: wish`. The protobuf message then still uses the field's older
//! name.
//!
//! The trait [`Stored`] converts a whole value: `store` converts to protobuf, and `load` converts back. The trait [`Field`] does
//! the same for a value that is a field of a message, with `put` and `take`.

use model::{Row, StoredReply, TokenState, Want};
use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, choice, message};

choice!(
    Row as pb::row::Row,
    "table",
    [
        Cluster, Clock, Node, User, Host, Key, Token, Project, Runner, Dedup, Segment, History, Session,
        Secret, Schedule, Spending, Question, Policy, Channel, Mailbox, Forge, Pull, Pool, Order, Profile,
        Outcome
    ]
);

impl Stored for Row {
    type Pb = pb::Row;

    fn store(&self) -> pb::Row {
        pb::Row { row: self.put() }
    }

    fn load(stored: pb::Row) -> Result<Self, RecordError> {
        Field::take(stored.row, "row")
    }
}

message!(model::ClusterRecord as ClusterRow {
    id, incarnation: Incarnation { n: incarnation, nonce: nonce }, created_at: created_at_ms, lease, ca_cert_der,
    ca_key_der, version, next_node, raised_at_index, lost_period, maintenance, former_cas, ca_exposed_at_index: ca_lost_at_index,
    has_store, began_with_roles, began_with_task_hold, resources, configured_quotas,
    quotas: Quotas { runners: max_runners, cpu_milli: max_cpu_milli, memory_bytes: max_memory_bytes }
});
message!(model::Maintenance as Maintenance { until: until_ms, extension_ms: hold_ms, begun_at_index: at_index, automatic });
message!(model::LostPeriod as LostPeriod { since: since_ms, until: until_ms, is_dismissed });
message!(model::FormerCa as FormerCa { ca_cert_der, ca_key_der, until: until_ms });
message!(model::ClockRecord as ClockRow { now: now_ms, retention_now: age_ms, dedup_floor: dedup_floor_ms });
message!(model::NodeRecord as NodeRow { id, addresses, spki, version, joined_at: joined_at_ms, removed, max_version, is_unreachable });
message!(model::UserRecord as UserRow { name, created_at: created_at_ms, removed, roles, demotions, sign_on, suspension });
message!(model::KeyRecord as KeyRow { spki, identity, registered_at: registered_at_ms, token, removed, bearer });
message!(model::identity::bearer::Bearer as Bearer { kind, name, created_by, expires_at: expires_at_ms });
message!(model::runner::schedule::ScheduleRecord as ScheduleRow {
    id, project, count, name, spec, no_queue, created_by, cron, time_zone, next_at: next_at_ms, runners, skipped,
    tasks
});
message!(model::inbox::QuestionRecord as QuestionRow {
    id, session, session_name, runner, epoch, host, project, started_by, asked, asked_at: asked_at_ms, answer, closed,
    concern
});
message!(model::inbox::QuestionContent as Asked { kind, tool, text, truncated, choices, hidden });
message!(model::inbox::Answer as QuestionAnswer { choice, text, by, through, at: at_ms });
message!(model::inbox::Closed as QuestionClosed { because, at: at_ms });
message!(model::inbox::PolicyRecord as PolicyRow {
    id, project, tool, pattern, allows, created_by, created_at: created_at_ms
});
message!(model::ProjectRecord as ProjectRow {
    name, path, command, max_runners, created_at: created_at_ms, names_given, agent, weight, served_at: served_at_ms,
    max_cpu_milli, max_memory_bytes, time_zone, file, isolation | isolated, sandbox, repository, tells_overlaps, gathers_evidence, reviewer,
    unsandboxed_tasks, setup,
    needs_test_reports, needs_check_port,
    needs_services
});

// `covered` lists the runners that a fence has declared dead.
message!(model::HostRecord as HostRow {
    id, name, state, labels, slots, cpu_milli, memory_bytes, features, kill_mechanism: fence, boot_id, previous_boot_id, host_epoch,
    connection, gateway, cordoned, spki, joined_at: joined_at_ms, since: since_ms, agent_version,
    ended_host_epoch: fenced, covered, rebooted, lease, is_runner_list_missing: unlisted, draining, cloned,
    unknown_runners: strangers, resources, taints, memory_pressure, quiet_tasks, unsaved_session, unsaved_runs
});
message!(model::HostLease as HostLease { ttl_ms, bound, max_extension_ms: widened_ms });
message!(model::Reboot as Reboot { old, at });

message!(model::RunnerRecord as RunnerRow {
    id, name, project, spec, state, lost, want: stop_wanted, restart_wanted, admitted,
    queued: QueuePlace { index: queued_index, ordinal: queued_ordinal }, epoch, host, pinned, rev, pid,
    kill_mechanism: fence, exit,
    reason, created_at: created_at_ms, started_at: started_at_ms, ended_at: ended_at_ms, created_by, request_id, ordinal,
    stop_request_id, restarts, settled, on_disconnect, hold_ms, retry, placed_in_incarnation: launched_in, earlier,
    run_details: marks
});
message!(model::Retry as Retry {
    attempts, not_before: not_before_ms, placed_at: placed_at_ms, last, involuntary_restarts: setbacks
});
message!(model::session::parking::Parked as Parked { reason, room_for, request });
message!(model::EarlierBoot as EarlierBoot { host_epoch, max_extension_ms: widened_ms, might_lack_deadline });
message!(model::PastStart as LastStart { epoch, host, exit });

message!(model::SessionRecord as SessionRow {
    id, name, project, spec, created_by, runner, resume_point: joint, requested_host: wish, summary,
    created_at: created_at_ms, left_behind, former_variables,
    active_at: active_at_ms, losses: losses_ms, deleted, loss_accepted_for, resumed_by, allowed_hosts, overlaps,
    step, has_succeeded, fences,
    task: TaskRecord {
        kind: is_task, result: result, kept_acceptance: kept_acceptance, dismissed_warnings: dismissed_warnings, is_archived: is_archived,
        check_runs: check_runs, earlier_pulls: earlier_pulls, request: request, branch: branch,
        lacks_setup: lacks_setup, late_warnings: late_warnings, kept_stop: kept_stop, plan_part: plan_part
    }
});
message!(model::session::ResumePoint as Joint { epoch, host, after, at: at_ms });
message!(model::pool::UnsavedRun as UnsavedRun { session, epoch, name });
message!(model::session::losses::Fence as SessionFence { host, at: at_ms });
message!(model::session::variables::FormerVariables as FormerVariables { person, env });
message!(model::session::mailbox::Mailbox as MailboxRow { session, messages });
message!(model::profile::ProfileRecord as ProfileRow { holder, name, description, options, set_by, set_at: set_at_ms });
message!(model::SecretRecord as SecretRow { holder, name, secret_value, set_at: set_at_ms, is_plain, is_scoped, provider });
message!(model::identity::secret::ProviderSettings as ProviderSettings { url, model, uses_bearer, context_window });
message!(model::TokenRecord as TokenRow {
    id, role, secret_sha256, labels, created_at: created_at_ms, expires_at: expires_at_ms, created_by, state, roles, uses
});
message!(model::identity::token::Uses as TokenUses { allowed, taken });
message!(model::DedupRecord as DedupRow { actor, request_id, payload, at: at_ms, reply });
message!(model::SegmentRecord as SegmentRow { first, last, count, bytes, newest: newest_ms, chain });
message!(model::ChainRecord as Chain { before, head });
message!(model::ExportRecord as HistoryRow { upto, at: at_ms, bytes_max, alarmed, dropped, relay });

/// `Want` says whether a runner should run or stop. An absent field means that it should run.
impl Field for Want {
    type Pb = Option<pb::StopWanted>;

    fn put(&self) -> Self::Pb {
        match self {
            Self::Run => None,
            Self::Stop { force } => Some(pb::StopWanted { force: *force }),
        }
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        Ok(field.map_or(Self::Run, |pb::StopWanted { force }| Self::Stop { force }))
    }
}

/// `RunDetails` holds optional facts about a runner's current run, such as the end of its allowed run time (`deadline`) or a
/// reboot of its host (`boot`). In Stratavore's first release, a runner's row had no such field. A row from that release must
/// still encode to the same bytes, so the field is left out when no fact is set.
impl Field for model::RunDetails {
    type Pb = Option<pb::Marks>;

    fn put(&self) -> Self::Pb {
        let Self {
            is_moving,
            killed_in_incarnation,
            boot,
            deadline,
            overdue,
            share,
            parked,
            nominated,
            is_paused,
            awaits_predecessors,
        } = self;
        (!self.is_empty()).then(|| pb::Marks {
            moves: *is_moving,
            killed_in: *killed_in_incarnation,
            boot: boot.put(),
            deadline_ms: deadline.put(),
            overdue: *overdue,
            share_cpu_milli: share.cpu_milli,
            share_memory_bytes: share.memory_bytes,
            parked: parked.put(),
            nominated: nominated.put(),
            paused: *is_paused,
            awaits_predecessors: *awaits_predecessors,
        })
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        let Some(pb::Marks {
            moves: is_moving,
            killed_in: killed_in_incarnation,
            boot,
            deadline_ms,
            overdue,
            share_cpu_milli,
            share_memory_bytes,
            parked,
            nominated,
            paused: is_paused,
            awaits_predecessors,
        }) = field
        else {
            return Ok(Self::default());
        };
        Ok(Self {
            is_moving,
            killed_in_incarnation,
            boot: Field::take(boot, "boot")?,
            deadline: deadline_ms.map(model::Millis),
            overdue,
            share: model::quota::Share { cpu_milli: share_cpu_milli, memory_bytes: share_memory_bytes },
            parked: Field::take(parked, "parked")?,
            nominated: Field::take(nominated, "nominated")?,
            is_paused,
            awaits_predecessors,
        })
    }
}

/// `TokenState` belongs to a one-time token for joining the cluster. `spki` is the hash of the public key that joined with it.
impl Field for TokenState {
    type Pb = Option<pb::token_row::State>;

    fn put(&self) -> Self::Pb {
        use pb::token_row::State as Pb;
        Some(match self {
            Self::Unused => Pb::Unused(pb::TokenUnused {}),
            Self::Used { spki, identity, at } => {
                Pb::Used(pb::TokenUsed { spki: spki.store(), identity: identity.store(), at_ms: at.0 })
            }
            Self::Revoked { at } => Pb::Revoked(pb::TokenRevoked { at_ms: at.0 }),
        })
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        use pb::token_row::State as Pb;
        Ok(match field.ok_or(RecordError::Unknown("token state"))? {
            Pb::Unused(pb::TokenUnused {}) => Self::Unused,
            Pb::Used(used) => Self::Used {
                spki: Stored::load(used.spki)?,
                identity: Stored::load(used.identity)?,
                at: model::Millis(used.at_ms),
            },
            Pb::Revoked(revoked) => Self::Revoked { at: model::Millis(revoked.at_ms) },
        })
    }
}

/// `StoredReply` is the reply to a request, kept in a `Dedup` (deduplication) row so that a retry gets the same reply.
impl Field for StoredReply {
    type Pb = Option<pb::dedup_row::Reply>;

    fn put(&self) -> Self::Pb {
        use pb::dedup_row::Reply as Pb;
        Some(match self {
            Self::Done => Pb::Done(pb::StoredDone {}),
            Self::Project(project) => Pb::Project(project.store()),
            Self::Launched { runners, count, queued } => {
                let (runners, queued) = (runners.put(), queued.clone());
                Pb::Launched(pb::StoredLaunched { runners, count: *count, queued })
            }
            Self::Stopping { runners, count } => {
                Pb::Stopping(pb::StoredStopping { runners: runners.put(), count: *count })
            }
            Self::Restarted(runner) => Pb::Restarted(runner.store()),
            Self::Host(host) => Pb::Host(host.store()),
            Self::Token(token) => Pb::Token(token.store()),
        })
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        use pb::dedup_row::Reply as Pb;
        Ok(match field.ok_or(RecordError::Unknown("stored reply"))? {
            Pb::Done(pb::StoredDone {}) => Self::Done,
            Pb::Project(project) => Self::Project(Stored::load(project)?),
            Pb::Launched(pb::StoredLaunched { runners, count, queued }) => {
                Self::Launched { runners: Field::take(runners, "runners")?, count, queued }
            }
            Pb::Stopping(pb::StoredStopping { runners, count }) => {
                Self::Stopping { runners: Field::take(runners, "runners")?, count }
            }
            Pb::Restarted(runner) => Self::Restarted(Stored::load(runner)?),
            Pb::Host(host) => Self::Host(Stored::load(host)?),
            Pb::Token(token) => Self::Token(Stored::load(token)?),
        })
    }
}
