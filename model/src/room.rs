//! Estimates whether a launch finds capacity immediately, before the planner has decided.

use crate::fit::{Misfit, Need, misfit};
use crate::host::HostRecord;
use crate::load::HostLoad;
use crate::state::State;

/// How many queued runners are considered for a launch that must not wait. A longer queue waits for something other than capacity, or is
/// being placed.
const QUEUE_LOOKED_AT: usize = 1000;

pub(crate) enum Room {
    Enough,
    /// Suitable hosts exist, but are full or claimed by the queue.
    Full,
    Nowhere,
}

/// Whether `count` more runners of this need fit now. An estimate, biased so as never to report queueing when there is none; the planner
/// decides.
pub(crate) fn room(state: &State, need: &Need<'_>, count: usize) -> Room {
    let asked = u64::from(need.slots).saturating_mul(count as u64).saturating_add(state.queued_slots());
    let mut hosts = state.placeable().take_while(|(host, load)| !Misfit::Slots.applies(host, load, need));
    if asked <= state.free_slots()
        && count <= state.shared_room(need.constraints)
        && hosts.any(|(host, load)| misfit(host, &load, need).is_none())
    {
        return Room::Enough;
    }
    let suits =
        |(host, load): (&HostRecord, HostLoad)| misfit(host, &load, need).is_none_or(Misfit::is_resource);
    if state.placeable().any(suits) { Room::Full } else { Room::Nowhere }
}

/// How many of `count` runners of this need fit after the queue is placed, with each queued runner on the host with the most free slots,
/// as the planner spreads them.
pub(crate) fn places_behind_queue(state: &State, need: &Need<'_>, count: usize) -> usize {
    let mut hosts: Vec<_> = state.placeable().collect();
    for queued in state.queue().take(QUEUE_LOOKED_AT).filter_map(|id| state.runner(id)) {
        if crate::parking::waits_for_budget(state, queued) {
            continue;
        }
        let need = Need::of(queued);
        let fits = hosts.iter_mut().filter(|(host, load)| misfit(host, load, &need).is_none());
        if let Some((_, load)) = fits.max_by_key(|(host, load)| (host.slots - load.slots, host.id)) {
            load.take(&need);
        }
    }
    let mut places = 0;
    for (host, mut load) in hosts {
        while places < count && misfit(host, &load, need).is_none() {
            places += 1;
            load.take(need);
        }
    }
    places
}

/// The resource that the first suitable host is short of; slots, if the queue has claimed the rest.
pub(crate) fn scarce(state: &State, need: &Need<'_>) -> &'static str {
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
