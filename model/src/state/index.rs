//! The indexes that let commands and the scheduler avoid scanning the tables of the replicated state. The indexes are derived
//! from the rows and never persisted. A row change is handled by removing the old row from the indexes and adding the new row.
//!
//! - A project has a limit on its number of runners. A runner is *admitted* once it counts towards that limit.
//! - A runner is *queued* if it is admitted and still pending.
//!
//! In every function here, `adding` is true to add a row to the indexes and false to remove it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use uuid::Uuid;

use super::EventTotals;
use super::names::RunnerLookup;
use super::sessions::SessionIndex;
use crate::apply::dedup::DedupRecord;
use crate::constraints::{Amounts, adjust_amounts};
use crate::event::SegmentRecord;
use crate::host::fit::is_paced;
use crate::host::load::HostLoad;
use crate::host::{HostRecord, HostState};
use crate::id::{HostId, HostName, ProjectName, RunnerId};
use crate::identity::{Actor, KeyRecord, SpkiHash};
use crate::runner::queue::PriorityLevels;
use crate::runner::{QueuePlace, RunnerRecord, RunnerState, ShownState, Want};
use crate::spending::Spending;
use crate::time::Millis;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct Index {
    /// Finds runners by their name, or by the request that launched them.
    pub(super) names: RunnerLookup,
    pub(super) sessions: SessionIndex,
    pub(super) workflows: super::workflows::WorkflowIndex,
    pub(super) projects: BTreeMap<ProjectName, ProjectUse>,
    /// The runners that occupy each host: placed runners, and ended runners that are not settled yet.
    pub(super) runners_by_host: BTreeMap<HostId, BTreeSet<RunnerId>>,
    /// What the runners in `runners_by_host` reserve on each host.
    pub(super) loads: BTreeMap<HostId, HostLoad>,
    /// How much of each cluster-wide resource, such as floating licences, the runners on hosts hold.
    pub(super) shared_resource_use: Amounts,
    /// For each placement group, the hosts that have runners of that group. The key is a hash of the group's name.
    pub(super) group_hosts: BTreeMap<u64, BTreeSet<HostId>>,
    /// The queued runners, in queue order.
    pub(super) queue: BTreeSet<(QueuePlace, RunnerId)>,
    /// The sum of the slots that the queued runners need.
    pub(super) queued_slots: u64,
    /// The total usage of all placed runners for the purpose of quotas, as `[runners, thousandths of a CPU core, bytes of memory]`.
    pub(super) quota_use: [u128; 3],
    /// Queued runners that are waiting to be retried, each with the earliest time at which it can be placed.
    pub(super) backing_off: BTreeSet<(Millis, RunnerId)>,
    /// Queued runners that wait for capacity on a host that the scheduler has chosen for them. The scheduler frees the capacity by
    /// stopping other runners, which resume later.
    pub(super) nominated: BTreeSet<RunnerId>,
    /// The times at which placed runners reach their maximum run time. Runners that have been asked to stop are left out.
    pub(super) deadlines: BTreeSet<(Millis, RunnerId)>,
    /// The number of ended runners.
    pub(super) ended_count: usize,
    /// The ended runners that are settled, ordered by the time of their end.
    pub(super) ended_settled: BTreeSet<(Millis, RunnerId)>,
    /// The number of runners in each [`ShownState`], which is a runner's state as users see it.
    pub(super) runner_counts: [u32; ShownState::ALL.len()],
    pub(super) hosts_by_name: BTreeMap<HostName, HostId>,
    /// The hosts that can take new runners (ready and not cordoned), ordered by their number of free slots.
    pub(super) placeable: BTreeSet<(u32, HostId)>,
    /// The sum of the free slots of the hosts in `placeable`.
    pub(super) free_slots: u64,
    /// The hosts that have yet to send the full list of their runners after a recovery of the cluster, such as a restore.
    pub(super) hosts_without_runner_list: BTreeSet<HostId>,
    /// The hashes of the registered public keys (in SPKI form), ordered by the user, host or node that owns the key.
    pub(super) keys_by_identity: BTreeSet<(Actor, SpkiHash)>,
    pub(super) removed_key_count: usize,
    /// The hosts' keys that each join token has admitted.
    pub(super) host_keys_by_token: BTreeMap<crate::TokenId, BTreeSet<SpkiHash>>,
    /// The rows that record past requests, so that a retry can be recognised. The oldest row comes first, and is the first to be
    /// deleted from the state. The `Uuid` is the request id.
    pub(super) dedup_order: BTreeSet<(Millis, Actor, Uuid)>,
    /// The number and total size of the events in the cluster's event log.
    pub(super) events: EventTotals,
    /// For each project, the number of its charges (records of spending on AI models) and the sum of the model tokens in them.
    /// The sum is a `u128` so that it cannot overflow.
    pub(super) billed: BTreeMap<String, (usize, u128)>,
}

