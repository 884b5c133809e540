//! Queries for runners that wait for a host, for quota or for a point in time. The scheduler is their main user.
//!
//! A project may have only so many runners at once; a runner that counts towards that limit is `admitted` and holds a quota place. A batch
//! is the runners of one launch that must start together.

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
        let waiting = self.index.projects.iter().filter(|(_, uses)| !uses.queued.is_empty());
        waiting.map(|(name, uses)| (name, uses.placed, uses.queued.in_order()))
    }

    /// The countable resources held by a project's placed runners.
    #[must_use]
    pub fn resources_held(&self, project: &ProjectName) -> &Amounts {
        self.index.projects.get(project).map_or(&NO_AMOUNTS, |uses| &uses.named)
    }

    /// The hosts that have runners of a group, by id.
    pub fn hosts_of(&self, group: &Group) -> impl Iterator<Item = HostId> {
        self.index.group_hosts.get(&group.key).into_iter().flatten().copied()
    }

    /// The shared resources in use.
    #[must_use]
    pub const fn shared_in_use(&self) -> &Amounts {
        &self.index.shared
    }

    /// What the placed runners of a project, or of all projects, count as in quotas, indexed by [`crate::quota::Resource`].
    #[must_use]
    pub fn quota_use(&self, project: Option<&ProjectName>) -> [u128; 3] {
        project.map_or(self.index.quota_use, |project| {
            self.index.projects.get(project).map_or([0; 3], |uses| uses.quota_use)
        })
    }

    /// Slots, milli CPU and bytes that the placed runners of a project reserve on hosts.
    #[must_use]
    pub fn reserved(&self, project: &ProjectName) -> [u128; 3] {
        self.index.projects.get(project).map_or([0; 3], |uses| uses.placed)
    }

    /// Runners that wait for a quota place, in order.
    pub fn waiting<'a>(&'a self, project: &ProjectName) -> impl Iterator<Item = &'a RunnerRecord> + use<'a> {
        self.index.projects.get(project).into_iter().flat_map(|uses| uses.waiting.in_order())
    }

    /// The runner that gets the next free quota place. A partly admitted batch is completed first, since two such batches could block each
    /// other.
    pub(crate) fn next_to_admit(&self, project: &ProjectName) -> Option<&RunnerRecord> {
        let uses = self.index.projects.get(project)?;
        let mut heads = uses.waiting.heads();
        heads
            .find(|head| uses.queued.batch_of(head).next().is_some())
            .or_else(|| self.waiting(project).next())
    }

    /// All runners that must be placed together with `runner`, itself included; none if it is in no batch.
    pub fn batch_of<'a>(&'a self, runner: &'a RunnerRecord) -> impl Iterator<Item = &'a RunnerRecord> {
        let levels = self
            .index
            .projects
            .get(&runner.project)
            .into_iter()
            .flat_map(|uses| [&uses.queued, &uses.waiting]);
        levels.flat_map(|levels| levels.batch_of(runner))
    }

    /// The queued runners for which sessions on some host have been preempted.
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
