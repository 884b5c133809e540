//! Queries about runners that wait to start, about the resources that runners use, and about run-time limits and schedules. The
//! scheduler is their main user.
//!
//! Each runner that counts towards its project's runner limit holds one *quota place*. A new runner goes through these stages:
//! 1. It is *waiting* until it gets a quota place.
//! 2. It is then *queued* until it gets a host.
//! 3. It is then *placed*.
//!
//! A runner is *admitted* while it holds a quota place, that is, while it is queued or placed.

use super::State;
use crate::constraints::{Amounts, Group, NO_AMOUNTS};
use crate::id::{HostId, ProjectName, RunnerId};
use crate::runner::RunnerRecord;
use crate::runner::queue::RunnersInStartOrder;
use crate::runner::schedule::ScheduleRecord;
use crate::time::Millis;

impl State {
    /// For each project that has queued runners, returns its name, its [`Self::reserved`] amounts, and its queued runners in
    /// order.
    pub fn queues(&self) -> impl Iterator<Item = (&ProjectName, [u128; 3], RunnersInStartOrder<'_>)> {
        let with_queue = self.index.projects.iter().filter(|(_, usage)| !usage.queued.is_empty());
        with_queue.map(|(name, usage)| (name, usage.reserved, usage.queued.in_order()))
    }

    /// The countable resources, such as GPUs, that a project's placed runners hold.
    #[must_use]
    pub fn resources_held(&self, project: &ProjectName) -> &Amounts {
        self.index.projects.get(project).map_or(&NO_AMOUNTS, |usage| &usage.countable_resources)
    }

    /// The hosts that have at least one runner of `group`, ordered by id.
    pub fn hosts_of_group(&self, group: &Group) -> impl Iterator<Item = HostId> {
        self.index.group_hosts.get(&group.key).into_iter().flatten().copied()
    }

    /// The amounts of shared resources that the placed runners hold. A shared resource belongs to the whole cluster instead of
    /// one host.
    #[must_use]
    pub const fn shared_in_use(&self) -> &Amounts {
        &self.index.shared_resource_use
    }

    /// How much quota the placed runners of `project` use. If `project` is `None`, this is the sum over all projects. The array
    /// is `[runners, thousandths of a CPU core, bytes of memory]`, in the order of [`crate::quota::Resource`].
    #[must_use]
    pub fn quota_use(&self, project: Option<&ProjectName>) -> [u128; 3] {
        project.map_or(self.index.quota_use, |project| {
            self.index.projects.get(project).map_or([0; 3], |usage| usage.quota_use)
        })
    }

    /// What the placed runners of a project reserve on hosts, as `[slots, thousandths of a CPU core, bytes of memory]`.
    #[must_use]
    pub fn reserved(&self, project: &ProjectName) -> [u128; 3] {
        self.index.projects.get(project).map_or([0; 3], |usage| usage.reserved)
    }

    /// Runners that wait for a quota place, in order.
    pub fn waiting<'a>(&'a self, project: &ProjectName) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        self.index.projects.get(project).into_iter().flat_map(|usage| usage.waiting.in_order())
    }

    /// The runner that gets the next free quota place. The remaining runners of a partly admitted batch go first. Otherwise two
    /// batches could each hold some quota places, and wait for the places that the other holds.
    pub(crate) fn next_to_admit(&self, project: &ProjectName) -> Option<&RunnerRecord> {
        let usage = self.index.projects.get(project)?;
        let mut first_of_each_priority = usage.waiting.first_of_each_level();
        // A batch is partly admitted if some of its runners are already queued.
        first_of_each_priority
            .find(|waiting| usage.queued.batch_of(waiting).next().is_some())
            .or_else(|| self.waiting(project).next())
    }

    /// The queued and waiting runners of `runner`'s batch, including `runner` itself. The result is empty if `runner` is in no
    /// batch.
    pub fn batch_of<'a>(&'a self, runner: &'a RunnerRecord) -> impl Iterator<Item = &'a RunnerRecord> {
        let lists = self
            .index
            .projects
            .get(&runner.project)
            .into_iter()
            .flat_map(|usage| [&usage.queued, &usage.waiting]);
        lists.flat_map(|list| list.batch_of(runner))
    }

    /// The *nominated* runners. A queued runner is nominated when the scheduler has stopped coding-agent sessions on a host to
    /// make room for it.
    pub fn nominated(&self) -> impl Iterator<Item = &RunnerRecord> {
        self.index.nominated.iter().filter_map(|id| self.runner(*id))
    }

    /// Runners that have reached their maximum run time at `now`.
    pub fn overdue(&self, now: Millis) -> impl Iterator<Item = RunnerId> {
        self.index.deadlines.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    /// All schedules.
    pub fn schedules(&self) -> impl ExactSizeIterator<Item = &ScheduleRecord> {
        self.schedules.values().map(|row| &**row)
    }

    #[must_use]
    pub fn schedule(&self, id: &str) -> Option<&ScheduleRecord> {
        self.schedules.get(id).map(|row| &**row)
    }
}