/// The live runners of one project, and the resources that they use.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ProjectUse {
    /// The number of admitted runners.
    pub(super) admitted: u32,
    pub(super) live: BTreeSet<RunnerId>,
    /// The pending runners that are not admitted yet, by priority.
    pub(super) waiting: PriorityLevels,
    /// The queued runners, by priority.
    pub(super) queued: PriorityLevels,
    /// What the placed runners reserve on hosts, as `[slots, thousandths of a CPU core, bytes of memory]`. The sums are `u128` so
    /// that they cannot overflow.
    pub(super) reserved: [u128; 3],
    /// The countable resources, such as GPUs, that the placed runners hold.
    pub(super) countable_resources: Amounts,
    /// Like [`Index::quota_use`], for this project only. It can differ from `reserved`: if a runner requests no CPU or memory,
    /// quotas count a default amount for it.
    pub(super) quota_use: [u128; 3],
}

/// Adds `value` to the set under `key`, or removes it. A set that becomes empty is removed from the map, so that the indexes
/// depend only on the current rows and not on earlier changes.
pub(super) fn update_set<K: Ord + Clone, V: Ord>(
    map: &mut BTreeMap<K, BTreeSet<V>>,
    key: &K,
    value: V,
    adding: bool,
) {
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
    let indexed = |host: &HostRecord| (host.state, host.cordoned, host.is_runner_list_missing, host.slots);
    indexed(one) == indexed(other) && one.name == other.name
}

impl Index {
    pub(super) fn add_runner(&mut self, runner: &Arc<RunnerRecord>) {
        self.update_runner_sets(runner, true);
        self.runner_counts[runner.shown_state() as usize] += 1;
        if !runner.is_live() {
            self.ended_count += 1;
        }
        self.update_project(runner, true);
        if let Some(host) = runner.occupied_host() {
            let load = self.loads.entry(host).or_default();
            load.runners = load.runners.saturating_add(1);
            load.busy_tasks = load.busy_tasks.saturating_add(is_paced(&runner.spec).into());
            load.slots = load.slots.saturating_add(runner.spec.slots);
            load.cpu_milli = load.cpu_milli.saturating_add(runner.spec.cpu_milli.into());
            load.memory_bytes = load.memory_bytes.saturating_add(runner.spec.memory_bytes);
            // The constraints name the runner's placement group, and the resources that it needs besides CPU and memory.
            if let Some(constraints) = &runner.spec.constraints {
                load.update_resources_and_groups(constraints, true);
                adjust_amounts(&mut self.shared_resource_use, &constraints.shared, true);
                if let Some(group) = &constraints.group {
                    update_set(&mut self.group_hosts, &group.key, host, true);
                }
            }
        }
    }

