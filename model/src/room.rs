//! Estimates whether the hosts have capacity for a launch right now. The launch command needs this for its reply and for `--no-queue`,
//! before the scheduler has placed anything. A slot is a unit of a host's capacity; a runner takes one by default.
//!
//! A [`Need`] is what a runner requires of a host. A [`Misfit`] is a reason why it does not fit on one, and counts as a *resource* misfit
//! if it goes away when other runners end. *Shared* resources belong to the whole cluster and not to a host.

use crate::fit::{Misfit, Need, misfit};
use crate::host::HostRecord;
use crate::load::HostLoad;
use crate::state::State;

/// How many queued runners are considered for a launch that must not wait. A longer queue waits for something other than capacity, or is
/// being placed right now.
const QUEUE_SCAN_MAX: usize = 1000;

/// Whether the hosts have capacity for a launch.
pub(crate) enum Capacity {
    Enough,
    /// Suitable hosts exist, but they are full or the queued runners will fill them.
    Full,
    /// No host that accepts runners is suitable.
    Nowhere,
}

/// Estimates whether `count` more runners with this need fit now. In doubt it says that they do; the scheduler has the last word.
pub(crate) fn estimate_capacity(state: &State, need: &Need<'_>, count: usize) -> Capacity {
    let slots = u64::from(need.slots).saturating_mul(count as u64).saturating_add(state.queued_slots());
    // `placeable` yields the hosts that take new runners, the one with the most free slots first.
    let mut hosts = state.placeable().take_while(|(host, load)| !Misfit::Slots.applies(host, load, need));
    if slots <= state.free_slots()
        && count <= state.shared_capacity(need.constraints)
        && hosts.any(|(host, load)| misfit(host, &load, need).is_none())
    {
        return Capacity::Enough;
    }
    let suits =
        |(host, load): (&HostRecord, HostLoad)| misfit(host, &load, need).is_none_or(Misfit::is_resource);
    if state.placeable().any(suits) { Capacity::Full } else { Capacity::Nowhere }
}

/// How many of `count` runners with this need fit once the queued runners have hosts. Like the scheduler, it puts each queued runner on
/// the host with the most free slots.
pub(crate) fn count_fitting_after_queue(state: &State, need: &Need<'_>, count: usize) -> usize {
    let mut hosts: Vec<_> = state.placeable().collect();
    for queued in state.queue().take(QUEUE_SCAN_MAX).filter_map(|id| state.runner(id)) {
        if crate::parking::waits_for_budget(state, queued) {
            continue;
        }
        let queued_need = Need::of(queued);
        let candidates = hosts.iter_mut().filter(|(host, load)| misfit(host, load, &queued_need).is_none());
        if let Some((_, load)) = candidates.max_by_key(|(host, load)| (host.slots - load.slots, host.id)) {
            load.take(&queued_need);
        }
    }
    let mut fitting = 0;
    for (host, mut load) in hosts {
        while fitting < count && misfit(host, &load, need).is_none() {
            fitting += 1;
            load.take(need);
        }
    }
    fitting
}

/// Names the resource that the first suitable host lacks, for an error message. If no host lacks one, the queued runners will take the
/// slots.
pub(crate) fn scarce_resource(state: &State, need: &Need<'_>) -> &'static str {
    let resource =
        |(host, load): (&HostRecord, HostLoad)| misfit(host, &load, need).filter(|m| m.is_resource());
    match state.placeable().find_map(resource) {
        Some(Misfit::Cpu) => "CPU",
        Some(Misfit::Memory | Misfit::Pressure) => "memory",
        Some(Misfit::Resource) => "named resources",
        Some(Misfit::AntiAffinity) => "room apart from a forbidden group",
        _ if !need.constraints.shared.is_empty() => "slots or shared resources",
        _ => "slots",
    }
}
