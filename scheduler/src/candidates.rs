//! The hosts that will do for one need, best first, while a plan fills them up.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};
use std::rc::Rc;

use stratavore_model::constraints::{EACH_HOST, Group};
use stratavore_model::{HostLoad, HostRecord, Misfit, Need};

use crate::score::score;
use crate::view::View;

/// The best host has the greatest; the fields count in their order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Standing {
    /// Starts succeed there.
    starts: bool,
    /// How many of the runner's preferences it meets.
    preferences: u8,
    /// Runners of a spread group in the host's domain.
    pub(crate) crowd: Reverse<u32>,
    score: u32,
    runners: Reverse<u32>,
    /// Its place in the view, which is by id.
    at: Reverse<u32>,
    /// The host is known to fit, and to be no worse than this says.
    checked: bool,
}

impl Standing {
    const fn at(self) -> usize {
        self.at.0 as usize
    }
}

/// The hosts of a view as a plan has filled them so far.
pub(crate) struct Hosts<'v, 'a> {
    view: &'v View<'a>,
    pub(crate) loads: Vec<HostLoad>,
    /// For a runner without preferences.
    plain: Vec<Standing>,
    /// Where this plan has put the first runner of a group.
    entered: BTreeMap<Group, Vec<usize>>,
}

impl<'v, 'a> Hosts<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, starts: impl Fn(&HostRecord) -> bool) -> Self {
        let plain = view.hosts.iter().zip(0..).map(|((host, load), at)| Standing {
            starts: starts(host),
            preferences: 0,
            crowd: Reverse(0),
            score: score(view.policy, host, load),
            runners: Reverse(load.runners),
            at: Reverse(at),
            checked: false,
        });
        Self {
            view,
            plain: plain.collect(),
            entered: BTreeMap::new(),
            loads: view.hosts.iter().map(|(_, load)| load.clone()).collect(),
        }
    }

    pub(crate) fn take(&mut self, at: usize, need: &Need<'_>) {
        let (load, plain) = (&mut self.loads[at], &mut self.plain[at]);
        load.take(need);
        if let Some(group) = need.constraints.group.as_ref().filter(|group| load.members(group) == 1) {
            match self.entered.get_mut(group) {
                Some(entered) => entered.push(at),
                None => drop(self.entered.insert(group.clone(), vec![at])),
            }
        }
        (plain.score, plain.runners) =
            (score(self.view.policy, self.view.hosts[at].0, load), Reverse(load.runners));
    }

    /// Whether the host passes these predicates.
    #[inline]
    pub(crate) fn passes(&self, at: usize, need: &Need<'_>, asked: impl Fn(Misfit) -> bool) -> bool {
        let (host, load) = (self.view.hosts[at].0, &self.loads[at]);
        !Misfit::ALL.into_iter().any(|misfit| asked(misfit) && misfit.applies(host, load, need))
    }

    /// Without the crowd of a label's domain, which [`Spread`] adds.
    fn standing(&self, at: usize, need: &Need<'_>) -> Standing {
        let (host, load, constraints) = (self.view.hosts[at].0, &self.loads[at], need.constraints);
        let met =
            constraints.preferences().filter(|(condition, wanted)| condition.holds(host, load) == *wanted);
        let spread = constraints.group.as_ref().filter(|_| constraints.spread == EACH_HOST);
        Standing {
            preferences: met.count().try_into().unwrap_or(u8::MAX),
            crowd: Reverse(spread.map_or(0, |group| load.members(group))),
            checked: true,
            ..self.plain[at]
        }
    }

    /// Of every host, whether it fits or not.
    pub(crate) fn standings(&self, need: &Need<'a>, domains: &mut Domains<'a>) -> Vec<Standing> {
        let spread = Spread::of(self, need, domains);
        (0..self.loads.len()).map(|at| spread.with_crowd(self.standing(at, need))).collect()
    }
}

/// By label, each host's domain: hosts with the same value share a number, and those without the label have 0.
pub(crate) type Domains<'a> = BTreeMap<&'a str, Rc<[u32]>>;

/// How a group lies over the values of a label. Without one, all hosts are one domain.
struct Spread {
    domains: Option<Rc<[u32]>>,
    crowds: Vec<u32>,
}

