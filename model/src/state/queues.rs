//! Queries for runners that wait for a host, for quota or for a point in time. The scheduler is their main user.
//!
//! A project may have only so many runners at once; a runner that counts towards that limit is `admitted` and holds a quota place. A batch
//! is the runners of one launch that must start together.
//!
//! A project's index has two lists of pending runners: `waiting` for those without a quota place, and `queued` for those that have one
//! and wait for a host. A runner is *placed* once it has a host.

use super::State;
use crate::constraints::{Amounts, Group, NO_AMOUNTS};
use crate::id::{HostId, ProjectName, RunnerId};
use crate::queue::InOrder;
use crate::runner::RunnerRecord;
use crate::schedule::ScheduleRecord;
use crate::time::Millis;

impl State {
    /// Each project with runners that wait for a host, with what its placed runners reserve (see [`Self::reserved`]) and the waiting
    /// runners in order.
    pub fn queues(&self) -> impl Iterator<Item = (&ProjectName, [u128; 3], InOrder<'_>)> {
        let with_queue = self.index.projects.iter().filter(|(_, usage)| !usage.queued.is_empty());
        with_queue.map(|(name, usage)| (name, usage.placed, usage.queued.in_order()))
    }

    /// The countable resources, such as GPUs, held by a project's placed runners.
    #[must_use]
    pub fn resources_held(&self, project: &ProjectName) -> &Amounts {
        self.index.projects.get(project).map_or(&NO_AMOUNTS, |usage| &usage.named)
    }

    /// The hosts that have runners of a group, ordered by id. The runners of a group are placed with regard to each other.
    pub fn hosts_of(&self, group: &Group) -> impl Iterator<Item = HostId> {
        self.index.group_hosts.get(&group.key).into_iter().flatten().copied()
    }

    /// How much the placed runners hold of the resources that belong to the whole cluster instead of one host.
    #[must_use]
    pub const fn shared_in_use(&self) -> &Amounts {
        &self.index.shared
    }

    /// How much quota the placed runners of a project use, or with `None` those of all projects. Indexed by [`crate::quota::Resource`].
    #[must_use]
    pub fn quota_use(&self, project: Option<&ProjectName>) -> [u128; 3] {
        project.map_or(self.index.quota_use, |project| {
            self.index.projects.get(project).map_or([0; 3], |usage| usage.quota_use)
        })
    }

    /// Slots, milli CPU and bytes that the placed runners of a project reserve on hosts.
    #[must_use]
    pub fn reserved(&self, project: &ProjectName) -> [u128; 3] {
        self.index.projects.get(project).map_or([0; 3], |usage| usage.placed)
    }

    /// Runners that wait for a quota place, in order.
    pub fn waiting<'a>(&'a self, project: &ProjectName) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        self.index.projects.get(project).into_iter().flat_map(|usage| usage.waiting.in_order())
    }

    /// The runner that gets the next free quota place. A partly admitted batch is completed first, since two such batches could block each
    /// other.
    pub(crate) fn next_to_admit(&self, project: &ProjectName) -> Option<&RunnerRecord> {
        let usage = self.index.projects.get(project)?;
        let mut first_of_each_priority = usage.waiting.heads();
        first_of_each_priority
            .find(|head| usage.queued.batch_of(head).next().is_some())
            .or_else(|| self.waiting(project).next())
    }

    /// All runners that must be placed together with `runner`, itself included; none if it is in no batch.
    pub fn batch_of<'a>(&'a self, runner: &'a RunnerRecord) -> impl Iterator<Item = &'a RunnerRecord> {
        let lists = self
            .index
            .projects
            .get(&runner.project)
            .into_iter()
            .flat_map(|usage| [&usage.queued, &usage.waiting]);
        lists.flat_map(|list| list.batch_of(runner))
    }

    /// The queued runners for which sessions on some host have been stopped to make room.
    pub fn nominated(&self) -> impl Iterator<Item = &RunnerRecord> {
        self.index.nominated.iter().filter_map(|id| self.runner(*id))
    }

    /// Runners whose maximum run time is over at `now`.
    pub fn overdue(&self, now: Millis) -> impl Iterator<Item = RunnerId> {
        self.index.deadlines.iter().take_while(move |(deadline, _)| *deadline <= now).map(|(_, id)| *id)
    }

    pub fn schedules(&self) -> impl ExactSizeIterator<Item = &ScheduleRecord> {
        self.schedules.values().map(|row| &**row)
    }

    #[must_use]
    pub fn schedule(&self, id: &str) -> Option<&ScheduleRecord> {
        self.schedules.get(id).map(|row| &**row)
    }
}