    pub(super) fn remove_runner(&mut self, runner: &Arc<RunnerRecord>) {
        self.update_runner_sets(runner, false);
        self.runner_counts[runner.shown_state() as usize] -= 1;
        if !runner.is_live() {
            self.ended_count -= 1;
        }
        self.update_project(runner, false);
        if let Some(host) = runner.occupied_host()
            && let Some(load) = self.loads.get_mut(&host)
        {
            load.runners = load.runners.saturating_sub(1);
            load.busy_tasks = load.busy_tasks.saturating_sub(is_paced(&runner.spec).into());
            load.slots = load.slots.saturating_sub(runner.spec.slots);
            load.cpu_milli = load.cpu_milli.saturating_sub(runner.spec.cpu_milli.into());
            load.memory_bytes = load.memory_bytes.saturating_sub(runner.spec.memory_bytes);
            if let Some(constraints) = &runner.spec.constraints {
                load.update_resources_and_groups(constraints, false);
                adjust_amounts(&mut self.shared_resource_use, &constraints.shared, false);
                if let Some(group) = &constraints.group {
                    // Remove the host from the group's set only if it has no other runner of the group. Otherwise the call adds
                    // the host again, which changes nothing.
                    let has_members_left = load.member_count(group) > 0;
                    update_set(&mut self.group_hosts, &group.key, host, has_members_left);
                }
            }
            if load.runners == 0 {
                self.loads.remove(&host);
            }
        }
    }

