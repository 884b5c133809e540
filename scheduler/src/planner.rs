//! Finds a host for one runner after another, and tracks the capacity that the current plan has used.
//!
//! A `Need` is what a runner requires and prefers, and a `Misfit` is a reason why a host does not meet it. A need's fingerprint is a hash
//! of its hard requirements apart from groups. Shared resources, such as licences, are counted for the whole cluster. Hosts are
//! identified by their index in the [`View`].

use std::collections::BTreeMap;
use std::sync::Arc;

use stratavore_model::constraints::{Amounts, Condition, Group, adjust_amounts, count_runners_that_fit};
use stratavore_model::{HostId, Millis, Misfit, Need, RunnerRecord, fits_nowhere, session};

use crate::candidates::{Candidates, HostCache, Hosts};
use crate::filter::{Reason, reasons};
use crate::host_rank::HostRank;
use crate::quota::QuotaLedger;
use crate::score::Policy;
use crate::view::View;

/// A host counts as failing once this many runners wait for a restart because it could not start them. New runners then prefer other
/// hosts, even if it is the emptiest.
const FAILED_STARTS_MIN: u32 = 3;

/// For how many needs the candidate hosts are cached at a time. Each cached need takes 16 bytes per host.
const CACHED_NEEDS_MAX: usize = 256;

/// How good a host is for a runner; greater is better. In order: whether the host has the session's files or was requested for it,
/// whether the runner has not failed there, and the host's rank.
pub(crate) type Choice = (bool, bool, HostRank);

pub(crate) struct Planner<'v, 'a> {
    pub(crate) view: &'v View<'a>,
    /// The hosts' loads, including this plan's placements and reservations.
    pub(crate) hosts: Hosts<'v, 'a>,
    /// The shared resources in use, including this plan's placements and reservations.
    pub(crate) shared: Amounts,
    pub(crate) quotas: QuotaLedger<'a>,
    /// How many times a host was examined, as a measure of the time taken.
    pub(crate) hosts_examined: usize,
    /// For each need seen so far, its index in `candidate_sets`, or the reasons why no host is left for it.
    needs: BTreeMap<Need<'a>, Result<usize, Arc<[Reason]>>>,
    candidate_sets: Vec<Candidates<'a>>,
    /// For each group, the indexes of the candidate sets whose need belongs to, requires or prefers that group.
    candidates_by_group: BTreeMap<&'a Group, Vec<usize>>,
    /// By the fingerprint of a need, the hosts that would be feasible if their current runners were ignored, or why none would be.
    suitable: BTreeMap<u64, Result<Vec<usize>, Arc<[Reason]>>>,
    cache: HostCache<'a>,
    /// For each need checked so far, whether it fits no host even if all hosts were empty.
    fits_nowhere_cache: BTreeMap<Need<'a>, bool>,
}

const fn is_about_groups(misfit: Misfit) -> bool {
    matches!(misfit, Misfit::Affinity | Misfit::AntiAffinity)
}

impl<'v, 'a> Planner<'v, 'a> {
    pub(crate) fn new(view: &'v View<'a>, now: Millis) -> Self {
        Self::with_launch(view, None, now)
    }

    /// `launch` is the need of runners that are not in the state yet, and so may be its first sessions.
    pub(crate) fn with_launch(view: &'v View<'a>, launch: Option<&Need<'_>>, now: Millis) -> Self {
        let mut failures: BTreeMap<HostId, u32> = BTreeMap::new();
        let waiting = view.state.runners_in_back_off(now).filter_map(|(_, id)| view.state.runner(id));
        for host in waiting.filter_map(|runner| runner.hosts_that_failed_to_start().next()) {
            *failures.entry(host).or_default() += 1;
        }
        let has_sessions =
            view.state.sessions().next().is_some() || launch.is_some_and(|need| need.feature.is_some());
        Self {
            view,
            hosts: Hosts::new(view, |host| {
                failures.get(&host.id).is_none_or(|runners| *runners < FAILED_STARTS_MIN)
                    && !(has_sessions && host.lacks_git())
            }),
            shared: view.state.shared_in_use().clone(),
            quotas: QuotaLedger::of(view.state),
            hosts_examined: 0,
            needs: BTreeMap::new(),
            candidate_sets: Vec::new(),
            candidates_by_group: BTreeMap::new(),
            suitable: BTreeMap::new(),
            cache: HostCache::default(),
            fits_nowhere_cache: BTreeMap::new(),
        }
    }

