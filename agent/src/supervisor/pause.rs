//! Brings a runner into or out of the state `paused`. Every order and every report compares the wish with the shim's state, so a
//! request that is lost or overtaken is made again.

use stratavore_proto::v1::RunnerState;

use super::effect::Effect;
use super::entry::DesiredState;
use super::{Core, Effects};
use crate::epoch::RunnerKey;

pub(super) fn on_order(core: &mut Core, key: &RunnerKey, paused: bool, out: &mut Effects) {
    if let Some(entry) = core.runners.get_mut(key) {
        entry.wants_pause = Some(paused);
    }
    request_if_different(core, key, out);
}

pub(super) fn request_if_different(core: &Core, key: &RunnerKey, out: &mut Effects) {
    // A stop ends a pause by itself.
    let Some(entry) = core.runners.get(key).filter(|entry| entry.desired_state == DesiredState::Run) else {
        return;
    };
    if let (Some(paused @ true), RunnerState::Running) | (Some(paused @ false), RunnerState::Paused) =
        (entry.wants_pause, entry.report.state())
    {
        out.push(Effect::SetPaused { key: key.clone(), paused });
    }
}
