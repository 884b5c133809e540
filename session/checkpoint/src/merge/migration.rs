//! Reads the handovers that release 0.3.0 has stored. They have one base for each predecessor, and no [`MergePlan`].

use serde::{Deserialize, Serialize};

use super::plan::{MergePlan, Tip};
use crate::Checkpoint;

/// The work of one task: what has changed from `base` to `work`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    pub name: String,
    pub base: Checkpoint,
    pub work: Checkpoint,
}

impl MergePlan {
    /// The plan that merges `sides` into `first`, the files of the task `name`.
    #[must_use]
    pub fn from_sides(name: &str, first: &Checkpoint, sides: &[Side]) -> Self {
        let mut plan = Self::default();
        let bases = Vec::from_iter(sides.iter().map(|side| plan.add_root(&side.base)));
        let at = plan.add(first, bases.iter().copied().collect());
        plan.tips.push(Tip { name: name.into(), at });
        for (side, base) in sides.iter().zip(bases) {
            let at = plan.add(&side.work, [base].into());
            plan.tips.push(Tip { name: side.name.clone(), at });
        }
        plan
    }
}
