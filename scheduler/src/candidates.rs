//! Finds the best host for a runner quickly, while a plan adds runners to the hosts.
//!
//! A `Need` is what a runner requires and prefers, and a `Misfit` is a reason why a host does not meet it. Hosts are identified by their
//! index in the [`View`]. Runners can belong to a named group, and a group can be spread over *domains*: sets of hosts with the same
//! value of a label, such as a zone.

use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use stratavore_model::constraints::{Condition, EACH_HOST, Group};
use stratavore_model::{HostLoad, HostRecord, Misfit, Need};

use crate::host_rank::{CHECKED, GROUP_MEMBERS, HostRank, PREFERENCES, RUNNERS, SCORE, STARTS_SUCCEED};
use crate::score::{environment_bonus, score};
use crate::view::View;

/// The hosts of a view, with the load that the current plan has added to them.
pub(crate) struct Hosts<'v, 'a> {
    view: &'v View<'a>,
    /// The records of the view's hosts, in a compact list for better use of the CPU cache.
    records: Vec<&'a HostRecord>,
    pub(crate) loads: Vec<HostLoad>,
    /// Each host's rank for a runner that has no preferences and no group.
    base_ranks: Vec<HostRank>,
    /// For each group, the hosts that got their first runner of that group in this plan.
    added_groups: BTreeMap<Group, Vec<usize>>,
}

impl<'v, 'a> Hosts<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, starts_succeed: impl Fn(&HostRecord) -> bool) -> Self {
        let base_ranks = view.hosts.iter().zip(0..).map(|((host, load), index)| {
            let host_rank = HostRank::of(index).with(STARTS_SUCCEED, starts_succeed(host).into());
            host_rank.with(SCORE, score(view.policy, host, load)).with(RUNNERS, load.runners)
        });
        Self {
            view,
            records: view.hosts.iter().map(|(host, _)| *host).collect(),
            base_ranks: base_ranks.collect(),
            added_groups: BTreeMap::new(),
            loads: view.hosts.iter().map(|(_, load)| load.clone()).collect(),
        }
    }

    /// Adds a runner with this need to a host.
    pub(crate) fn take(&mut self, index: usize, need: &Need<'_>) {
        let (load, base_rank) = (&mut self.loads[index], &mut self.base_ranks[index]);
        let new_group = need.constraints.group.as_ref().filter(|group| load.member_count(group) == 0);
        load.add_runner(need);
        if let Some(group) = new_group {
            match self.added_groups.get_mut(group) {
                Some(indexes) => indexes.push(index),
                None => drop(self.added_groups.insert(group.clone(), vec![index])),
            }
        }
        *base_rank = base_rank
            .with(SCORE, score(self.view.policy, self.records[index], load))
            .with(RUNNERS, load.runners);
    }

    /// The hosts that have runners of a group.
    fn hosts_with_group(&self, group: &Group) -> impl Iterator<Item = usize> {
        let before = self.view.state.hosts_of_group(group).filter_map(|host| self.view.index_of(host));
        before.chain(self.added_groups.get(group).into_iter().flatten().copied())
    }

    /// Whether the host has none of the misfits for which `is_checked` is true.
    #[inline]
    pub(crate) fn passes(&self, index: usize, need: &Need<'_>, is_checked: impl Fn(Misfit) -> bool) -> bool {
        let (host, load) = (self.records[index], &self.loads[index]);
        !Misfit::ALL.into_iter().any(|misfit| is_checked(misfit) && misfit.applies(host, load, need))
    }

    /// The exact rank of a host for this need, except that [`Spread`] still has to add the group members in the host's domain.
    fn host_rank(&self, index: usize, need: &Need<'_>, fixed_preferences: &FixedPreferences) -> HostRank {
        let (load, constraints) = (&self.loads[index], need.constraints);
        let met = constraints.preferences().filter(|(condition, wanted)| {
            condition.group().is_some_and(|group| (load.member_count(group) > 0) == *wanted)
        });
        let spread = constraints.group.as_ref().filter(|_| constraints.spread == EACH_HOST);
        fixed_preferences
            .with_bonus(self.base_ranks[index])
            .with(PREFERENCES, u32::from(fixed_preferences.met[index]) + met.count().try_into().unwrap_or(0))
            .with(GROUP_MEMBERS, spread.map_or(0, |group| load.member_count(group)))
            .with(CHECKED, 1)
    }

    fn fixed_preferences(&self, need: &Need<'a>, cache: &mut HostCache<'a>) -> FixedPreferences {
        let conditions = need.constraints.preferences().filter(|(condition, _)| condition.group().is_none());
        let met =
            Rc::clone(cache.fixed_preferences.entry(conditions.collect()).or_insert_with_key(|conditions| {
                let met = |(host, load): &(&HostRecord, HostLoad)| {
                    let met = conditions
                        .iter()
                        .filter(|(condition, wanted)| condition.holds(host, load) == *wanted);
                    met.count().try_into().unwrap_or(u8::MAX)
                };
                self.view.hosts.iter().map(met).collect()
            }));
        let bonuses = (!need.environments.is_empty()).then(|| {
            let compute = || self.records.iter().map(|host| environment_bonus(host, need)).collect();
            Rc::clone(cache.bonuses.entry(need.environments).or_insert_with(compute))
        });
        FixedPreferences { met, bonuses }
    }

    /// The rank of every host, whether it fits or not.
    pub(crate) fn host_ranks(&self, need: &Need<'a>, cache: &mut HostCache<'a>) -> Vec<HostRank> {
        let (spread, fixed_preferences) =
            (Spread::of(self, need, cache), self.fixed_preferences(need, cache));
        (0..self.loads.len())
            .map(|index| spread.with_group_members(self.host_rank(index, need, &fixed_preferences)))
            .collect()
    }
}

