//! Sorts the values of a run's secrets by the rule of its checkpoints, so that its conversation hides the same ones.

use super::journal::SECRET_BYTES_MIN;
use super::{RunPlan, SessionDir};

#[derive(Debug)]
pub(super) struct SecretValues {
    pub(super) hidden: Vec<String>,
    /// Those that the repository has already.
    pub(super) public: Vec<String>,
}

impl SecretValues {
    /// `plain` are the values of the stored variables that are no secrets. This function blocks.
    pub(super) fn sort(
        sessions: &super::Sessions,
        dir: &SessionDir,
        plan: &RunPlan,
        mut values: Vec<String>,
        plain: Vec<String>,
    ) -> Self {
        values.retain(|value| value.len() >= SECRET_BYTES_MIN);
        let searches =
            sessions.searches.lock().get(&plan.project).map(|all| all.about(&values)).unwrap_or_default();
        let sorted = dir
            .owner
            .hidden_values(dir.vault_dir(), plan.start.tree.clone(), values.clone(), plain, searches)
            .map(|(hidden, searches)| {
                sessions.searches.lock().entry(plan.project.clone()).or_default().extend(searches);
                hidden
            });
        // Without a readable tree, nothing is known to be public.
        let mut hidden = sorted.unwrap_or_else(|_| values.clone());
        // Replacing a value that is part of another would leave the rest of that one readable.
        hidden.sort_by_key(|value| std::cmp::Reverse(value.len()));
        values.retain(|value| hidden.iter().all(|hidden| hidden.trim() != value.trim()));
        Self { hidden, public: values }
    }

    pub(super) fn has(&self, value: &String) -> bool {
        self.hidden.contains(value) || self.public.contains(value)
    }
}