impl Spread {
    fn of<'a>(hosts: &Hosts<'_, 'a>, need: &Need<'a>, known: &mut Domains<'a>) -> Self {
        let label = need.constraints.spread.as_str();
        let Some(group) = need.constraints.group.as_ref().filter(|_| !["", EACH_HOST].contains(&label))
        else {
            return Self { domains: None, crowds: vec![0] };
        };
        let domains = known.entry(label).or_insert_with(|| {
            let (mut numbers, mut last) = (BTreeMap::new(), 0);
            let mut number = |value| {
                *numbers.entry(value).or_insert_with(|| {
                    last += 1;
                    last
                })
            };
            hosts.view.hosts.iter().map(|(host, _)| host.labels.get(label).map_or(0, &mut number)).collect()
        });
        let mut crowds = vec![0; domains.iter().max().map_or(0, |last| *last as usize) + 1];
        let before = hosts.view.state.hosts_of(group).filter_map(|host| hosts.view.place_of(host));
        for at in before.chain(hosts.entered.get(group).into_iter().flatten().copied()) {
            crowds[domains[at] as usize] += hosts.loads[at].members(group);
        }
        Self { domains: Some(Rc::clone(domains)), crowds }
    }

    fn domain(&self, at: usize) -> usize {
        self.domains.as_ref().map_or(0, |domains| domains[at] as usize)
    }

    fn with_crowd(&self, standing: Standing) -> Standing {
        Standing { crowd: Reverse(standing.crowd.0 + self.crowds[self.domain(standing.at())]), ..standing }
    }
}

/// A heap of hosts for each domain, and a heap of the domains' best: a placement changes the crowd of a whole domain.
///
/// An entry begins as the best that its host could be, and is corrected when it comes to the top, so most hosts are never
/// looked at. That finds the best one as long as standings only fall; where one rises, [`Self::enter`] is called.
pub(crate) struct Candidates<'a> {
    need: Need<'a>,
    spread: Spread,
    heaps: Vec<BinaryHeap<Standing>>,
    heads: BinaryHeap<Standing>,
}

impl<'a> Candidates<'a> {
    /// Of hosts that would do but for what they run.
    pub(crate) fn new(
        hosts: &Hosts<'_, 'a>,
        need: &Need<'a>,
        suitable: impl Iterator<Item = usize>,
        domains: &mut Domains<'a>,
    ) -> Self {
        let spread = Spread::of(hosts, need, domains);
        let mut lists = vec![Vec::new(); spread.crowds.len()];
        let preferences = need.constraints.preferences().count().try_into().unwrap_or(u8::MAX);
        suitable.for_each(|at| lists[spread.domain(at)].push(Standing { preferences, ..hosts.plain[at] }));
        let heaps: Vec<_> = lists.into_iter().map(BinaryHeap::from).collect();
        let heads = heaps.iter().filter_map(|heap| Some(spread.with_crowd(*heap.peek()?))).collect();
        Self { need: *need, spread, heaps, heads }
    }

    pub(crate) fn best(&mut self, hosts: &Hosts<'_, '_>) -> Option<usize> {
        while let Some(mut head) = self.heads.peek_mut() {
            let best = best_of(&mut self.heaps[self.spread.domain(head.at())], hosts, &self.need);
            match best.map(|best| self.spread.with_crowd(best)) {
                Some(best) if best == *head => return Some(best.at()),
                Some(best) => *head = best,
                None => drop(PeekMut::pop(head)),
            }
        }
        None
    }

    /// A runner of `group` has come to a host.
    pub(crate) fn note(&mut self, hosts: &Hosts<'_, '_>, at: usize, group: &Group) {
        let constraints = self.need.constraints;
        if self.spread.domains.is_some() && constraints.group.as_ref() == Some(group) {
            let domain = self.spread.domain(at);
            self.spread.crowds[domain] += 1;
        }
        let mut sought = constraints.require.iter().chain(&constraints.prefer);
        if sought.any(|condition| condition.group() == Some(group)) && hosts.loads[at].members(group) == 1 {
            self.enter(hosts, at);
        }
    }

    /// The standing of a host has risen.
    pub(crate) fn enter(&mut self, hosts: &Hosts<'_, '_>, at: usize) {
        if hosts.passes(at, &self.need, |_| true) {
            let standing = hosts.standing(at, &self.need);
            self.heaps[self.spread.domain(at)].push(standing);
            self.heads.push(self.spread.with_crowd(standing));
        }
    }
}

fn best_of(heap: &mut BinaryHeap<Standing>, hosts: &Hosts<'_, '_>, need: &Need<'_>) -> Option<Standing> {
    while let Some(mut top) = heap.peek_mut() {
        let at = top.at();
        let plain = hosts.plain[at];
        // Whatever changes a host within a plan adds a runner to it.
        if top.runners != plain.runners {
            *top = Standing { preferences: top.preferences, crowd: top.crowd, ..plain };
        } else if top.checked {
            return Some(*top);
        } else if hosts.passes(at, need, |misfit| misfit.is_resource() || misfit == Misfit::Affinity) {
            *top = hosts.standing(at, need);
        } else {
            PeekMut::pop(top);
        }
    }
    None
}