/// What speaks for each host, for one need, and does not change during a plan.
struct FixedPreferences {
    /// How many of the need's preferences it meets, leaving out those about groups.
    met: Rc<[u8]>,
    /// Its [`environment_bonus`], if the need names environments.
    bonuses: Option<Rc<[u32]>>,
}

impl FixedPreferences {
    #[inline]
    fn with_bonus(&self, base_rank: HostRank) -> HostRank {
        let Some(bonuses) = &self.bonuses else { return base_rank };
        base_rank.with(SCORE, base_rank.get(SCORE) + bonuses[base_rank.host_index()])
    }
}

/// Data about all hosts that does not change during a plan. Each item is computed when the first runner needs it.
#[derive(Default)]
pub(crate) struct HostCache<'a> {
    /// By label, each host's domain: hosts with the same value share a number, and those without the label have 0.
    domains: BTreeMap<&'a str, Rc<[u32]>>,
    /// [`FixedPreferences::met`], by the list of preferences.
    fixed_preferences: BTreeMap<Vec<(&'a Condition, bool)>, Rc<[u8]>>,
    /// [`FixedPreferences::bonuses`], by the list of environments.
    bonuses: BTreeMap<&'a [String], Rc<[u32]>>,
}

/// How a group is distributed over the values of a label. If the need does not spread by a label, all hosts form one domain.
struct Spread {
    /// The domain number of each host.
    domains: Option<Rc<[u32]>>,
    /// The number of the group's runners in each domain.
    group_members: Vec<u32>,
}

impl Spread {
    fn of<'a>(hosts: &Hosts<'_, 'a>, need: &Need<'a>, cache: &mut HostCache<'a>) -> Self {
        let label = need.constraints.spread.as_str();
        let Some(group) = need.constraints.group.as_ref().filter(|_| !["", EACH_HOST].contains(&label))
        else {
            return Self { domains: None, group_members: vec![0] };
        };
        let domains = cache.domains.entry(label).or_insert_with(|| {
            let (mut numbers, mut last) = (BTreeMap::new(), 0);
            let mut number = |value| {
                *numbers.entry(value).or_insert_with(|| {
                    last += 1;
                    last
                })
            };
            hosts.view.hosts.iter().map(|(host, _)| host.labels.get(label).map_or(0, &mut number)).collect()
        });
        let mut group_members = vec![0; domains.iter().max().map_or(0, |last| *last as usize) + 1];
        for index in hosts.hosts_with_group(group) {
            group_members[domains[index] as usize] += hosts.loads[index].member_count(group);
        }
        Self { domains: Some(Rc::clone(domains)), group_members }
    }

    fn domain(&self, index: usize) -> usize {
        self.domains.as_ref().map_or(0, |domains| domains[index] as usize)
    }

    fn with_group_members(&self, host_rank: HostRank) -> HostRank {
        host_rank.with(
            GROUP_MEMBERS,
            host_rank.get(GROUP_MEMBERS) + self.group_members[self.domain(host_rank.host_index())],
        )
    }
}

/// The hosts for one need, best first. There is a heap of hosts for each domain, and a heap with the best host of each domain, because
/// one placement changes the rank of a whole domain.
///
/// A host enters its heap with the best rank that it could have. The rank is corrected only when the host reaches the top, so most hosts
/// are never examined. This finds the best host as long as ranks only fall. When a rank rises, [`Self::reinsert`] must be called.
pub(crate) struct Candidates<'a> {
    need: Need<'a>,
    spread: Spread,
    fixed_preferences: FixedPreferences,
    heaps: Vec<BinaryHeap<HostRank>>,
    domain_bests: BinaryHeap<HostRank>,
}

