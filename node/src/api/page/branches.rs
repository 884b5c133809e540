//! The `ListBranches` call, for the branch picker of the web UI's form.

use std::collections::BTreeSet;
use std::time::Duration;

use stratavore_model::{ProjectName, State};
use stratavore_proto::v1::{ListBranchesRequest, ListBranchesResponse};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::error::ApiError;

const BRANCHES_MAX: usize = 2000;
const SESSIONS_EXAMINED_MAX: usize = 1000;
const FORGE_TIMEOUT: Duration = Duration::from_secs(10);

/// Only a task that has started has a change, so a mistyped name is not among these.
fn used_branches(state: &State, project: &ProjectName) -> BTreeSet<String> {
    let sessions =
        state.sessions_by_activity().rev().take(SESSIONS_EXAMINED_MAX).filter(|row| row.project == *project);
    let own = state
        .project(project)
        .and_then(|project| project.repository.as_ref())
        .map(|repository| repository.branch.clone());
    let targets = sessions.filter_map(|row| row.summary.change.as_ref()?.branch.clone());
    targets.chain(own).filter(|name| !name.is_empty()).collect()
}

impl Api {
    pub(crate) async fn list_branches(
        &self,
        caller: Authorized<Operate>,
        request: ListBranchesRequest,
    ) -> Result<ListBranchesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.check_project_permission(&caller, &request.project)?;
        let Some(project) = crate::convert::id::parse_optional::<ProjectName>("project", &request.project)?
        else {
            return Ok(ListBranchesResponse::default());
        };
        if let Some(branch) = &request.tip_of {
            let tip = Box::pin(self.tip_on_forge(&project, branch)).await;
            return Ok(ListBranchesResponse { tip, ..Default::default() });
        }
        let listed = Box::pin(self.branches_on_forge(&project)).await;
        let is_complete = listed.as_ref().is_some_and(|all| all.len() <= BRANCHES_MAX);
        let names = listed.unwrap_or_else(|| self.raft.read(|state| used_branches(state, &project)));
        Ok(ListBranchesResponse {
            branches: names.into_iter().take(BRANCHES_MAX).collect(),
            is_complete,
            tip: None,
        })
    }

    async fn tip_on_forge(&self, project: &ProjectName, branch: &str) -> Option<String> {
        let forge = self.raft.read(|state| state.forge(project).cloned())?;
        let client = self.sessions.forges.client(&forge).ok()?;
        tokio::time::timeout(FORGE_TIMEOUT, client.branch_head(branch)).await.ok()?.ok()
    }

    /// `None` without a forge, or if it does not answer.
    async fn branches_on_forge(&self, project: &ProjectName) -> Option<BTreeSet<String>> {
        let forge = self.raft.read(|state| state.forge(project).cloned())?;
        let client = self.sessions.forges.client(&forge).ok()?;
        tokio::time::timeout(FORGE_TIMEOUT, client.branch_names()).await.ok()?.ok().map(BTreeSet::from_iter)
    }
}