    /// Adds the runner to each set in which it belongs, or removes it from those sets.
    fn update_runner_sets(&mut self, runner: &RunnerRecord, adding: bool) {
        if let Some(host) = runner.occupied_host() {
            update_set(&mut self.runners_by_host, &host, runner.id, adding);
        }
        if runner.state == RunnerState::Pending && runner.admitted {
            let queue_place = runner.queued;
            let entry = (queue_place, runner.id);
            let slots = u64::from(runner.spec.slots);
            if adding {
                self.queue.insert(entry);
                self.queued_slots += slots;
            } else {
                self.queue.remove(&entry);
                self.queued_slots -= slots;
            }
            self.update_backing_off(runner, adding);
            // `run_details.nominated` is the host on which the scheduler is making room for this runner, if any.
            if runner.run_details.nominated.is_some() && adding {
                self.nominated.insert(runner.id);
            } else {
                self.nominated.remove(&runner.id);
            }
        }
        // `want` is the runner's desired state. It is no longer `Run` once the runner has been asked to stop.
        if let Some(deadline) =
            runner.run_details.deadline.filter(|_| runner.state.is_placed() && runner.want == Want::Run)
        {
            if adding {
                self.deadlines.insert((deadline, runner.id))
            } else {
                self.deadlines.remove(&(deadline, runner.id))
            };
        }
        if let (true, true, Some(ended_at)) = (runner.state.is_ended(), runner.settled, runner.ended_at) {
            let entry = (ended_at, runner.id);
            if adding {
                self.ended_settled.insert(entry)
            } else {
                self.ended_settled.remove(&entry)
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
        let is_pending = runner.state == RunnerState::Pending;
        let reserved = if is_pending { [0; 3] } else { runner.spec.resources() };
        let countable = runner
            .spec
            .constraints
            .iter()
            .filter(|_| !is_pending)
            .flat_map(|constraints| constraints.amounts());
        // `share` is the default amount of CPU and memory for a runner that requested none.
        let quota_amounts =
            if is_pending { [0; 3] } else { runner.run_details.share.counted_amounts(&runner.spec) };
        let adjusted = |sums: [u128; 3]| {
            std::array::from_fn(|at| {
                if adding { sums[at] + quota_amounts[at] } else { sums[at] - quota_amounts[at] }
            })
        };
        self.quota_use = adjusted(self.quota_use);
        if adding {
            let project_use = self.projects.entry(runner.project.clone()).or_default();
            project_use.live.insert(runner.id);
            adjust_amounts(&mut project_use.countable_resources, countable, true);
            project_use.reserved = std::array::from_fn(|at| project_use.reserved[at] + reserved[at]);
            project_use.quota_use = adjusted(project_use.quota_use);
            if runner.admitted {
                project_use.admitted += 1;
                if is_pending {
                    project_use.queued.insert(runner);
                }
            } else if !runner.run_details.awaits_predecessors {
                project_use.waiting.insert(runner);
            }
        } else if let Some(project_use) = self.projects.get_mut(&runner.project) {
            project_use.live.remove(&runner.id);
            adjust_amounts(&mut project_use.countable_resources, countable, false);
            project_use.reserved = std::array::from_fn(|at| project_use.reserved[at] - reserved[at]);
            project_use.quota_use = adjusted(project_use.quota_use);
            if runner.admitted {
                project_use.admitted -= 1;
                project_use.queued.remove(runner);
            } else {
                project_use.waiting.remove(runner);
            }
            if project_use.live.is_empty() {
                self.projects.remove(&runner.project);
            }
        }
    }

    /// Updates the indexes when a host's row changes from `before` to `after`. Most changes do not affect the indexes.
    pub(super) fn update_host(&mut self, before: Option<&HostRecord>, after: &HostRecord) {
        if before.is_none_or(|before| !has_same_index_entries(before, after)) {
            self.remove_host(before);
            self.add_host(Some(after));
        }
    }

    /// Adds a host to the indexes. When a host's row or load changes, call [`Self::remove_host`] before the change and this
    /// function after it.
    pub(super) fn add_host(&mut self, host: Option<&HostRecord>) {
        let Some(host) = host else { return };
        if host.state == HostState::Removed {
            return;
        }
        self.hosts_by_name.insert(host.name.clone(), host.id);
        if host.is_runner_list_missing {
            self.hosts_without_runner_list.insert(host.id);
        }
        if host.state == HostState::Ready && !host.cordoned {
            let free = self.free_slots_of(host);
            self.placeable.insert((free, host.id));
            self.free_slots += u64::from(free);
        }
    }

    /// Removes a host from the indexes. The host's row and load must still be the same as when it was added.
    pub(super) fn remove_host(&mut self, host: Option<&HostRecord>) {
        let Some(host) = host else { return };
        if host.state != HostState::Removed {
            self.hosts_by_name.remove(&host.name);
        }
        self.hosts_without_runner_list.remove(&host.id);
        let free = self.free_slots_of(host);
        if self.placeable.remove(&(free, host.id)) {
            self.free_slots -= u64::from(free);
        }
    }

    fn free_slots_of(&self, host: &HostRecord) -> u32 {
        host.slots.saturating_sub(self.loads.get(&host.id).map_or(0, |load| load.slots))
    }

    pub(super) fn update_key(&mut self, key: &KeyRecord, adding: bool) {
        if key.removed {
            self.removed_key_count =
                self.removed_key_count.saturating_add_signed(if adding { 1 } else { -1 });
        }
        if let (Actor::Host(_), Some(token)) = (&key.identity, &key.token) {
            update_set(&mut self.host_keys_by_token, token, key.spki, adding);
        }
        let entry = (key.identity.clone(), key.spki);
        if adding {
            self.keys_by_identity.insert(entry)
        } else {
            self.keys_by_identity.remove(&entry)
        };
    }

    pub(super) fn update_dedup(&mut self, row: &DedupRecord, adding: bool) {
        let entry = (row.retention_start(), row.actor.clone(), row.request_id);
        if adding {
            self.dedup_order.insert(entry)
        } else {
            self.dedup_order.remove(&entry)
        };
    }

    pub(super) fn update_spending(&mut self, row: &Spending, adding: bool) {
        let Spending::Charge(charge) = row else { return };
        let (charge_count, tokens) = self.billed.entry(charge.project.clone()).or_default();
        let charged_tokens = u128::from(charge.usage.tokens());
        (*charge_count, *tokens) = if adding {
            (*charge_count + 1, *tokens + charged_tokens)
        } else {
            (*charge_count - 1, *tokens - charged_tokens)
        };
        if *charge_count == 0 {
            self.billed.remove(&charge.project);
        }
    }

    /// Updates the totals of the event log for one segment, which is a range of consecutive events.
    pub(super) fn update_segment(&mut self, segment: &SegmentRecord, adding: bool) {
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
