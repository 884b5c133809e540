//! Protobuf conversions for the types that several stored records share. A record is a Raft command, a row of the replicated
//! state, or an event. The types and their fields are documented in the `model` crate.
//!
//! Three macros from `fields.rs` write most of the conversions. In each, `X as Y` means that the type `X` is stored as `Y`.
//! - `numbered!` stores an enum as a number. The string names the enum in error messages.
//! - `scalar!` takes two functions: the first converts a value to its stored form, and the second converts it back.
//! - `message!` lists the fields of a struct. `a: b` means that the field `a` is called `b` in the message.
//!   `a: T { .. }` means that the fields of the nested struct `a` are stored directly in the message.
//!
//! The rest are written by hand. [`Stored`] converts a value to and from its protobuf form. [`Field`] converts it to and from a
//! field of a generated message, whose type can differ from that form: for example, prost wraps a nested message in an `Option`.

use std::collections::BTreeMap;

use stratavore_model as model;
use stratavore_proto::raft as pb;

use super::RecordError;
use super::fields::{Field, Stored, Widened, message, numbered, scalar};

numbered!(model::OnDisconnect as OnDisconnect, "disconnect policy", [Keep, Stop]);
numbered!(model::command::NodeNote as NodeNote, "node note", [Quarantined, Rebuilt, ClockOff, Alert]);
numbered!(model::RestartPolicy as RestartPolicy, "restart policy", [Never, OnFailure, Always]);
numbered!(
    model::RunnerState as RunnerState,
    "runner state",
    [Pending, Starting, Running, Paused, Stopping, Terminated, Failed]
);
numbered!(model::session::Workspace as Workspace, "workspace", [Auto, Path, Worktree, Scratch]);
numbered!(model::session::parking::Reason as ParkReason, "park reason", [Preempted, Memory, Budget]);
numbered!(model::KillMechanism as Fence, "fence", [Unknown, PidNamespace, Cgroup, Weak]);
numbered!(model::Role as TokenRole, "token role", [Node, Host, User]);
numbered!(model::identity::bearer::BearerKind as BearerKind, "bearer kind", [Token, Link, Device]);
numbered!(model::identity::role::UserRole as UserRole, "role", [Viewer, Developer, Operator, Admin]);
numbered!(model::HostState as HostState, "host state", [Joined, Ready, Unreachable, Removed]);
numbered!(
    model::LostReason as LostReason,
    "lost reason",
    [HostUnreachable, NotListed, HostRebooted, HostRemoved]
);
numbered!(model::LeaseBound as LeaseBound, "lease bound", [Unbounded, Bounding, Bounded]);
impl Widened for model::Isolation {
    type Later = i32;
    type Earlier = bool;

    fn put_both(&self) -> (i32, bool) {
        let level = match self {
            Self::Process => pb::Isolation::Unspecified,
            Self::User => pb::Isolation::User,
            Self::Sandbox => pb::Isolation::Sandbox,
            Self::Container => pb::Isolation::Container,
        };
        (level.into(), *self != Self::Process)
    }

    fn take_either(number: i32, isolated: bool) -> Result<Self, RecordError> {
        match pb::Isolation::try_from(number).map_err(|_| RecordError::Unknown("isolation"))? {
            pb::Isolation::Unspecified => Ok(isolated.into()),
            pb::Isolation::User => Ok(Self::User),
            pb::Isolation::Sandbox => Ok(Self::Sandbox),
            pb::Isolation::Container => Ok(Self::Container),
        }
    }
}

impl Widened for Option<model::Isolation> {
    type Later = i32;
    type Earlier = Option<bool>;

    fn put_both(&self) -> (i32, Option<bool>) {
        let (number, isolated) = self.unwrap_or_default().put_both();
        (number, self.is_some().then_some(isolated))
    }

    fn take_either(number: i32, isolated: Option<bool>) -> Result<Self, RecordError> {
        isolated.map(|isolated| model::Isolation::take_either(number, isolated)).transpose()
    }
}