impl<'a> Candidates<'a> {
    /// `suitable` lists the hosts that would meet the need if their current runners were ignored.
    pub(crate) fn new(
        hosts: &Hosts<'_, 'a>,
        need: &Need<'a>,
        suitable: impl Iterator<Item = usize>,
        cache: &mut HostCache<'a>,
    ) -> Self {
        let (spread, fixed_preferences) =
            (Spread::of(hosts, need, cache), hosts.fixed_preferences(need, cache));
        let mut lists = vec![Vec::new(); spread.group_members.len()];
        // A group runs on few hosts. So the optimistic rank assumes that avoided groups are absent, and looks up where preferred groups
        // are.
        let avoided: u32 = need.constraints.avoid.iter().filter_map(Condition::group).map(|_| 1).sum();
        let mut preferred = Vec::new();
        for group in need.constraints.prefer.iter().filter_map(Condition::group) {
            preferred.resize(hosts.loads.len(), 0_u8);
            hosts
                .hosts_with_group(group)
                .for_each(|index| preferred[index] = preferred[index].saturating_add(1));
        }
        for index in suitable {
            let met = u32::from(fixed_preferences.met[index])
                + avoided
                + preferred.get(index).copied().map_or(0, u32::from);
            lists[spread.domain(index)]
                .push(fixed_preferences.with_bonus(hosts.base_ranks[index]).with(PREFERENCES, met));
        }
        let heaps: Vec<_> = lists.into_iter().map(BinaryHeap::from).collect();
        let domain_bests =
            heaps.iter().filter_map(|heap| Some(spread.with_group_members(*heap.peek()?))).collect();
        Self { need: *need, spread, fixed_preferences, heaps, domain_bests }
    }

    pub(crate) fn best(&mut self, hosts: &Hosts<'_, '_>) -> Option<usize> {
        while let Some(mut head) = self.domain_bests.peek_mut() {
            let best = best_in_domain(
                &mut self.heaps[self.spread.domain(head.host_index())],
                hosts,
                &self.need,
                &self.fixed_preferences,
            );
            match best.map(|best| self.spread.with_group_members(best)) {
                Some(best) if best == *head => return Some(best.host_index()),
                Some(best) => *head = best,
                None => drop(PeekMut::pop(head)),
            }
        }
        None
    }

    /// Updates the ranks after a runner of `group` was placed on a host.
    pub(crate) fn record_group_member(&mut self, hosts: &Hosts<'_, '_>, index: usize, group: &Group) {
        let constraints = self.need.constraints;
        if self.spread.domains.is_some() && constraints.group.as_ref() == Some(group) {
            let domain = self.spread.domain(index);
            self.spread.group_members[domain] += 1;
        }
        let mut wanted = constraints.require.iter().chain(&constraints.prefer);
        if wanted.any(|condition| condition.group() == Some(group))
            && hosts.loads[index].member_count(group) == 1
        {
            self.reinsert(hosts, index);
        }
    }

    /// Adds a host to the heaps again, because its rank has risen.
    pub(crate) fn reinsert(&mut self, hosts: &Hosts<'_, '_>, index: usize) {
        if hosts.passes(index, &self.need, |_| true) {
            let host_rank = hosts.host_rank(index, &self.need, &self.fixed_preferences);
            self.heaps[self.spread.domain(index)].push(host_rank);
            self.domain_bests.push(self.spread.with_group_members(host_rank));
        }
    }
}

/// Corrects or removes the top of the heap until it is a host that fits and has its exact rank.
fn best_in_domain(
    heap: &mut BinaryHeap<HostRank>,
    hosts: &Hosts<'_, '_>,
    need: &Need<'_>,
    fixed_preferences: &FixedPreferences,
) -> Option<HostRank> {
    while let Some(mut top) = heap.peek_mut() {
        let index = top.host_index();
        let base_rank = hosts.base_ranks[index];
        // A different runner count means that the rank is outdated, because within a plan a host changes only by getting a runner.
        if top.get(RUNNERS) != base_rank.get(RUNNERS) {
            *top = fixed_preferences
                .with_bonus(base_rank)
                .with(PREFERENCES, top.get(PREFERENCES))
                .with(GROUP_MEMBERS, top.get(GROUP_MEMBERS));
        } else if top.get(CHECKED) == 1 {
            return Some(*top);
        } else if hosts.passes(index, need, |misfit| misfit.is_caused_by_load() || misfit == Misfit::Affinity)
        {
            *top = hosts.host_rank(index, need, fixed_preferences);
        } else {
            PeekMut::pop(top);
        }
    }
    None
}
