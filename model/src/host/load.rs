//! The load that runners put on a host: the sums of what they reserve, and the groups that they belong to or forbid. The
//! scheduler and the placement checks read the load.
//!
//! A runner *forbids* a group if it must not share a host with that group's members. Here a group is represented by its *key*, a
//! hash of its name.

use std::fmt;
use std::sync::Arc;

use crate::constraints::{Amounts, Condition, Constraints, Group, NO_AMOUNTS, adjust_amounts};
use crate::host::fit::Need;

/// The load of one host. Cloning must be cheap, because the scheduler clones it for every host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostLoad {
    pub runners: u32,
    /// In the state's index this counts the quiet tasks too; [`crate::State::host_load`] subtracts them.
    pub busy_tasks: u32,
    /// How many slots are reserved. A host's capacity for runners is counted in slots.
    pub slots: u32,
    /// In thousandths of a CPU.
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// The reserved countable resources, such as GPUs, and how many runners belong to or forbid each group; `None` if both are empty.
    resources_and_groups: Option<Arc<ResourcesAndGroups>>,
    /// A Bloom filter of group keys. Most lookups are for an absent group, and the filter answers those without a cache miss.
    bloom_filter: [u64; 8],
    /// A cloned load shares `resources_and_groups` with the original, so adding a group key there would mean copying the whole
    /// value. To avoid that copy, [`Self::add_runner`] puts new keys in this list instead. Lookups add up the counts from both.
    recent_keys: Vec<u64>,
}

/// Once `recent_keys` has this many keys, further ones go to `resources_and_groups`.
const RECENT_KEYS_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ResourcesAndGroups {
    resources: Amounts,
    /// Pairs of a key and a number of runners, sorted by key. The number of a group's members is stored under the group's key.
    /// The number of runners that forbid the group is stored under the bitwise complement of that key.
    groups: Vec<(u64, u32)>,
}

impl HostLoad {
    /// Returns a copy with one more runner. `need` holds that runner's reservations and placement constraints.
    #[must_use]
    pub fn with_runner(&self, need: &Need<'_>) -> Self {
        let mut load = self.clone();
        load.add_runner(need);
        load
    }

    /// Adds one runner to the load.
    pub fn add_runner(&mut self, need: &Need<'_>) {
        self.runners = self.runners.saturating_add(1);
        self.busy_tasks = self.busy_tasks.saturating_add(need.is_busy_task.into());
        self.slots = self.slots.saturating_add(need.slots);
        self.cpu_milli = self.cpu_milli.saturating_add(need.cpu_milli);
        self.memory_bytes = self.memory_bytes.saturating_add(need.memory_bytes);
        if self.recent_keys.len() >= RECENT_KEYS_MAX || !need.constraints.resources.is_empty() {
            let adding = true;
            return self.update_resources_and_groups(need.constraints, adding);
        }
        for key in group_keys(need.constraints) {
            self.recent_keys.push(key);
            self.bloom_filter[filter_word(key)] |= filter_bits(key);
        }
    }

    /// Adds one runner's countable resources and groups to `resources_and_groups`, or subtracts them if `adding` is false.
    pub(crate) fn update_resources_and_groups(&mut self, constraints: &Constraints, adding: bool) {
        let mut keys = group_keys(constraints).peekable();
        if keys.peek().is_none() && constraints.resources.is_empty() {
            return;
        }
        let ResourcesAndGroups { resources, groups } =
            Arc::make_mut(self.resources_and_groups.get_or_insert_default());
        adjust_amounts(resources, &constraints.resources, adding);
        for key in keys {
            match groups.binary_search_by_key(&key, |(key, _)| *key) {
                Ok(at) if adding => groups[at].1 += 1,
                Ok(at) if groups[at].1 > 1 => groups[at].1 -= 1,
                Ok(at) => drop(groups.remove(at)),
                Err(at) if adding => groups.insert(at, (key, 1)),
                Err(_) => {}
            }
        }
        if adding {
            group_keys(constraints).for_each(|key| self.bloom_filter[filter_word(key)] |= filter_bits(key));
        } else {
            // A Bloom filter cannot forget a key, so it is rebuilt.
            self.bloom_filter = [0; 8];
            let remaining = groups.iter().map(|(key, _)| key).chain(&self.recent_keys);
            remaining.for_each(|key| self.bloom_filter[filter_word(*key)] |= filter_bits(*key));
        }
        if resources.is_empty() && groups.is_empty() {
            self.resources_and_groups = None;
        }
    }

    #[must_use]
    #[inline]
    pub fn resources(&self) -> &Amounts {
        self.resources_and_groups.as_ref().map_or(&NO_AMOUNTS, |counts| &counts.resources)
    }

    /// How many runners of the group are on the host.
    #[must_use]
    #[inline]
    pub fn member_count(&self, group: &Group) -> u32 {
        self.count_for_key(group.key)
    }

    /// Whether a runner here forbids the group.
    #[must_use]
    #[inline]
    pub fn is_group_forbidden(&self, group: &Group) -> bool {
        self.count_for_key(!group.key) > 0
    }

    #[inline]
    fn count_for_key(&self, key: u64) -> u32 {
        if self.bloom_filter[filter_word(key)] & filter_bits(key) != filter_bits(key) {
            return 0;
        }
        let recent_count = self.recent_keys.iter().map(|other| u32::from(*other == key)).sum::<u32>();
        let groups = self.resources_and_groups.as_ref().map_or(&[][..], |counts| &counts.groups);
        recent_count + groups.binary_search_by_key(&key, |(key, _)| *key).map_or(0, |at| groups[at].1)
    }
}

/// The keys under which a runner is counted: the key of its own group, and the complemented key of each group that it forbids.
fn group_keys(constraints: &Constraints) -> impl Iterator<Item = u64> {
    let forbidden = constraints.forbid.iter().filter_map(Condition::group).map(|group| !group.key);
    constraints.group.iter().map(|group| group.key).chain(forbidden)
}

/// The index of the Bloom filter's word for a key.
const fn filter_word(key: u64) -> usize {
    (key >> 6 & 7) as usize
}

/// The three bits that a key sets in its word of the Bloom filter.
const fn filter_bits(key: u64) -> u64 {
    1 << (key & 63) | 1 << (key >> 9 & 63) | 1 << (key >> 15 & 63)
}

impl fmt::Display for HostLoad {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} slots, {} milli cpu, {} bytes", self.slots, self.cpu_milli, self.memory_bytes)
    }
}
