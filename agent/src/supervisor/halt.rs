//! Stops one runner, or *halts* the host. In a halt, all runners are stopped and then the host agent exits. A halt is caused by
//! `stratavore-agent stop --runners`, a shutdown of the machine, or the host's removal from the cluster (rule P18 in
//! docs/internals/protocol.md).
//!
//! [`Core`] is the state of the supervisor, the part of the agent that manages the runners. The functions here do no I/O: they push
//! effects to `out`, and the caller executes them.

use stratavore_proto::v1;

use super::effect::{Effect, HaltCause};
use super::entry::{DesiredState, Phase};
use super::{Core, Effects};
use crate::epoch::RunnerKey;

/// A halt in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Halt {
    cause: HaltCause,
    /// Whether [`Effect::Exit`] has been emitted.
    exit_emitted: bool,
}

/// Begins a halt: stops every runner and starts no new ones. [`Effect::Exit`] follows when nothing is running. This works without
/// a connection to the cluster. If the cluster removes the host during a halt, the removal becomes the halt's cause.
pub fn on_halt(core: &mut Core, cause: HaltCause, reason: &str, out: &mut Effects) {
    match &mut core.halt {
        Some(halt) if cause == HaltCause::Removed && !halt.exit_emitted => halt.cause = cause,
        Some(_) => return,
        None => core.halt = Some(Halt { cause, exit_emitted: false }),
    }
    let keys: Vec<RunnerKey> = core.runners.keys().cloned().collect();
    for key in keys {
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.desired_state.escalate(DesiredState::Stop { force: false, reason: reason.to_owned() });
        }
        stop_if_requested(core, &key, out);
    }
    exit_if_halt_is_done(core, out);
}

/// Emits [`Effect::Exit`] if a halt is in progress and every runner has ended. The effect is emitted only once.
///
/// The cluster can restart a runner elsewhere without delay only if it knows that the runner has ended. So if the machine is
/// shutting down, a connected agent also waits until the cluster has acknowledged the end of each runner.
pub(super) fn exit_if_halt_is_done(core: &mut Core, out: &mut Effects) {
    let Some(halt) = core.halt.as_mut().filter(|halt| !halt.exit_emitted) else { return };
    // A runner is removed from `core.runners` when the cluster acknowledges that it has ended. `lease.is_link_up()` is true while the
    // agent is connected to the cluster.
    let awaits_acknowledgement =
        halt.cause == HaltCause::HostShutdown && !core.runners.is_empty() && core.lease.is_link_up();
    if !awaits_acknowledgement && core.runners.values().all(|entry| entry.phase == Phase::Ended) {
        halt.exit_emitted = true;
        out.push(Effect::Exit(halt.cause));
    }
}

/// Stops the runner if its desired state says so, in the way that its phase requires. Idempotent.
pub(super) fn stop_if_requested(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let Some((force, reason)) = entry.desired_state.stop_request() else { return };
    let reason = reason.to_owned();
    match entry.phase {
        // No shim has been started in these phases. The *intent* is a record on disk that the agent writes before it starts one.
        Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded => {
            entry.phase = Phase::EndingUnstarted;
            out.push(Effect::EndUnstarted { key: key.clone(), state: v1::RunnerState::Terminated, reason });
        }
        // `sent_stop_force` holds the `force` flag of the last stop request. A request is repeated only to turn it into a forced one.
        Phase::Live if entry.sent_stop_force.is_none_or(|was_forced| force && !was_forced) => {
            entry.sent_stop_force = Some(force);
            out.push(Effect::Stop { key: key.clone(), force, reason });
        }
        // Nothing to do now. A starting runner is stopped as soon as its shim answers. A runner that is `Live` here has already been
        // sent a stop request. The cluster must learn of a runner's end before it starts a replacement (rule P8), so an ended runner
        // stays in `core.runners` until the cluster acknowledges the end.
        Phase::Starting | Phase::Live | Phase::EndingUnstarted | Phase::Ended => {}
    }
}
