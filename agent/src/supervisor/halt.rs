//! Stops one runner, or *halts* the host, which means stopping all runners and then exiting the agent. A halt follows `stop --runners`,
//! a shutdown of the machine, or the host's removal from the cluster (rule P18 in docs/protocol.md).
//!
//! A *shim* is the process that owns one runner's terminal and outlives the agent. [`Core`] is the state of the supervisor, and `out`
//! collects the effects that its caller must execute.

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
    finished: bool,
}

/// Stops every runner and starts no new ones; [`Effect::Exit`] follows when nothing is running. This works without a connection to a
/// node. If the host is removed during a halt, the removal becomes the halt's cause.
pub fn on_halt(core: &mut Core, cause: HaltCause, reason: &str, out: &mut Effects) {
    match &mut core.halt {
        Some(halt) if cause == HaltCause::Removed && !halt.finished => halt.cause = cause,
        Some(_) => return,
        None => core.halt = Some(Halt { cause, finished: false }),
    }
    let keys: Vec<RunnerKey> = core.runners.keys().cloned().collect();
    for key in keys {
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.want.escalate(DesiredState::Stop { force: false, reason: reason.to_owned() });
        }
        execute_stop(core, &key, out);
    }
    finish_when_done(core, out);
}

/// Emits [`Effect::Exit`], once, when every runner has ended. At a shutdown of the machine, a connected agent first waits until the
/// cluster has acknowledged the ends, so that the runners can be restarted elsewhere without delay.
pub(super) fn finish_when_done(core: &mut Core, out: &mut Effects) {
    let Some(halt) = core.halt.as_mut().filter(|halt| !halt.finished) else { return };
    // A runner's entry is removed when its end is acknowledged. The lease is up while the agent is connected.
    let may_exit = halt.cause != HaltCause::HostShutdown || core.runners.is_empty() || !core.lease.is_up();
    if may_exit && core.runners.values().all(|entry| entry.phase == Phase::Ended) {
        halt.finished = true;
        out.push(Effect::Exit(halt.cause));
    }
}

/// Stops the runner if its desired state says so, in the way that its phase requires. Idempotent.
pub(super) fn execute_stop(core: &mut Core, key: &RunnerKey, out: &mut Effects) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let Some((force, reason)) = entry.want.stop() else { return };
    let reason = reason.to_owned();
    match entry.phase {
        // No shim has been started in these phases.
        Phase::Postponed | Phase::RecordingIntent | Phase::IntentRecorded => {
            entry.phase = Phase::EndingUnstarted;
            out.push(Effect::EndUnstarted { key: key.clone(), state: v1::RunnerState::Terminated, reason });
        }
        // A stop request is repeated only to turn it into a forced one.
        Phase::Live if entry.stop_sent.is_none_or(|was_forced| force && !was_forced) => {
            entry.stop_sent = Some(force);
            out.push(Effect::Stop { key: key.clone(), force, reason });
        }
        // A starting runner is stopped as soon as its shim answers. An ended one keeps its entry until the cluster acknowledges the
        // end, because the cluster needs that report before it may start a replacement (rule P8).
        Phase::Starting | Phase::Live | Phase::EndingUnstarted | Phase::Ended => {}
    }
}
