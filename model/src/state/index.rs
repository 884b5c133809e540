//! The indexes that let commands and the scheduler avoid scanning tables. They are derived from the rows and never persisted. A row change
//! is handled by removing the old row from the indexes and adding the new one.
//!
//! A project may have only so many runners at once; a runner that counts towards that limit is `admitted` and holds a quota place. A slot
//! is a unit of a host's capacity; a runner takes one by default. An ended runner is settled once it is proven that none of its processes
//! is left. A parked session has released its host, and resumes later. After a restore, a host is unlisted until it has reported its
//! runners. A cordoned host takes no new runners.
//!
//! In every function here, `adding` is true to add a row to the indexes and false to remove it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::EventTotals;
use super::names::Names;
use crate::constraints::{Amounts, adjust_amounts};
use crate::dedup::DedupRecord;
use crate::event::SegmentRecord;
use crate::host::{HostRecord, HostState};
use crate::id::{HostId, HostName, ProjectName, RunnerId};
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::load::HostLoad;
use crate::queue::PriorityLevels;
use crate::runner::{QueuePlace, RunnerRecord, RunnerState, ShownState, Want};
use crate::spending::Spending;
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Index {
    pub(super) names: Names,
    pub(super) projects: BTreeMap<ProjectName, ProjectUse>,
    pub(super) runners_by_host: BTreeMap<HostId, BTreeSet<RunnerId>>,
    pub(super) loads: BTreeMap<HostId, HostLoad>,
    /// Shared resources held by runners on hosts.
    pub(super) shared: Amounts,
    /// The hosts that have runners of each placement group, by the group's key.
    pub(super) group_hosts: BTreeMap<u64, BTreeSet<HostId>>,
    /// The pending runners with a quota place, in queue order. `queued_slots` is the sum of their slots.
    pub(super) queue: BTreeSet<(QueuePlace, RunnerId)>,
    pub(super) queued_slots: u64,
    /// The runners, CPU and memory that all placed runners count as in quotas.
    pub(super) quota_use: [u128; 3],
    /// Queued runners that must not be placed before a given time.
    pub(super) backing_off: BTreeSet<(Millis, RunnerId)>,
    /// Queued runners for which sessions were parked.
    pub(super) nominated: BTreeSet<RunnerId>,
    /// Deadlines of placed runners that have not been asked to stop.
    pub(super) deadlines: BTreeSet<(Millis, RunnerId)>,
    /// The number of ended runners.
    pub(super) ended: usize,
    /// The ended runners that are settled, ordered by the time of their end.
    pub(super) ended_settled: BTreeSet<(Millis, RunnerId)>,
    /// The number of runners in each [`ShownState`].
    pub(super) counts: [u32; ShownState::ALL.len()],
    pub(super) hosts_by_name: BTreeMap<HostName, HostId>,
    /// The hosts that are ready and not cordoned, ordered by free slots.
    pub(super) placeable: BTreeSet<(u32, HostId)>,
    /// The sum of the free slots of the placeable hosts.
    pub(super) free_slots: u64,
    pub(super) unlisted: BTreeSet<HostId>,
    pub(super) keys_by_identity: BTreeSet<(Actor, SpkiHash)>,
    /// The rows by which retried requests are recognised, oldest first. The `Uuid` is the request id.
    pub(super) dedup_order: BTreeSet<(Millis, Actor, Uuid)>,
    pub(super) events: EventTotals,
    /// For each project, the number of its lines in the bill and the sum of their tokens. The sum is a `u128` so that it cannot overflow.
    pub(super) billed: BTreeMap<String, (usize, u128)>,
}

/// The runners of one project.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ProjectUse {
    pub(super) admitted: u32,
    pub(super) live: BTreeSet<RunnerId>,
    /// The pending runners without a quota place.
    pub(super) waiting: PriorityLevels,
    /// The pending runners with a quota place, which wait for a host.
    pub(super) queued: PriorityLevels,
    /// Slots, milli CPU and bytes of the placed runners; wide integers, so that no sum overflows.
    pub(super) placed: [u128; 3],
    /// The countable resources, such as GPUs, that the placed runners hold.
    pub(super) named: Amounts,
    /// What the placed runners count as in quotas.
    pub(super) quota_use: [u128; 3],
}

/// Adds to or removes from a set in a map; empty sets are removed, so that equal rows give equal indexes.
fn update_set<K: Ord + Clone, V: Ord>(map: &mut BTreeMap<K, BTreeSet<V>>, key: &K, value: V, adding: bool) {
    if adding {
        match map.get_mut(key) {
            Some(set) => drop(set.insert(value)),
            None => drop(map.insert(key.clone(), BTreeSet::from([value]))),
        }
    } else if let Some(set) = map.get_mut(key) {
        set.remove(&value);
        if set.is_empty() {
            map.remove(key);
        }
    }
}

