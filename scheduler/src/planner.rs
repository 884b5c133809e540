//! Finds a host for one runner after another, and tracks the capacity that it has assigned.

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_model::constraints::{Amounts, Condition, Group, count, enough_for};
use stratavore_model::{HostId, Millis, Misfit, Need, RunnerRecord, fits_nowhere, session};

use crate::candidates::{CachedHosts, Candidates, Hosts};
use crate::filter::{Reason, reasons};
use crate::host_rank::HostRank;
use crate::quota::QuotaLedger;
use crate::score::Policy;
use crate::view::View;

/// If this many runners await a restart because one host failed to start them, the host is to blame: new runners go elsewhere, although
/// it is the emptiest.
const FAILING_SINCE: u32 = 3;

/// Needs whose candidates are kept at a time: 16 bytes for each host.
const OPEN_MAX: usize = 256;

/// Greatest for a runner's best host: one that has the session's tree, and on which its last starts have not failed.
pub(crate) type Choice = (bool, bool, HostRank);

pub(crate) struct Planner<'v, 'a> {
    pub(crate) view: &'v View<'a>,
    /// Includes this plan's placements and reservations.
    pub(crate) hosts: Hosts<'v, 'a>,
    /// The same for the shared resources.
    pub(crate) shared: Amounts,
    pub(crate) quotas: QuotaLedger<'a>,
    /// How many hosts were looked at, as a measure of the time taken.
    pub(crate) effort: usize,
    /// Runners with equal needs share their candidates in `open`, or why there are none.
    needs: BTreeMap<Need<'a>, Result<usize, Arc<[Reason]>>>,
    open: Vec<Candidates<'a>>,
    /// The entries of `open` that belong to a group, or name it.
    watchers: BTreeMap<&'a Group, Vec<usize>>,
    /// By the fingerprint of a need, the hosts that would be feasible if their current runners were ignored, or why none would be.
    suitable: BTreeMap<u64, Result<Vec<usize>, Arc<[Reason]>>>,
    known: CachedHosts<'a>,
    /// Needs checked so far, and whether no host would meet them even if it were empty.
    nowhere: BTreeMap<Need<'a>, bool>,
}

const fn is_about_groups(misfit: Misfit) -> bool {
    matches!(misfit, Misfit::Affinity | Misfit::AntiAffinity)
}

