//! Whether more runners fit the quotas on runners, CPU and memory. The scheduler's planning, its explanations and the final check of a
//! placement all use this code, so they cannot disagree.
//!
//! Arrays of three amounts are indexed by [`Resource`]. A runner counts as the CPU and memory that it requested, but at least as a
//! default amount, its share.

use std::collections::BTreeMap;
use std::fmt;

use super::{ApplicableQuotas, Resource, Scope, share};
use crate::id::ProjectName;
use crate::runner::RunnerSpec;
use crate::state::State;

/// The quota usage of placed runners, plus those about to be placed.
#[derive(Debug, Clone)]
pub struct Usage<'a> {
    state: &'a State,
    /// What the runners that are about to be placed count as, in total and by project.
    planned: [u128; 3],
    planned_by_project: BTreeMap<&'a ProjectName, [u128; 3]>,
}

impl<'a> Usage<'a> {
    #[must_use]
    pub fn of(state: &'a State) -> Self {
        Self { state, planned: [0; 3], planned_by_project: BTreeMap::new() }
    }

    /// Counts one more runner that is about to be placed.
    pub fn take(&mut self, project: &'a ProjectName, spec: &RunnerSpec) {
        let counted = share(self.state, project, spec).counted(spec);
        for sums in [&mut self.planned, self.planned_by_project.entry(project).or_default()] {
            *sums = std::array::from_fn(|at| sums[at] + counted[at]);
        }
    }

    /// A quota that `count` more runners with this spec would exceed. If there are several, a permanent excess is preferred.
    #[must_use]
    pub fn excess(&self, project: &ProjectName, spec: &RunnerSpec, count: usize) -> Option<Excess> {
        let rules = ApplicableQuotas::of(self.state, project, spec).filter(|_| count > 0)?;
        let per_runner = rules.share(spec).counted(spec);
        let exceeded = rules.limits().filter_map(|(scope, resource, limit)| {
            let at = resource as usize;
            let used = match scope {
                Scope::Global => self.state.quota_use(None)[at] + self.planned[at],
                _ => {
                    self.state.quota_use(Some(project))[at]
                        + self.planned_by_project.get(project).map_or(0, |planned| planned[at])
                }
            };
            let (needed, limit) = (per_runner[at] * count as u128, u128::from(limit));
            // Runners that need not start together can run one after another, so only one has to fit at a time.
            let at_once = if spec.together { needed } else { per_runner[at] };
            (used + needed > limit).then(|| Excess {
                scope,
                resource,
                project: project.clone(),
                limit,
                used,
                needed,
                at_once,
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
    at_once: u128,
}

impl Excess {
    /// Whether the runners would exceed the quota even if all others ended.
    #[must_use]
    pub const fn is_permanent(&self) -> bool {
        self.at_once > self.limit
    }

    /// Names the quota, for messages.
    #[must_use]
    pub fn quota(&self) -> String {
        let name = self.resource.name();
        match self.scope {
            Scope::Project => format!("the quota {name} of project {}", self.project),
            Scope::File => format!("the quota {name} in .stratavore.yaml"),
            Scope::Global => format!("the global quota {name}"),
        }
    }

    /// Says by how much the quota is exceeded, for messages.
    #[must_use]
    pub fn cause(&self) -> String {
        let [limit, used, needed, at_once] =
            [self.limit, self.used, self.needed, self.at_once].map(|amount| self.resource.show(amount));
        if self.is_permanent() {
            format!("{} is {limit}, and this needs {at_once}", self.quota())
        } else {
            format!("{} is {limit}, with {used} in use and {needed} more needed", self.quota())
        }
    }

    /// Says what the user can do about it, for messages.
    #[must_use]
    pub fn remedy(&self) -> String {
        let (name, less) = (self.resource.name(), if self.is_permanent() { "ask for less, or " } else { "" });
        match self.scope {
            Scope::Project => {
                format!("{less}raise it with `stratavore quotas set {} {name} N`", self.project)
            }
            Scope::File => format!("{less}raise it in that file and launch again"),
            Scope::Global => format!("{less}raise it with `stratavore quotas set --global {name} N`"),
        }
    }
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ({})", self.cause(), self.remedy())
    }
}
