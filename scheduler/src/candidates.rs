//! The feasible hosts for one need, best first, while a plan fills them up.

use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use stratavore_model::constraints::{Condition, EACH_HOST, Group};
use stratavore_model::{HostLoad, HostRecord, Misfit, Need};

use crate::host_rank::{CHECKED, GROUP_MEMBERS, HostRank, PREFERENCES, RUNNERS, SCORE, STARTS};
use crate::score::score;
use crate::view::View;

/// The hosts of a view as a plan has filled them so far.
pub(crate) struct Hosts<'v, 'a> {
    view: &'v View<'a>,
    /// The view's hosts, contiguous for the processor's cache.
    records: Vec<&'a HostRecord>,
    pub(crate) loads: Vec<HostLoad>,
    /// For a runner without preferences.
    plain: Vec<HostRank>,
    /// Where this plan has put the first runner of a group.
    entered: BTreeMap<Group, Vec<usize>>,
}

impl<'v, 'a> Hosts<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, starts: impl Fn(&HostRecord) -> bool) -> Self {
        let plain = view.hosts.iter().zip(0..).map(|((host, load), at)| {
            let host_rank = HostRank::of(at).with(STARTS, starts(host).into());
            host_rank.with(SCORE, score(view.policy, host, load)).with(RUNNERS, load.runners)
        });
        Self {
            view,
            records: view.hosts.iter().map(|(host, _)| *host).collect(),
            plain: plain.collect(),
            entered: BTreeMap::new(),
            loads: view.hosts.iter().map(|(_, load)| load.clone()).collect(),
        }
    }

    pub(crate) fn take(&mut self, at: usize, need: &Need<'_>) {
        let (load, plain) = (&mut self.loads[at], &mut self.plain[at]);
        let first_of = need.constraints.group.as_ref().filter(|group| load.members(group) == 0);
        load.take(need);
        if let Some(group) = first_of {
            match self.entered.get_mut(group) {
                Some(entered) => entered.push(at),
                None => drop(self.entered.insert(group.clone(), vec![at])),
            }
        }
        *plain =
            plain.with(SCORE, score(self.view.policy, self.records[at], load)).with(RUNNERS, load.runners);
    }

    /// The hosts that have runners of a group.
    fn with_group(&self, group: &Group) -> impl Iterator<Item = usize> {
        let before = self.view.state.hosts_of(group).filter_map(|host| self.view.place_of(host));
        before.chain(self.entered.get(group).into_iter().flatten().copied())
    }

    /// Whether the host passes these predicates.
    #[inline]
    pub(crate) fn passes(&self, at: usize, need: &Need<'_>, asked: impl Fn(Misfit) -> bool) -> bool {
        let (host, load) = (self.records[at], &self.loads[at]);
        !Misfit::ALL.into_iter().any(|misfit| asked(misfit) && misfit.applies(host, load, need))
    }

    /// Without the count of group members in a label's domain, which [`Spread`] adds.
    fn host_rank(&self, at: usize, need: &Need<'_>, lasting: &[u8]) -> HostRank {
        let (load, constraints) = (&self.loads[at], need.constraints);
        let met = constraints.preferences().filter(|(condition, wanted)| {
            condition.group().is_some_and(|group| (load.members(group) > 0) == *wanted)
        });
        let spread = constraints.group.as_ref().filter(|_| constraints.spread == EACH_HOST);
        self.plain[at]
            .with(PREFERENCES, u32::from(lasting[at]) + met.count().try_into().unwrap_or(0))
            .with(GROUP_MEMBERS, spread.map_or(0, |group| load.members(group)))
            .with(CHECKED, 1)
    }

    /// For each host, how many of the preferences that are not about a group it meets.
    fn lasting(&self, need: &Need<'a>, known: &mut CachedHosts<'a>) -> Rc<[u8]> {
        let asked = need.constraints.preferences().filter(|(condition, _)| condition.group().is_none());
        Rc::clone(known.lasting.entry(asked.collect()).or_insert_with_key(|asked| {
            let met = |(host, load): &(&HostRecord, HostLoad)| {
                let met = asked.iter().filter(|(condition, wanted)| condition.holds(host, load) == *wanted);
                met.count().try_into().unwrap_or(u8::MAX)
            };
            self.view.hosts.iter().map(met).collect()
        }))
    }

    /// The rank of every host, whether it fits or not.
    pub(crate) fn host_ranks(&self, need: &Need<'a>, known: &mut CachedHosts<'a>) -> Vec<HostRank> {
        let (spread, lasting) = (Spread::of(self, need, known), self.lasting(need, known));
        (0..self.loads.len())
            .map(|at| spread.with_group_members(self.host_rank(at, need, &lasting)))
            .collect()
    }
}

/// Data that is constant within a plan, computed for all hosts when the first runner needs it.
#[derive(Default)]
pub(crate) struct CachedHosts<'a> {
    /// By label, each host's domain: hosts with the same value share a number, and those without the label have 0.
    domains: BTreeMap<&'a str, Rc<[u32]>>,
    /// See [`Hosts::lasting`].
    lasting: BTreeMap<Vec<(&'a Condition, bool)>, Rc<[u8]>>,
}

/// How a group is distributed over the values of a label. Without a label, all hosts are one domain.
struct Spread {
    domains: Option<Rc<[u32]>>,
    group_members: Vec<u32>,
}