impl<'v, 'a> Planner<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, now: Millis) -> Self {
        let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
        let waiting = view.state.backing_off(now).filter_map(|(_, id)| view.state.runner(id));
        for host in waiting.filter_map(|runner| runner.failed_on().next()) {
            *failures.entry(host).or_default() += 1;
        }
        Self {
            view,
            hosts: Hosts::new(view, |host| {
                failures.get(&host.id).is_none_or(|runners| *runners < FAILING_SINCE)
            }),
            shared: view.state.shared_in_use().clone(),
            quotas: QuotaLedger::of(view.state),
            effort: 0,
            needs: BTreeMap::new(),
            open: Vec::new(),
            watchers: BTreeMap::new(),
            suitable: BTreeMap::new(),
            known: CachedHosts::default(),
            nowhere: BTreeMap::new(),
        }
    }

    /// Places a runner on the host that is the first of its [`Self::choices`] to fit, if the quotas allow it.
    pub(crate) fn place_again(&mut self, runner: &'a RunnerRecord) -> Result<HostId, Arc<[Reason]>> {
        if !self.quotas.allows(runner) {
            return Err(Arc::from([]));
        }
        self.place_admitted(runner)
    }

    /// The same for a runner that the quotas have just admitted.
    pub(crate) fn place_admitted(&mut self, runner: &'a RunnerRecord) -> Result<HostId, Arc<[Reason]>> {
        let (need, failed) = (Need::of(runner), failed_on(runner));
        self.check_shared(&need)?;
        let at = match self.tree(runner, &failed).filter(|at| self.hosts.passes(*at, &need, |_| true)) {
            Some(at) => at,
            None => match self.best(&need)? {
                best if failed.contains(&self.view.hosts[best].0.id) => {
                    let choices = self.choices(runner).into_iter().zip(0..);
                    choices
                        .filter(|(_, at)| self.hosts.passes(*at, &need, |_| true))
                        .max()
                        .map_or(best, |(_, at)| at)
                }
                best => best,
            },
        };
        self.quotas.take(runner);
        Ok(self.take(at, &need))
    }

    /// Places a runner that has no previous starts.
    pub(crate) fn place(&mut self, need: &Need<'a>) -> Result<HostId, Arc<[Reason]>> {
        self.check_shared(need)?;
        let at = self.best(need)?;
        Ok(self.take(at, need))
    }

    /// How good each host of the view would be for the runner.
    pub(crate) fn choices(&mut self, runner: &'a RunnerRecord) -> Vec<Choice> {
        let failed = failed_on(runner);
        let tree = self.tree(runner, &failed);
        self.effort += self.view.hosts.len();
        let host_ranks = self.hosts.host_ranks(&Need::of(runner), &mut self.known).into_iter().enumerate();
        host_ranks
            .map(|(at, host_rank)| (tree == Some(at), !failed.contains(&self.view.hosts[at].0.id), host_rank))
            .collect()
    }

    fn tree(&self, runner: &RunnerRecord, failed: &[HostId]) -> Option<usize> {
        let host = session::of_runner(self.view.state, runner)?.preferred_host()?;
        self.view.place_of(host).filter(|_| !failed.contains(&host))
    }

    /// How many more runners of this need the shared resources allow.
    pub(crate) fn shared_room(&self, need: &Need<'_>) -> usize {
        enough_for(&need.constraints.shared, self.view.state.shared_resources(), &self.shared)
    }

    fn check_shared(&self, need: &Need<'_>) -> Result<(), Arc<[Reason]>> {
        match self.shared_room(need) {
            0 => Err([Reason {
                misfit: Misfit::Resource,
                hosts: self.view.hosts.len().try_into().unwrap_or(u32::MAX),
            }]
            .into()),
            _ => Ok(()),
        }
    }

    /// Whether it is known that no need with this one's fingerprint finds a host in the rest of this plan.
    pub(crate) fn is_known_infeasible(&self, need: &Need<'_>) -> bool {
        self.shared_room(need) == 0 || self.suitable.get(&need.fingerprint()).is_some_and(Result::is_err)
    }

    fn best(&mut self, need: &Need<'a>) -> Result<usize, Arc<[Reason]>> {
        let open = match self.needs.get(need) {
            Some(known) => known.clone()?,
            None => self.open(need)?,
        };
        self.open[open].best(&self.hosts).ok_or_else(|| {
            let reasons = self.narrow(need).unwrap_or_else(|| self.reasons(need));
            self.needs.insert(*need, Err(Arc::clone(&reasons)));
            reasons
        })
    }

    fn reasons(&mut self, need: &Need<'_>) -> Arc<[Reason]> {
        self.effort += self.view.hosts.len();
        reasons(self.view, &self.hosts.loads, need).into()
    }

    /// Removes from `suitable` the hosts with no capacity left for a need; returns the reasons if none remains.
    fn narrow(&mut self, need: &Need<'_>) -> Option<Arc<[Reason]>> {
        let (hosts, key) = (&self.hosts, need.fingerprint());
        let suitable = match self.suitable.get_mut(&key)? {
            Ok(suitable) => suitable,
            Err(reasons) => return Some(Arc::clone(reasons)),
        };
        self.effort += suitable.len();
        suitable
            .retain(|at| hosts.passes(*at, need, |misfit| misfit.is_resource() && !is_about_groups(misfit)));
        if !suitable.is_empty() {
            return None;
        }
        let reasons = self.reasons(need);
        self.suitable.insert(key, Err(Arc::clone(&reasons)));
        Some(reasons)
    }

    fn open(&mut self, need: &Need<'a>) -> Result<usize, Arc<[Reason]>> {
        let hosts = &self.hosts;
        let suitable = self.suitable.entry(need.fingerprint()).or_insert_with(|| {
            self.effort += hosts.loads.len();
            let lasting = |misfit: Misfit| !misfit.is_resource() && !is_about_groups(misfit);
            Ok((0..hosts.loads.len()).filter(|at| hosts.passes(*at, need, lasting)).collect())
        });
        let suitable = suitable.as_ref().map_err(Arc::clone)?;
        self.effort += suitable.len();
        if self.open.len() == OPEN_MAX {
            self.open.clear();
            self.watchers.clear();
            self.needs.retain(|_, known| known.is_err());
        }
        let (open, constraints) = (self.open.len(), need.constraints);
        self.open.push(Candidates::new(&self.hosts, need, suitable.iter().copied(), &mut self.known));
        self.needs.insert(*need, Ok(open));
        let sought = constraints.require.iter().chain(&constraints.prefer).filter_map(Condition::group);
        for group in sought.chain(&constraints.group) {
            let watchers = self.watchers.entry(group).or_default();
            if watchers.last() != Some(&open) {
                watchers.push(open);
            }
        }
        Ok(open)
    }

    pub(crate) fn fits_nowhere(&mut self, need: &Need<'a>) -> bool {
        let hosts = self.view.hosts.iter().map(|(host, _)| *host);
        *self.nowhere.entry(*need).or_insert_with(|| fits_nowhere(hosts, need))
    }

    pub(crate) fn take(&mut self, at: usize, need: &Need<'_>) -> HostId {
        self.hosts.take(at, need);
        count(&mut self.shared, &need.constraints.shared, true);
        if let Some(group) = &need.constraints.group {
            for open in self.watchers.get(group).into_iter().flatten() {
                self.open[*open].note(&self.hosts, at, group);
            }
        }
        if self.view.policy == Policy::BinPack {
            self.open.iter_mut().for_each(|candidates| candidates.enter(&self.hosts, at));
        }
        self.view.hosts[at].0.id
    }
}

/// Hosts that a runner goes to only if no other is feasible.
fn failed_on(runner: &RunnerRecord) -> Vec<HostId> {
    // A host that shuts down counts as ready until its lease is over.
    let down = runner.earlier.last().filter(|start| start.exit.reason == "host_shutdown");
    runner.failed_on().chain(down.map(|start| start.host)).collect()
}
