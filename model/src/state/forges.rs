//! Read access to forges and contributions.

use std::sync::Arc;

use super::State;
use crate::forge::outcome::OutcomeRecord;
use crate::forge::{ContributionRecord, ForgeRecord};
use crate::id::ProjectName;
use crate::session::SessionRecord;

impl State {
    #[must_use]
    pub fn forge(&self, project: &ProjectName) -> Option<&ForgeRecord> {
        self.forges.get(project).map(Arc::as_ref)
    }

    pub fn forges(&self) -> impl Iterator<Item = &ForgeRecord> {
        self.forges.values().map(Arc::as_ref)
    }

    #[must_use]
    pub fn contribution(&self, id: &str) -> Option<&ContributionRecord> {
        self.pulls.get(id).map(Arc::as_ref)
    }

    /// Ordered by id.
    pub fn contributions(&self) -> impl Iterator<Item = &ContributionRecord> {
        self.pulls.values().map(Arc::as_ref)
    }

    pub fn contributions_of<'a>(
        &'a self,
        project: &ProjectName,
    ) -> impl Iterator<Item = &'a ContributionRecord> + use<'a> {
        // `0` follows `/`.
        self.pulls.range(format!("{project}/")..format!("{project}0")).map(|(_, row)| &**row)
    }

    #[must_use]
    pub fn outcome(&self, id: &str) -> Option<&OutcomeRecord> {
        self.outcomes.get(id).map(|row| &**row)
    }

    pub fn outcomes_of<'a>(
        &'a self,
        project: &ProjectName,
    ) -> impl Iterator<Item = &'a Arc<OutcomeRecord>> + use<'a> {
        self.outcomes.range(format!("{project}/")..format!("{project}0")).map(|(_, row)| row)
    }

    #[must_use]
    pub fn contribution_of(&self, session: &SessionRecord) -> Option<&ContributionRecord> {
        self.contribution(&session.spec.publishing()?.pull)
    }
}
