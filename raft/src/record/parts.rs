//! Protobuf conversions for the types that occur inside several commands, rows or events. The types are documented in the `model` crate.
//!
//! `numbered!` stores an enum as a number, `scalar!` stores a value by two conversion functions, and `message!` lists the fields of a
//! struct, where `a: b` means that the field `a` is called `b` in the message. In `X as Y`, `Y` is the stored type. The string in
//! `numbered!` names the enum in error messages. The macros are in `fields.rs`.

use std::collections::BTreeMap;

use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, message, numbered, scalar};

numbered!(model::OnDisconnect as OnDisconnect, "disconnect policy", [Keep, Stop]);
numbered!(model::command::NodeNote as NodeNote, "note of a node", [Quarantined, Rebuilt, ClockOff]);
numbered!(model::RestartPolicy as RestartPolicy, "restart policy", [Never, OnFailure, Always]);
numbered!(
    model::RunnerState as RunnerState,
    "runner state",
    [Pending, Starting, Running, Paused, Stopping, Terminated, Failed]
);
numbered!(model::session::Workspace as Workspace, "workspace", [Auto, Path, Worktree, Scratch]);
numbered!(model::parking::Reason as ParkReason, "reason of parking", [Preempted, Memory, Budget]);
numbered!(model::Fence as Fence, "fence", [Unknown, PidNamespace, Cgroup, Weak]);
numbered!(model::Role as TokenRole, "token role", [Node, Host, User]);
numbered!(model::bearer::BearerKind as BearerKind, "kind of bearer", [Token, Link, Device]);
numbered!(model::role::UserRole as UserRole, "role", [Viewer, Developer, Operator, Admin]);
numbered!(model::HostState as HostState, "host state", [Joined, Ready, Unreachable, Removed]);
numbered!(
    model::Lost as LostReason,
    "reason of a loss",
    [HostUnreachable, NotListed, HostRebooted, HostRemoved]
);
numbered!(model::LeaseBound as LeaseBound, "bound of a lease", [Unbounded, Bounding, Bounded]);
scalar!(model::Isolation as bool: |level: &Self| *level == Self::User, |isolated: bool| Ok(isolated.into()));

message!(model::role::Roles as Roles { global, projects });
message!(model::Epoch as Epoch { incarnation, index });
message!(model::EventId as EventId { incarnation, index, ordinal });
message!(model::NodeAddresses as NodeAddresses { grpc, quic, raft, join });
message!(model::LeaseSettings as LeaseNumbers { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms });
message!(model::RunnerSpec as RunnerSpec {
    command, env, workdir, tty, slots, cpu_milli, memory_bytes, labels, host, on_disconnect, hold_ms, restart,
    rows, cols, session, no_stdin, priority, together, max_runtime_ms, god, token_limit, file, constraints,
    isolation: isolated, parent
});
message!(model::Parent as Parent { runner, sessions });
message!(model::ProjectFile as ProjectFile {
    quotas: Quotas { runners: max_runners, cpu_milli: max_cpu_milli, memory_bytes: max_memory_bytes },
    tokens_per_day, description, model, max_tokens
});
message!(model::constraints::Constraints as Constraints {
    group, spread, resources, shared, tolerations, require, forbid, prefer, avoid
});
scalar!(model::constraints::Group as String: |group: &Self| group.as_str().to_owned(), |name| Ok(Self::named(name)));
scalar!(model::constraints::Condition as String: ToString::to_string, |text: String| {
    text.parse().map_err(|_| RecordError::Invalid("condition"))
});
message!(model::SessionSpec as SessionSpec { id, resumes, agent, chat, workspace, needs, home, message, origin });
message!(model::session::Origin as Origin { scope, end, turn });
message!(model::session::Point as Point { epoch, offset });
message!(model::session::Summary as SessionSummary {
    activity, detail, until_ms, own_id, title, model, turns, last_sentence, input_tokens, output_tokens,
    cache_tokens, files_changed, checkpoint, checkpoint_turn, checkpoint_bytes, checkpoint_at_ms,
    left_out, tree, port, problem, has_side_data: apart, closed, attached, task
});
message!(model::Exit as Exit {
    code, signal, reason, core_dumped, oom_killed, user_cpu_ms, system_cpu_ms, max_rss_bytes, leftovers, detail
});
message!(model::HostFacts as HostFacts { slots, cpu_milli, memory_bytes, features, fence });
message!(model::Covered as Covered { runner, epoch });
message!(model::RelayCursor as RelayCursor { upto, held });
message!(model::Held as HeldKey { key, first });

/// A user's role in each project.
impl Field for BTreeMap<model::ProjectName, model::role::UserRole> {
    type Pb = BTreeMap<String, i32>;

    fn put(&self) -> Self::Pb {
        self.iter().map(|(project, role)| (project.store(), role.store())).collect()
    }

    fn take(field: Self::Pb, _: &'static str) -> Result<Self, RecordError> {
        field.into_iter().map(|(project, role)| Ok((Stored::load(project)?, Stored::load(role)?))).collect()
    }
}

/// An environment variable.
impl Stored for (String, String) {
    type Pb = pb::EnvVar;

    fn store(&self) -> pb::EnvVar {
        pb::EnvVar { name: self.0.clone(), value: self.1.clone() }
    }

    fn load(stored: pb::EnvVar) -> Result<Self, RecordError> {
        Ok((stored.name, stored.value))
    }
}

/// One start (epoch) for each of several runners. It is stored as a list of `Covered`, which is such a pair.
impl Field for BTreeMap<model::RunnerId, model::Epoch> {
    type Pb = Vec<pb::Covered>;

    fn put(&self) -> Self::Pb {
        self.iter().map(|(&runner, &epoch)| model::Covered { runner, epoch }.store()).collect()
    }

    fn take(field: Self::Pb, name: &'static str) -> Result<Self, RecordError> {
        let covered = Vec::<model::Covered>::take(field, name)?;
        Ok(covered.into_iter().map(|covered| (covered.runner, covered.epoch)).collect())
    }
}
