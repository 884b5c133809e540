//! Estimates whether the hosts have capacity for a launch right now. Runners wait in a queue until the scheduler assigns them a
//! host. The launch command needs the estimate before that happens: to say in its reply whether the runners will have to wait,
//! and to refuse the launch in that case if the user passed `--no-queue`.
//!
//! A [`Need`] is what a runner requires of a host. A [`Misfit`] is a reason why a runner does not fit on a host. It is *caused by
//! load* if it can go away when other runners end. A host is *suitable* if it has no misfit, or only one that is caused by load.
//! *Shared* resources belong to the whole cluster and not to a host.

use crate::host::HostRecord;
use crate::host::fit::{Misfit, Need, first_misfit_reason};
use crate::host::load::HostLoad;
use crate::state::State;

/// The most queued runners that [`count_fitting_after_queue`] considers. That function is called only after
/// [`estimate_capacity`] has found enough free slots for the whole queue. So if the queue is longer than this, its runners do not
/// lack slots: they are waiting for something else, or the scheduler is assigning them right now.
const QUEUE_SCAN_MAX: usize = 1000;

/// Whether the hosts have capacity for a launch.
pub(crate) enum Capacity {
    Enough,
    /// Suitable hosts exist, but they are full or the queued runners will fill them.
    Full,
    /// None of the hosts that accept new runners is suitable.
    NoSuitableHost,
}

/// Estimates whether `count` more runners with this need fit now. The estimate is optimistic; the scheduler decides later.
pub(crate) fn estimate_capacity(state: &State, need: &Need<'_>, count: usize) -> Capacity {
    let slots_needed =
        u64::from(need.slots).saturating_mul(count as u64).saturating_add(state.queued_slots());
    // `placeable_hosts` yields the hosts that accept new runners. The one with the most free slots comes first, so stop at the
    // first host that has too few.
    let mut hosts =
        state.placeable_hosts().take_while(|(host, load)| !Misfit::Slots.applies(host, load, need));
    if slots_needed <= state.free_slots()
        && count <= state.shared_capacity(need.constraints)
        && hosts.any(|(host, load)| first_misfit_reason(host, &load, need).is_none())
    {
        return Capacity::Enough;
    }
    let is_suitable = |(host, load): (&HostRecord, HostLoad)| {
        first_misfit_reason(host, &load, need).is_none_or(Misfit::is_caused_by_load)
    };
    if state.placeable_hosts().any(is_suitable) { Capacity::Full } else { Capacity::NoSuitableHost }
}

/// Returns how many of `count` runners with this need would fit after the queued runners have been assigned hosts. Like the
/// scheduler, this function assigns each queued runner to the host with the most free slots.
pub(crate) fn count_fitting_after_queue(state: &State, need: &Need<'_>, count: usize) -> usize {
    let mut hosts: Vec<_> = state.placeable_hosts().collect();
    for queued in state.queue().take(QUEUE_SCAN_MAX).filter_map(|id| state.runner(id)) {
        // A runner that has reached a spending limit gets no host until that limit allows it to continue.
        if crate::session::parking::waits_for_budget(state, queued) || queued.run_details.is_paused {
            continue;
        }
        let queued_need = Need::of(queued).ignoring_busy();
        let candidates =
            hosts.iter_mut().filter(|(host, load)| first_misfit_reason(host, load, &queued_need).is_none());
        if let Some((_, load)) = candidates.max_by_key(|(host, load)| (host.slots - load.slots, host.id)) {
            load.add_runner(&queued_need);
        }
    }
    let mut fitting = 0;
    for (host, mut load) in hosts {
        while fitting < count && first_misfit_reason(host, &load, need).is_none() {
            fitting += 1;
            load.add_runner(need);
        }
    }
    fitting
}

/// Names the scarce resource, for the error message "no host has enough free …". The name comes from the first host whose misfit
/// is caused by load. If there is no such host, slots are reported as scarce, because the queued runners will take the free ones.
pub(crate) fn scarce_resource(state: &State, need: &Need<'_>) -> &'static str {
    let load_misfit = |(host, load): (&HostRecord, HostLoad)| {
        first_misfit_reason(host, &load, need).filter(|m| m.is_caused_by_load())
    };
    match state.placeable_hosts().find_map(load_misfit) {
        Some(Misfit::Cpu) => "CPU",
        Some(Misfit::Memory | Misfit::Pressure) => "memory",
        Some(Misfit::Resource) => "named resources",
        // A runner can forbid sharing a host with a named group of runners.
        Some(Misfit::AntiAffinity) => "slots away from conflicting runner groups",
        _ if !need.constraints.shared.is_empty() => "slots or shared resources",
        _ => "slots",
    }
}
