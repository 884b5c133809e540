//! Stops: of one runner, and of all on this host, by its own order, or because the cluster removed it (P18).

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

/// Stops every runner and starts none any more; [`Effect::Finish`] follows when nothing lives. Needs no node.
/// A removal overrides a stop that is under way.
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

/// Says once that nothing is left alive. Before a shutdown the cluster hears of it, if it can: work that goes on elsewhere does
/// not wait for this machine then.
pub(super) fn finish_when_done(core: &mut Core, out: &mut Out) {
    let Some(halt) = core.halt.as_mut().filter(|halt| !halt.finished) else { return };
    let told = halt.finish != Finish::HostShutdown || core.runners.is_empty() || !core.lease.is_up();
    if told && core.runners.values().all(|entry| entry.phase == Phase::Ended) {
        halt.finished = true;
        out.push(Effect::Finish(halt.finish));
    }
}

/// Passes the wish to end on, as far as the entry is. Idempotent.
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
