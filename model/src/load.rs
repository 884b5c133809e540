//! The load that runners put on a host: the sums of what they reserve, and the groups that they belong to or forbid. The scheduler and the
//! placement checks read it. A group is a named set of runners that are placed with regard to each other. Here a group is
//! represented by its key, a hash of its name.

use std::fmt;
use std::sync::Arc;

use crate::constraints::{Amounts, Condition, Constraints, Group, NO_AMOUNTS, adjust_amounts};
use crate::fit::Need;

/// The load of one host. It is cheap to clone, because the scheduler clones it for every host.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostLoad {
    pub runners: u32,
    /// The host's capacity for runners is counted in slots. This many are reserved.
    pub slots: u32,
    /// In thousandths of a CPU.
    pub cpu_milli: u64,
    pub memory_bytes: u64,
    /// The countable resources and groups, or `None` if there are none.
    named: Option<Arc<ResourcesAndGroups>>,
    /// A Bloom filter of group keys. Most lookups are for an absent group, and end here without a cache miss.
    filter: [u64; 8],
    /// Group keys that [`Self::take`] has added. They are kept outside `named`, so that a clone need not copy `named` to add its first
    /// runners.
    recent: Vec<u64>,
}

/// Once `recent` has this many keys, further ones go to `named`.
const RECENT_MAX: usize = 32;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
struct ResourcesAndGroups {
    resources: Amounts,
    /// Runner counts, sorted by key. A group's key counts its members; the bitwise complement of that key counts the runners that forbid
    /// the group.
    groups: Vec<(u64, u32)>,
}

impl HostLoad {
    /// A copy with one more runner that has this need.
    #[must_use]
    pub fn with(&self, need: &Need<'_>) -> Self {
        let mut load = self.clone();
        load.take(need);
        load
    }

    /// Adds one runner with this need.
    pub fn take(&mut self, need: &Need<'_>) {
        self.runners = self.runners.saturating_add(1);
        self.slots = self.slots.saturating_add(need.slots);
        self.cpu_milli = self.cpu_milli.saturating_add(need.cpu_milli);
        self.memory_bytes = self.memory_bytes.saturating_add(need.memory_bytes);
        if self.recent.len() >= RECENT_MAX || !need.constraints.resources.is_empty() {
            let adding = true;
            return self.count_named(need.constraints, adding);
        }
        for key in keys(need.constraints) {
            self.recent.push(key);
            self.filter[filter_word(key)] |= filter_bits(key);
        }
    }

    /// Adds one runner's countable resources and groups to `named`, or subtracts them if `adding` is false.
    pub(crate) fn count_named(&mut self, constraints: &Constraints, adding: bool) {
        let mut keys = keys(constraints).peekable();
        if keys.peek().is_none() && constraints.resources.is_empty() {
            return;
        }
        let ResourcesAndGroups { resources, groups } = Arc::make_mut(self.named.get_or_insert_default());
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
            self::keys(constraints).for_each(|key| self.filter[filter_word(key)] |= filter_bits(key));
        } else {
            // A Bloom filter cannot forget a key, so it is rebuilt.
            self.filter = [0; 8];
            let remaining = groups.iter().map(|(key, _)| key).chain(&self.recent);
            remaining.for_each(|key| self.filter[filter_word(*key)] |= filter_bits(*key));
        }
        if resources.is_empty() && groups.is_empty() {
            self.named = None;
        }
    }

    #[must_use]
    #[inline]
    pub fn resources(&self) -> &Amounts {
        self.named.as_ref().map_or(&NO_AMOUNTS, |named| &named.resources)
    }

    /// How many runners of the group are on the host.
    #[must_use]
    #[inline]
    pub fn members(&self, group: &Group) -> u32 {
        self.count_for_key(group.key)
    }

    /// Whether a runner here forbids the group.
    #[must_use]
    #[inline]
    pub fn forbids(&self, group: &Group) -> bool {
        self.count_for_key(!group.key) > 0
    }

    #[inline]
    fn count_for_key(&self, key: u64) -> u32 {
        if self.filter[filter_word(key)] & filter_bits(key) != filter_bits(key) {
            return 0;
        }
        let recent = self.recent.iter().map(|other| u32::from(*other == key)).sum::<u32>();
        let groups = self.named.as_ref().map_or(&[][..], |named| &named.groups);
        recent + groups.binary_search_by_key(&key, |(key, _)| *key).map_or(0, |at| groups[at].1)
    }
}

/// The keys under which a runner is counted: that of its own group, and the complement of the key of each group that it forbids.
fn keys(constraints: &Constraints) -> impl Iterator<Item = u64> {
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