/// Whether two versions of a host's row have the same entries in every index.
fn has_same_index_entries(one: &HostRecord, other: &HostRecord) -> bool {
    let indexed = |host: &HostRecord| (host.state, host.cordoned, host.unlisted, host.slots);
    indexed(one) == indexed(other) && one.name == other.name
}

impl Index {
    pub(super) fn add_runner(&mut self, runner: &Arc<RunnerRecord>) {
        self.update_runner_sets(runner, true);
        self.counts[runner.shown_state() as usize] += 1;
        if !runner.is_live() {
            self.ended += 1;
        }
        self.update_project(runner, true);
        if let Some(host) = runner.occupies() {
            let load = self.loads.entry(host).or_default();
            load.runners = load.runners.saturating_add(1);
            load.slots = load.slots.saturating_add(runner.spec.slots);
            load.cpu_milli = load.cpu_milli.saturating_add(runner.spec.cpu_milli.into());
            load.memory_bytes = load.memory_bytes.saturating_add(runner.spec.memory_bytes);
            if let Some(constraints) = &runner.spec.constraints {
                load.count_named(constraints, true);
                adjust_amounts(&mut self.shared, &constraints.shared, true);
                if let Some(group) = &constraints.group {
                    update_set(&mut self.group_hosts, &group.key, host, true);
                }
            }
        }
    }

    pub(super) fn remove_runner(&mut self, runner: &Arc<RunnerRecord>) {
        self.update_runner_sets(runner, false);
        self.counts[runner.shown_state() as usize] -= 1;
        if !runner.is_live() {
            self.ended -= 1;
        }
        self.update_project(runner, false);
        if let Some(host) = runner.occupies()
            && let Some(load) = self.loads.get_mut(&host)
        {
            load.runners = load.runners.saturating_sub(1);
            load.slots = load.slots.saturating_sub(runner.spec.slots);
            load.cpu_milli = load.cpu_milli.saturating_sub(runner.spec.cpu_milli.into());
            load.memory_bytes = load.memory_bytes.saturating_sub(runner.spec.memory_bytes);
            if let Some(constraints) = &runner.spec.constraints {
                load.count_named(constraints, false);
                adjust_amounts(&mut self.shared, &constraints.shared, false);
                if let Some(group) = &constraints.group {
                    let has_members_left = load.members(group) > 0;
                    update_set(&mut self.group_hosts, &group.key, host, has_members_left);
                }
            }
            if load.runners == 0 {
                self.loads.remove(&host);
            }
        }
    }

    /// Updates the sets that contain a runner.
    fn update_runner_sets(&mut self, runner: &RunnerRecord, adding: bool) {
        if let Some(host) = runner.occupies() {
            update_set(&mut self.runners_by_host, &host, runner.id, adding);
        }
        if runner.state == RunnerState::Pending && runner.admitted {
            let place = (runner.queued, runner.id);
            let slots = u64::from(runner.spec.slots);
            if adding {
                self.queue.insert(place);
                self.queued_slots += slots;
            } else {
                self.queue.remove(&place);
                self.queued_slots -= slots;
            }
            self.update_backing_off(runner, adding);
            if runner.marks.nominated.is_some() && adding {
                self.nominated.insert(runner.id);
            } else {
                self.nominated.remove(&runner.id);
            }
        }
        if let Some(deadline) =
            runner.marks.deadline.filter(|_| runner.state.is_placed() && runner.want == Want::Run)
        {
            if adding {
                self.deadlines.insert((deadline, runner.id))
            } else {
                self.deadlines.remove(&(deadline, runner.id))
            };
        }
        if let (true, true, Some(ended_at)) = (runner.state.is_ended(), runner.settled, runner.ended_at) {
            let place = (ended_at, runner.id);
            if adding {
                self.ended_settled.insert(place)
            } else {
                self.ended_settled.remove(&place)
            };
        }
    }

    fn update_backing_off(&mut self, runner: &RunnerRecord, adding: bool) {
        let Some(until) = runner.retry.as_ref().map(|retry| retry.not_before) else { return };
        if until > Millis(0) && adding {
            self.backing_off.insert((until, runner.id));
        } else {
            self.backing_off.remove(&(until, runner.id));
        }
    }