message!(model::identity::role::Roles as Roles { global, projects });
message!(model::Epoch as Epoch { incarnation, index });
message!(model::EventId as EventId { incarnation, index, ordinal });
message!(model::NodeAddresses as NodeAddresses { grpc, quic, raft, join });
message!(model::LeaseSettings as LeaseNumbers { ttl_ms, renew_ms, kill_grace_ms, hold_ms, hold_max_ms });
// `together` means that all runners of one request must get their hosts at the same time.
message!(model::RunnerSpec as RunnerSpec {
    command, env, workdir, tty, slots, cpu_milli, memory_bytes, labels, host, on_disconnect, hold_ms, restart,
    rows, cols, session, no_stdin, priority, together, max_runtime_ms, exemption: god, token_limit, file,
    constraints, isolation | isolated, parent, image, unattended, needs_docker
});
numbered!(model::runner::sandbox::Network as Network, "network", [None, Listed, Open]);
message!(model::runner::sandbox::SandboxRules as SandboxRules { network, allowed, image });
message!(model::runner::sandbox::SandboxChange as SandboxChange { network, allow, disallow, image });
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
message!(model::SessionSpec as SessionSpec {
    target, includes_commits, setup, uses_setup,
    preview, id, resumes, agent, chat, workspace, needs, home, origin, repository, inputs, environments,
    checks, publishing, guarded, threads, profile, instructions, has_predecessors, mode, prompt, task_if_checked,
    cost_limit, cost_limit_source: yields_to_cost_limit_of_file, plan, hold: has_default_hold,
    sandbox: has_personal_sandbox,
    old_needs: OldNeeds { test_reports: needs_test_reports, check_port: needs_check_port, services: needs_services },
    run: RunOrders { message: message, action: action, conversation: is_fresh, cost_limit: replaces_cost_limit,
        coding_agent: agent_is_optional, check_run: check_run;
        busy_host: waits_for_busy_host | no_queue }
});
message!(model::workflow::Task as Task { project, name, count, no_queue, spec, after, rivals, rule });
numbered!(model::workflow::ChoiceRule as ChoiceRule, "rule of choice", [Best, First, Manual]);
message!(model::workflow::Step as Step { after, skipped_because, attempt });
message!(model::workflow::Predecessor as Predecessor { id, name, handed });
message!(model::workflow::Handed as Handed { session, epoch, checkpoint, accepted_despite });
message!(model::workflow::Attempt as Attempt { task, name, rule, publishes, is_chosen });
message!(model::repository::ProjectRepository as ProjectRepository { url, branch, keep_warm, is_approved });
message!(model::repository::RepositoryChange as RepositoryChange { url, branch, keep_warm, is_approved });
message!(model::repository::SessionRepository as SessionRepository { url, branch, base_branch, is_named });
message!(model::session::start::Start as SessionStart {
    phases, waits_for, notes, inputs, cost_limit, tools, shortfalls, has_preview, preview
});
message!(model::session::preview::PreviewReport as PreviewReport {
    port, failure, next_step, host, servers, note, is_unused
});
message!(model::session::preview::PreviewServer as PreviewServer { name, port, host, status });
message!(model::session::preview::PreviewSpec as PreviewSpec {
    source, is_base, checkpoint, base_commit, person, secrets, turn, source_base
});
message!(model::session::start::Phase as StartPhase { name, ms });
numbered!(model::session::outage::Service as OutageService, "failing service", [Provider, Registry]);
message!(model::session::outage::Outage as Outage { service, error, failures, retry_at_ms, deadline_ms });
// A coding agent's session can start as a copy of another session, or of a directory tree that a user has uploaded. `scope` is
// that source's name in the session store. `end` is the position in the source's journals where the copy stops.
message!(model::session::Origin as Origin { scope, end, turn });
message!(model::session::JournalPosition as Point { epoch, offset });
// `has_side_data` says whether the session store holds work that the session does not continue from. For example, a disconnected
// host can go on writing to a session that has moved to another host.
message!(model::session::Summary as SessionSummary {
    activity, detail, withheld, until_ms, own_id, title, model, turns, last_sentence, input_tokens, output_tokens,
    cache_tokens, files_changed, checkpoint, checkpoint_turn, checkpoint_bytes, checkpoint_at_ms,
    left_out, tree, port, problem, has_side_data: apart, closed, attached, task, takes_messages, missing, start, checks, report,
    outage, steps, setup_origin, change
});
numbered!(
    model::session::mailbox::MessageKind as MessageKind,
    "kind of message",
    [Line, Unfinished, Launch, Answer]
);
numbered!(model::session::mailbox::Take as Take, "choice of messages", [Nothing, Answers, Next, All]);
message!(model::session::mailbox::Message as WaitingMessage { id, kind, sender, sent_at: sent_at_ms, parts, is_taken });
message!(model::session::mailbox::Part as MessagePart { text, object, bytes });
message!(model::session::mailbox::Piece as MessagePiece { id, part, ends_line });
message!(model::session::mailbox::Collection as Collection { delivered, handled, take, releases });
message!(model::Exit as Exit {
    code, signal, reason, core_dumped, oom_killed, user_cpu_ms, system_cpu_ms, max_rss_bytes, leftovers, detail
});
message!(model::HostFacts as HostFacts { slots, cpu_milli, memory_bytes, features, kill_mechanism: fence });
message!(model::FencedRun as Covered { runner, epoch });
// `RelayCursor` records which events RabbitMQ has received: all up to `upto`, except those with a held key. An event's *key* names
// the runner, host or project that the event is about. A key is *held* while RabbitMQ does not accept the events with that key.
message!(model::RelayCursor as RelayCursor { upto, held });
message!(model::Held as HeldKey { key, first });

/// A user's role in each project.
impl Field for BTreeMap<model::ProjectName, model::identity::role::UserRole> {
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

/// Maps each runner to an epoch. The map is stored as a list of `Covered` messages, each holding one runner and its epoch.
impl Field for BTreeMap<model::RunnerId, model::Epoch> {
    type Pb = Vec<pb::Covered>;

    fn put(&self) -> Self::Pb {
        self.iter().map(|(&runner, &epoch)| model::FencedRun { runner, epoch }.store()).collect()
    }

    fn take(field: Self::Pb, name: &'static str) -> Result<Self, RecordError> {
        let pairs = Vec::<model::FencedRun>::take(field, name)?;
        Ok(pairs.into_iter().map(|pair| (pair.runner, pair.epoch)).collect())
    }
}

#[cfg(test)]
mod tests {
    use model::Isolation::{self, Process, User};

    use super::*;

    #[test]
    fn p22_isolation_is_read_from_either_release_and_an_unknown_level_is_refused() {
        assert_eq!([Process, User].map(|level| level.put_both()), [(0, false), (1, true)]);
        let read = |number, isolated| Isolation::take_either(number, isolated).ok();
        assert_eq!([read(0, false), read(0, true), read(1, true)], [Some(Process), Some(User), Some(User)]);
        for level in [Isolation::Sandbox, Isolation::Container] {
            let (number, isolated) = level.put_both();
            assert_eq!((read(number, isolated), isolated), (Some(level), true));
        }
        assert_eq!(read(4, true), None);
    }
}