    /// Places a runner on the best of its [`Self::choices`] that fits, if the quotas allow it.
    pub(crate) fn place_within_quota(&mut self, runner: &'a RunnerRecord) -> Result<HostId, Arc<[Reason]>> {
        if !self.quotas.allows(runner) {
            return Err(Arc::from([]));
        }
        self.place_admitted(runner)
    }

    /// Like [`Self::place_within_quota`], for a caller that has already checked the quotas.
    pub(crate) fn place_admitted(&mut self, runner: &'a RunnerRecord) -> Result<HostId, Arc<[Reason]>> {
        let (need, failed) = (Need::of(runner), failed_on(runner));
        self.check_shared(&need)?;
        if self.busy_session_host(runner).is_some() {
            return Err(Arc::from([]));
        }
        let index = match self
            .session_host(runner, &failed)
            .filter(|index| self.hosts.passes(*index, &need, |_| true))
        {
            Some(index) => index,
            None => match self.best(&need)? {
                best if failed.contains(&self.view.hosts[best].0.id) => {
                    let choices = self.choices(runner).into_iter().zip(0..);
                    choices
                        .filter(|(_, index)| self.hosts.passes(*index, &need, |_| true))
                        .max()
                        .map_or(best, |(_, index)| index)
                }
                best => best,
            },
        };
        self.quotas.take(runner);
        Ok(self.take(index, &need))
    }

    /// Places a runner of which only the need is known, so that no session or earlier failure affects the choice.
    pub(crate) fn place(&mut self, need: &Need<'a>) -> Result<HostId, Arc<[Reason]>> {
        self.check_shared(need)?;
        let index = self.best(need)?;
        Ok(self.take(index, need))
    }

    /// How good each host of the view would be for the runner.
    pub(crate) fn choices(&mut self, runner: &'a RunnerRecord) -> Vec<Choice> {
        let failed = failed_on(runner);
        let session_host = self.session_host(runner, &failed);
        self.hosts_examined += self.view.hosts.len();
        let host_ranks = self.hosts.host_ranks(&Need::of(runner), &mut self.cache).into_iter().enumerate();
        host_ranks
            .map(|(index, host_rank)| {
                (session_host == Some(index), !failed.contains(&self.view.hosts[index].0.id), host_rank)
            })
            .collect()
    }

    /// The host that the runner's session prefers, unless the runner has failed there.
    fn session_host(&self, runner: &RunnerRecord, failed: &[HostId]) -> Option<usize> {
        let host = session::session_of_runner(self.view.state, runner)?.preferred_host()?;
        self.view.index_of(host).filter(|_| !failed.contains(&host))
    }

    /// The host that the runner's session prefers, if it would do but is busy. A task waits for it, since it would lose its home and
    /// its ignored files elsewhere.
    pub(crate) fn busy_session_host(&self, runner: &RunnerRecord) -> Option<usize> {
        let need = Some(Need::of(runner)).filter(|need| need.is_busy_task)?;
        let index = self.session_host(runner, &failed_on(runner))?;
        (stratavore_model::first_misfit_reason(self.view.hosts[index].0, &self.hosts.loads[index], &need)
            == Some(Misfit::Busy))
        .then_some(index)
    }

    /// How many more runners of this need the shared resources allow.
    pub(crate) fn runners_allowed_by_shared(&self, need: &Need<'_>) -> usize {
        count_runners_that_fit(&need.constraints.shared, self.view.state.shared_resources(), &self.shared)
    }

    fn check_shared(&self, need: &Need<'_>) -> Result<(), Arc<[Reason]>> {
        match self.runners_allowed_by_shared(need) {
            0 => Err([Reason {
                misfit: Misfit::Resource,
                hosts: self.view.hosts.len().try_into().unwrap_or(u32::MAX),
            }]
            .into()),
            _ => Ok(()),
        }
    }

    /// Whether it is already known that no need with this fingerprint can get a host in the rest of this plan.
    pub(crate) fn is_known_infeasible(&self, need: &Need<'_>) -> bool {
        self.runners_allowed_by_shared(need) == 0
            || self.suitable.get(&need.fingerprint()).is_some_and(Result::is_err)
    }