    /// Updates the quota usage of the cluster, and the entry of the runner's project.
    fn update_project(&mut self, runner: &Arc<RunnerRecord>, adding: bool) {
        if !runner.is_live() {
            return;
        }
        let pending = runner.state == RunnerState::Pending;
        let reserved = if pending { [0; 3] } else { runner.spec.resources() };
        let named =
            runner.spec.constraints.iter().filter(|_| !pending).flat_map(|constraints| constraints.amounts());
        // What this runner counts as in quotas.
        let own = if pending { [0; 3] } else { runner.marks.share.counted(&runner.spec) };
        let adjusted = |sums: [u128; 3]| {
            std::array::from_fn(|at| if adding { sums[at] + own[at] } else { sums[at] - own[at] })
        };
        self.quota_use = adjusted(self.quota_use);
        if adding {
            let uses = self.projects.entry(runner.project.clone()).or_default();
            uses.live.insert(runner.id);
            adjust_amounts(&mut uses.named, named, true);
            uses.placed = std::array::from_fn(|at| uses.placed[at] + reserved[at]);
            uses.quota_use = adjusted(uses.quota_use);
            if runner.admitted {
                uses.admitted += 1;
                if pending {
                    uses.queued.insert(runner);
                }
            } else {
                uses.waiting.insert(runner);
            }
        } else if let Some(uses) = self.projects.get_mut(&runner.project) {
            uses.live.remove(&runner.id);
            adjust_amounts(&mut uses.named, named, false);
            uses.placed = std::array::from_fn(|at| uses.placed[at] - reserved[at]);
            uses.quota_use = adjusted(uses.quota_use);
            if runner.admitted {
                uses.admitted -= 1;
                uses.queued.remove(runner);
            } else {
                uses.waiting.remove(runner);
            }
            if uses.live.is_empty() {
                self.projects.remove(&runner.project);
            }
        }
    }

    /// Updates the indexes when a host's row changes from `before` to `now`. Most changes do not affect them.
    pub(super) fn update_host(&mut self, before: Option<&HostRecord>, now: &HostRecord) {
        if before.is_none_or(|before| !has_same_index_entries(before, now)) {
            self.remove_host(before);
            self.add_host(Some(now));
        }
    }

    /// Adds a host. Call it after the host's row or load has changed.
    pub(super) fn add_host(&mut self, host: Option<&HostRecord>) {
        let Some(host) = host else { return };
        if host.state == HostState::Removed {
            return;
        }
        self.hosts_by_name.insert(host.name.clone(), host.id);
        if host.unlisted {
            self.unlisted.insert(host.id);
        }
        if host.state == HostState::Ready && !host.cordoned {
            let free = self.free_slots_of(host);
            self.placeable.insert((free, host.id));
            self.free_slots += u64::from(free);
        }
    }

    /// Removes a host. Call it before the host's row or load changes.
    pub(super) fn remove_host(&mut self, host: Option<&HostRecord>) {
        let Some(host) = host else { return };
        if host.state != HostState::Removed {
            self.hosts_by_name.remove(&host.name);
        }
        self.unlisted.remove(&host.id);
        let free = self.free_slots_of(host);
        if self.placeable.remove(&(free, host.id)) {
            self.free_slots -= u64::from(free);
        }
    }

    fn free_slots_of(&self, host: &HostRecord) -> u32 {
        host.slots.saturating_sub(self.loads.get(&host.id).map_or(0, |load| load.slots))
    }

    pub(super) fn key(&mut self, key: &KeyRecord, adding: bool) {
        let place = (key.identity.clone(), key.spki);
        if adding {
            self.keys_by_identity.insert(place)
        } else {
            self.keys_by_identity.remove(&place)
        };
    }

    pub(super) fn dedup(&mut self, row: &DedupRecord, adding: bool) {
        let place = (row.sort_time(), row.actor.clone(), row.request_id);
        if adding {
            self.dedup_order.insert(place)
        } else {
            self.dedup_order.remove(&place)
        };
    }

    pub(super) fn spending(&mut self, row: &Spending, adding: bool) {
        let Spending::Charge(charge) = row else { return };
        let (lines, tokens) = self.billed.entry(charge.project.clone()).or_default();
        let own = u128::from(charge.usage.tokens());
        (*lines, *tokens) = if adding { (*lines + 1, *tokens + own) } else { (*lines - 1, *tokens - own) };
        if *lines == 0 {
            self.billed.remove(&charge.project);
        }
    }

    pub(super) fn segment(&mut self, segment: &SegmentRecord, adding: bool) {
        let count = u64::from(segment.count);
        if adding {
            self.events.count += count;
            self.events.bytes += segment.bytes;
        } else {
            self.events.count -= count;
            self.events.bytes -= segment.bytes;
        }
    }
}
