//! Stops one runner, or all on this host: at the host's own request, or because the cluster removed it (P18).

use stratavore_proto::v1;

use super::effect::{Effect, Finish};
use super::entry::{Phase, Want};
use super::{Core, Out};
use crate::epoch::RunnerKey;

#[derive(Debug, Clone, Copy)]
pub(super) struct Halt {
    finish: Finish,
    /// [`Effect::Finish`] was given out.
    finished: bool,
}

/// Stops every runner and starts no new ones; [`Effect::Finish`] follows when nothing is running. Needs no node. A removal overrides a
/// stop in progress.
pub fn on_halt(core: &mut Core, finish: Finish, reason: &str, out: &mut Out) {
    match &mut core.halt {
        Some(halt) if finish == Finish::Removed && !halt.finished => halt.finish = finish,
        Some(_) => return,
        None => core.halt = Some(Halt { finish, finished: false }),
    }
    let keys: Vec<RunnerKey> = core.runners.keys().cloned().collect();
    for key in keys {
        if let Some(entry) = core.runners.get_mut(&key) {
            entry.want.raise(Want::Stop { force: false, reason: reason.to_owned() });
        }
        execute_stop(core, &key, out);
    }
    finish_when_done(core, out);
}

/// Signals once that nothing is left running. Before a shutdown this is reported to the cluster if possible, so that work that continues
/// elsewhere does not wait for this machine.
pub(super) fn finish_when_done(core: &mut Core, out: &mut Out) {
    let Some(halt) = core.halt.as_mut().filter(|halt| !halt.finished) else { return };
    let told = halt.finish != Finish::HostShutdown || core.runners.is_empty() || !core.lease.is_up();
    if told && core.runners.values().all(|entry| entry.phase == Phase::Ended) {
        halt.finished = true;
        out.push(Effect::Finish(halt.finish));
    }
}

/// Forwards the stop request, as far as the entry's phase allows. Idempotent.
pub(super) fn execute_stop(core: &mut Core, key: &RunnerKey, out: &mut Out) {
    let Some(entry) = core.runners.get_mut(key) else { return };
    let Some((force, reason)) = entry.want.stop() else { return };
    let reason = reason.to_owned();
    match entry.phase {
        Phase::Held | Phase::Intending | Phase::Intended => {
            entry.phase = Phase::Concluding;
            out.push(Effect::Conclude { key: key.clone(), state: v1::RunnerState::Terminated, reason });
        }
        Phase::Live if entry.stop_sent.is_none_or(|sent| force && !sent) => {
            entry.stop_sent = Some(force);
            out.push(Effect::Stop { key: key.clone(), force, reason });
        }
        // A start in flight is stopped as soon as its shim answers. An end is reported until it is acknowledged, wanted or
        // not: a cluster that has closed the record waits for exactly this proof (P8).
        Phase::Starting | Phase::Live | Phase::Concluding | Phase::Ended => {}
    }
}