    fn best(&mut self, need: &Need<'a>) -> Result<usize, Arc<[Reason]>> {
        let set = match self.needs.get(need) {
            Some(cached) => cached.clone()?,
            None => self.build_candidates(need)?,
        };
        self.candidate_sets[set].best(&self.hosts).ok_or_else(|| {
            let reasons = self.remove_full_hosts(need).unwrap_or_else(|| self.reasons(need));
            self.needs.insert(*need, Err(Arc::clone(&reasons)));
            reasons
        })
    }

    fn reasons(&mut self, need: &Need<'_>) -> Arc<[Reason]> {
        self.hosts_examined += self.view.hosts.len();
        reasons(self.view, &self.hosts.loads, need).into()
    }

    /// Removes from `suitable` the hosts with no capacity left for a need; returns the reasons if none remains.
    fn remove_full_hosts(&mut self, need: &Need<'_>) -> Option<Arc<[Reason]>> {
        let (hosts, key) = (&self.hosts, need.fingerprint());
        let suitable = match self.suitable.get_mut(&key)? {
            Ok(suitable) => suitable,
            Err(reasons) => return Some(Arc::clone(reasons)),
        };
        self.hosts_examined += suitable.len();
        suitable.retain(|index| {
            hosts.passes(*index, need, |misfit| misfit.is_caused_by_load() && !is_about_groups(misfit))
        });
        if !suitable.is_empty() {
            return None;
        }
        let reasons = self.reasons(need);
        self.suitable.insert(key, Err(Arc::clone(&reasons)));
        Some(reasons)
    }

    fn build_candidates(&mut self, need: &Need<'a>) -> Result<usize, Arc<[Reason]>> {
        let hosts = &self.hosts;
        let suitable = self.suitable.entry(need.fingerprint()).or_insert_with(|| {
            self.hosts_examined += hosts.loads.len();
            let is_permanent = |misfit: Misfit| !misfit.is_caused_by_load() && !is_about_groups(misfit);
            Ok((0..hosts.loads.len()).filter(|index| hosts.passes(*index, need, is_permanent)).collect())
        });
        let suitable = suitable.as_ref().map_err(Arc::clone)?;
        self.hosts_examined += suitable.len();
        if self.candidate_sets.len() == CACHED_NEEDS_MAX {
            self.candidate_sets.clear();
            self.candidates_by_group.clear();
            self.needs.retain(|_, cached| cached.is_err());
        }
        let (set, constraints) = (self.candidate_sets.len(), need.constraints);
        self.candidate_sets.push(Candidates::new(
            &self.hosts,
            need,
            suitable.iter().copied(),
            &mut self.cache,
        ));
        self.needs.insert(*need, Ok(set));
        let wanted_groups =
            constraints.require.iter().chain(&constraints.prefer).filter_map(Condition::group);
        for group in wanted_groups.chain(&constraints.group) {
            let sets = self.candidates_by_group.entry(group).or_default();
            if sets.last() != Some(&set) {
                sets.push(set);
            }
        }
        Ok(set)
    }

    pub(crate) fn fits_nowhere(&mut self, need: &Need<'a>) -> bool {
        let hosts = self.view.hosts.iter().map(|(host, _)| *host);
        *self.fits_nowhere_cache.entry(*need).or_insert_with(|| fits_nowhere(hosts, need))
    }

    /// Adds a runner with this need to a host, and updates the cached candidates.
    pub(crate) fn take(&mut self, index: usize, need: &Need<'_>) -> HostId {
        self.hosts.take(index, need);
        adjust_amounts(&mut self.shared, &need.constraints.shared, true);
        if let Some(group) = &need.constraints.group {
            for set in self.candidates_by_group.get(group).into_iter().flatten() {
                self.candidate_sets[*set].record_group_member(&self.hosts, index, group);
            }
        }
        // Under bin-packing, a host's rank rises when it gets a runner.
        if self.view.policy == Policy::BinPack {
            self.candidate_sets.iter_mut().for_each(|candidates| candidates.reinsert(&self.hosts, index));
        }
        self.view.hosts[index].0.id
    }
}

/// The hosts on which the runner recently failed, or that shut down under it. It goes to one of them only if no other host fits.
fn failed_on(runner: &RunnerRecord) -> Vec<HostId> {
    // A host that has shut down still counts as ready until its lease expires, so it must be avoided here.
    let down = runner.earlier.last().filter(|start| start.exit.reason == "host_shutdown");
    runner.hosts_that_failed_to_start().chain(down.map(|start| start.host)).collect()
}