impl Spread {
    fn of<'a>(hosts: &Hosts<'_, 'a>, need: &Need<'a>, known: &mut CachedHosts<'a>) -> Self {
        let label = need.constraints.spread.as_str();
        let Some(group) = need.constraints.group.as_ref().filter(|_| !["", EACH_HOST].contains(&label))
        else {
            return Self { domains: None, group_members: vec![0] };
        };
        let domains = known.domains.entry(label).or_insert_with(|| {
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
        for at in hosts.with_group(group) {
            group_members[domains[at] as usize] += hosts.loads[at].members(group);
        }
        Self { domains: Some(Rc::clone(domains)), group_members }
    }

    fn domain(&self, at: usize) -> usize {
        self.domains.as_ref().map_or(0, |domains| domains[at] as usize)
    }

    fn with_group_members(&self, host_rank: HostRank) -> HostRank {
        host_rank.with(
            GROUP_MEMBERS,
            host_rank.get(GROUP_MEMBERS) + self.group_members[self.domain(host_rank.at())],
        )
    }
}

/// A heap of hosts for each domain, and a heap of the domains' best hosts: a placement changes the group member count of a whole domain.
///
/// An entry starts with the best rank that its host could have, and is corrected when it reaches the top, so most hosts are never
/// examined. That finds the best host as long as ranks only fall; when one rises, [`Self::enter`] is called.
pub(crate) struct Candidates<'a> {
    need: Need<'a>,
    spread: Spread,
    lasting: Rc<[u8]>,
    heaps: Vec<BinaryHeap<HostRank>>,
    heads: BinaryHeap<HostRank>,
}

impl<'a> Candidates<'a> {
    /// The candidates are the hosts that would be feasible if their current runners were ignored.
    pub(crate) fn new(
        hosts: &Hosts<'_, 'a>,
        need: &Need<'a>,
        suitable: impl Iterator<Item = usize>,
        known: &mut CachedHosts<'a>,
    ) -> Self {
        let (spread, lasting) = (Spread::of(hosts, need, known), hosts.lasting(need, known));
        let mut lists = vec![Vec::new(); spread.group_members.len()];
        // A group is on few hosts: an avoided group is assumed absent, and a preferred one is looked up.
        let avoided: u32 = need.constraints.avoid.iter().filter_map(Condition::group).map(|_| 1).sum();
        let mut sought = Vec::new();
        for group in need.constraints.prefer.iter().filter_map(Condition::group) {
            sought.resize(hosts.loads.len(), 0_u8);
            hosts.with_group(group).for_each(|at| sought[at] = sought[at].saturating_add(1));
        }
        for at in suitable {
            let met = u32::from(lasting[at]) + avoided + sought.get(at).copied().map_or(0, u32::from);
            lists[spread.domain(at)].push(hosts.plain[at].with(PREFERENCES, met));
        }
        let heaps: Vec<_> = lists.into_iter().map(BinaryHeap::from).collect();
        let heads = heaps.iter().filter_map(|heap| Some(spread.with_group_members(*heap.peek()?))).collect();
        Self { need: *need, spread, lasting, heaps, heads }
    }

    pub(crate) fn best(&mut self, hosts: &Hosts<'_, '_>) -> Option<usize> {
        while let Some(mut head) = self.heads.peek_mut() {
            let best =
                best_of(&mut self.heaps[self.spread.domain(head.at())], hosts, &self.need, &self.lasting);
            match best.map(|best| self.spread.with_group_members(best)) {
                Some(best) if best == *head => return Some(best.at()),
                Some(best) => *head = best,
                None => drop(PeekMut::pop(head)),
            }
        }
        None
    }

    /// A runner of `group` was placed on a host.
    pub(crate) fn note(&mut self, hosts: &Hosts<'_, '_>, at: usize, group: &Group) {
        let constraints = self.need.constraints;
        if self.spread.domains.is_some() && constraints.group.as_ref() == Some(group) {
            let domain = self.spread.domain(at);
            self.spread.group_members[domain] += 1;
        }
        let mut sought = constraints.require.iter().chain(&constraints.prefer);
        if sought.any(|condition| condition.group() == Some(group)) && hosts.loads[at].members(group) == 1 {
            self.enter(hosts, at);
        }
    }

    /// The rank of a host has risen.
    pub(crate) fn enter(&mut self, hosts: &Hosts<'_, '_>, at: usize) {
        if hosts.passes(at, &self.need, |_| true) {
            let host_rank = hosts.host_rank(at, &self.need, &self.lasting);
            self.heaps[self.spread.domain(at)].push(host_rank);
            self.heads.push(self.spread.with_group_members(host_rank));
        }
    }
}

fn best_of(
    heap: &mut BinaryHeap<HostRank>,
    hosts: &Hosts<'_, '_>,
    need: &Need<'_>,
    lasting: &[u8],
) -> Option<HostRank> {
    while let Some(mut top) = heap.peek_mut() {
        let at = top.at();
        let plain = hosts.plain[at];
        // Within a plan, every change to a host adds a runner to it.
        if top.get(RUNNERS) != plain.get(RUNNERS) {
            *top = plain.with(PREFERENCES, top.get(PREFERENCES)).with(GROUP_MEMBERS, top.get(GROUP_MEMBERS));
        } else if top.get(CHECKED) == 1 {
            return Some(*top);
        } else if hosts.passes(at, need, |misfit| misfit.is_resource() || misfit == Misfit::Affinity) {
            *top = hosts.host_rank(at, need, lasting);
        } else {
            PeekMut::pop(top);
        }
    }
    None
}
