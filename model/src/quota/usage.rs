//! Checks whether more runners fit within the quotas on the number of runners, CPU and memory. This code is used to plan which
//! runners to place on hosts, to explain why a runner is waiting, and for the final check before a runner is placed. So the
//! plan, the explanation and the check cannot disagree.
//!
//! Arrays of three amounts are indexed by [`Resource`]. A runner uses as much quota as the CPU and memory that it requested. If
//! it requested no CPU or no memory, its default share is counted instead.

use std::collections::BTreeMap;
use std::fmt;

use super::{ApplicableQuotas, Resource, Scope, share_for};
use crate::id::ProjectName;
use crate::runner::RunnerSpec;
use crate::state::State;

/// The quota usage of placed runners, plus those about to be placed.
#[derive(Debug, Clone)]
pub struct Usage<'a> {
    state: &'a State,
    /// The quota usage of the runners that are about to be placed, over all projects.
    planned: [u128; 3],
    planned_by_project: BTreeMap<&'a ProjectName, [u128; 3]>,
}

impl<'a> Usage<'a> {
    #[must_use]
    pub fn from_state(state: &'a State) -> Self {
        Self { state, planned: [0; 3], planned_by_project: BTreeMap::new() }
    }

    /// Counts one more runner that is about to be placed.
    pub fn add_runner(&mut self, project: &'a ProjectName, spec: &RunnerSpec) {
        let amounts = share_for(self.state, project, spec).counted_amounts(spec);
        for sums in [&mut self.planned, self.planned_by_project.entry(project).or_default()] {
            *sums = std::array::from_fn(|resource_index| sums[resource_index] + amounts[resource_index]);
        }
    }

    /// Returns a quota that would be exceeded by `count` more runners with this spec. If there are several such quotas, one that
    /// would be exceeded even if all other runners ended takes precedence.
    #[must_use]
    pub fn exceeded_quota(&self, project: &ProjectName, spec: &RunnerSpec, count: usize) -> Option<Excess> {
        let quotas = ApplicableQuotas::of(self.state, project, spec).filter(|_| count > 0)?;
        let per_runner = quotas.share(spec).counted_amounts(spec);
        let exceeded = quotas.limits().filter_map(|(scope, resource, limit)| {
            let resource_index = resource as usize;
            let used = match scope {
                Scope::Global => self.state.quota_use(None)[resource_index] + self.planned[resource_index],
                // A project's quota is set either in the cluster (`Scope::Project`) or in the project's file .stratavore.yaml
                // (`Scope::File`). Both count all runners of the project.
                _ => {
                    self.state.quota_use(Some(project))[resource_index]
                        + self.planned_by_project.get(project).map_or(0, |planned| planned[resource_index])
                }
            };
            let (needed, limit) = (per_runner[resource_index] * count as u128, u128::from(limit));
            // `needed` decides whether the quota is exceeded now, and `needed_at_once` whether the runners could ever fit.
            // With `together`, they must all start at once. Without it, they could run one at a time.
            let needed_at_once = if spec.together { needed } else { per_runner[resource_index] };
            (used + needed > limit).then(|| Excess {
                scope,
                resource,
                project: project.clone(),
                limit,
                used,
                needed,
                needed_at_once,
            })
        });
        exceeded.min_by_key(|excess| !excess.is_permanent())
    }
}

/// A quota that would be exceeded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Excess {
    pub scope: Scope,
    pub resource: Resource,
    project: ProjectName,
    limit: u128,
    used: u128,
    /// What all the new runners need together.
    needed: u128,
    /// How much of `needed` has to be free at the same time.
    needed_at_once: u128,
}

impl Excess {
    /// Whether the runners would exceed the quota even if all other runners ended.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        self.needed_at_once > self.limit
    }

    /// Whether the end of `runner`, which is in the quota's scope, would bring the new runners closer to fitting.
    #[must_use]
    pub fn is_eased_by(&self, state: &State, runner: &crate::RunnerRecord) -> bool {
        let amounts = share_for(state, &runner.project, &runner.spec).counted_amounts(&runner.spec);
        !self.is_permanent() && amounts.get(self.resource as usize).is_some_and(|amount| *amount > 0)
    }

    /// Names the quota, for messages.
    #[must_use]
    pub fn describe_quota(&self) -> String {
        let name = self.resource.name();
        match self.scope {
            Scope::Project => format!("the quota {name} of project {}", self.project),
            Scope::File => format!("the quota {name} in .stratavore.yaml"),
            Scope::Global => format!("the global quota {name}"),
        }
    }

    /// States the limit and the amount needed, for messages.
    #[must_use]
    pub fn cause(&self) -> String {
        let [limit, used, needed, needed_at_once] = [self.limit, self.used, self.needed, self.needed_at_once]
            .map(|amount| self.resource.format_amount(amount));
        if self.is_permanent() {
            format!("{} is {limit}, and this needs {needed_at_once}", self.describe_quota())
        } else {
            format!("{} is {limit}, with {used} in use and {needed} more needed", self.describe_quota())
        }
    }

    /// Says what the user can do about the exceeded quota, for messages.
    #[must_use]
    pub fn remedy(&self) -> String {
        let (name, ask_for_less) =
            (self.resource.name(), if self.is_permanent() { "ask for less, or " } else { "" });
        match self.scope {
            Scope::Project => {
                format!("{ask_for_less}raise it with `stratavore quotas set {} {name} N`", self.project)
            }
            Scope::File => format!("{ask_for_less}raise it in that file and launch again"),
            Scope::Global => format!("{ask_for_less}raise it with `stratavore quotas set --global {name} N`"),
        }
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.cause(), self.remedy())
    }
}
