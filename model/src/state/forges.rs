//! Read access to forges and pulls.

use std::sync::Arc;

use super::State;
use crate::forge::{ForgeRecord, PullRecord};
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
    pub fn pull(&self, id: &str) -> Option<&PullRecord> {
        self.pulls.get(id).map(Arc::as_ref)
    }

    /// Ordered by id.
    pub fn pulls(&self) -> impl Iterator<Item = &PullRecord> {
        self.pulls.values().map(Arc::as_ref)
    }

    pub fn pulls_of<'a>(&'a self, project: &ProjectName) -> impl Iterator<Item = &'a PullRecord> + use<'a> {
        // `0` follows `/`.
        self.pulls.range(format!("{project}/")..format!("{project}0")).map(|(_, row)| &**row)
    }

    #[must_use]
    pub fn pull_of(&self, session: &SessionRecord) -> Option<&PullRecord> {
        self.pull(&session.spec.publishing()?.pull)
    }
}
