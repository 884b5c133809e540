//! Chooses the target branch of work on uploaded files, and refuses a pull request with commits that are not the task's.
//!
//! A refusal here only saves the work and the wait. What cannot be found out in time, the leader asks in the inbox before it pushes.

use std::time::Duration;

use stratavore_forge::Error;
use stratavore_journal::names;
use stratavore_model::{Code, ProjectName, Rejected, SessionRecord};
use stratavore_proto::v1;
use tokio::time::timeout;

use super::Api;
use super::caller::{Authorized, Operate};
use super::publishing::FORGE_TIMEOUT;
use crate::convert::id;
use crate::error::ApiError;
use crate::sessions::given::Beginning;
use crate::sessions::merged::{TARGETS_VERSION, merged_pull};

/// For git, which may first have to fetch a long history.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(10);

/// What the forge says about a branch.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Lookup {
    /// With its tip.
    Found(String),
    Missing,
    /// The project has no forge, or that does not answer.
    Unknown,
}

/// The target of work that began on the branch `own` of a clone, which follows `upstream`. `None` stands for the project's `base`.
async fn usual_target<'a, F: Future<Output = Lookup>>(
    [own, upstream]: [Option<&'a str>; 2],
    base: &str,
    look_up: impl Fn(&'a str) -> F,
) -> Option<&'a str> {
    let mut names = Vec::from_iter(own.into_iter().chain(upstream));
    names.dedup();
    for name in names {
        if name == base {
            return None;
        }
        match look_up(name).await {
            Lookup::Found(_) => return Some(name),
            Lookup::Missing => {}
            // The clone has seen that one on a remote.
            Lookup::Unknown => return upstream.filter(|name| *name != base),
        }
    }
    None
}

impl Api {
    async fn look_up(&self, project: &ProjectName, branch: &str) -> Lookup {
        let forge = self.raft.read(|state| state.forge(project).cloned());
        let Some(client) = forge.and_then(|forge| self.sessions.forges.client(&forge).ok()) else {
            return Lookup::Unknown;
        };
        match timeout(FORGE_TIMEOUT, client.branch_head(branch)).await {
            Ok(Ok(tip)) => Lookup::Found(tip),
            Ok(Err(Error::Gone(_))) => Lookup::Missing,
            _ => Lookup::Unknown,
        }
    }

    fn base_branch(&self, project: &ProjectName) -> Option<String> {
        self.raft.read(|state| Some(state.forge(project)?.base_branch(state).into()))
    }

    /// `branch` of a person's clone, if it is a target of its own: the forge has it, and it is not the project's base branch.
    pub(super) async fn target_on_forge(&self, project: &ProjectName, branch: &str) -> Option<String> {
        let base = self.base_branch(project)?;
        let look_up = |name| self.look_up(project, name);
        usual_target([Some(branch), None], &base, look_up).await.map(String::from)
    }

    async fn check_named_target(&self, project: &ProjectName, branch: &str) -> Result<(), ApiError> {
        self.require_cluster_version(TARGETS_VERSION).await?;
        if branch.is_empty() || self.look_up(project, branch).await == Lookup::Missing {
            let message = format!("the repository of project {project} has no branch {branch:.255}");
            return Err(Rejected::bad_argument("branch", message, "push that branch, or name another").into());
        }
        Ok(())
    }

    /// For a launch whose spec is complete. It changes only that of a new upload.
    pub(super) async fn choose_target(
        &self,
        caller: &Authorized<Operate>,
        request: &mut v1::LaunchRunnersRequest,
    ) -> Result<(), ApiError> {
        let session = request.spec.as_mut().and_then(|spec| spec.session.as_mut());
        let Some(session) = session.filter(|session| session.id.is_empty()) else { return Ok(()) };
        session.target = None;
        let scope = session.origin.as_ref().map(|origin| origin.scope.clone());
        let Some(scope) = scope.filter(|scope| scope.starts_with(names::UPLOAD_PREFIX)) else {
            return Ok(());
        };
        let is_read = true;
        self.require_scope(caller, &scope, is_read).await?;
        let project: ProjectName = id::parse("project", &request.project)?;
        let has_repository = self.raft.read(|state| {
            caller.require_permission(state, Some(&project))?;
            Ok::<_, Rejected>(state.project(&project).is_some_and(|row| row.repository.is_some()))
        })?;
        // Without a repository, apply refuses the branch.
        if let Some(named) = session
            .repository
            .take_if(|asked| has_repository && asked.url.is_empty() && !asked.branch.is_empty())
        {
            self.check_named_target(&project, &named.branch).await?;
            session.target = Some(named.branch);
        }
        let Some(base) = self.base_branch(&project) else { return Ok(()) };
        let beginning = Box::pin(self.sessions.read_beginning(&scope)).await?;
        if session.target.is_none()
            && self.raft.read(|state| state.is_version_at_least(TARGETS_VERSION))
            && let Some(upload) = &beginning.newest
        {
            let names = [upload.line.uploaded_branch.as_deref(), upload.line.uploaded_upstream.as_deref()];
            session.target =
                usual_target(names, &base, |name| self.look_up(&project, name)).await.map(String::from);
        }
        if session.publishing.is_some() && !session.includes_commits {
            let target = session.target.clone().unwrap_or(base);
            let other_ways = format!(
                "start from origin/{target}, push them there, or choose another target with --branch"
            );
            Box::pin(self.refuse_foreign_commits(&project, beginning, target, &other_ways)).await?;
        }
        Ok(())
    }

    /// Returns the target that `PublishSession` is to give to the session, if it needs one.
    pub(super) async fn choose_target_to_publish(
        &self,
        session: &SessionRecord,
        request: &v1::PublishSessionRequest,
    ) -> Result<Option<String>, ApiError> {
        let project = &session.project;
        if let Some(named) = &request.branch {
            self.check_named_target(project, named).await?;
        }
        let mut target = request.branch.clone();
        let (base, open, follows_merge, has_targets) = self.raft.read(|state| {
            let open = state.contribution_of(session).filter(|pull| pull.is_continued_by(session.id));
            (
                session.pull_base(state).map(String::from),
                open.map(|pull| pull.status.clone()),
                merged_pull(state, session).is_some(),
                state.is_version_at_least(TARGETS_VERSION),
            )
        });
        // Without a forge, apply refuses the command.
        let Some(base) = base else { return Ok(target) };
        // The forge may have got the branch of its upload since it began.
        if target.is_none()
            && open.is_none()
            && has_targets
            && session.source_branch().is_none()
            && let Some(reported) = session.summary.change.as_ref().and_then(|change| change.branch.as_ref())
        {
            target = self.target_on_forge(project, reported).await;
        }
        let is_settled = open.is_some_and(|open| !open.pushed.is_empty() || open.issue > 0);
        // Work that follows a merge leaves its commits behind.
        if !is_settled && !follows_merge && !request.include_commits && !session.includes_commits() {
            let beginning = Box::pin(self.sessions.read_beginning(&session.id.to_string())).await?;
            let target = target.clone().unwrap_or(base);
            let other_ways = format!("push them to {target}, or choose another target with --branch");
            Box::pin(self.refuse_foreign_commits(project, beginning, target, &other_ways)).await?;
        }
        Ok(target)
    }

    async fn refuse_foreign_commits(
        &self,
        project: &ProjectName,
        beginning: Beginning,
        target: String,
        other_ways: &str,
    ) -> Result<(), Rejected> {
        let Lookup::Found(tip) = self.look_up(project, &target).await else { return Ok(()) };
        if beginning.given.iter().all(|commit| *commit == tip) {
            return Ok(());
        }
        let find = async {
            let forges = &self.sessions.forges;
            let forge = self.raft.read(|state| state.forge(project).cloned())?;
            let login = forges.client(&forge).ok()?.git_login(false).await.ok()?;
            let remote = forges.remote(project, forge.login.git_url, Some(login)).await.ok()?;
            let found = self.sessions.foreign_commits(project, beginning, remote, target).await;
            found
                .inspect_err(
                    |error| tracing::info!(%project, %error, "cannot compare a task with its target yet"),
                )
                .ok()?
        };
        let Ok(Some(commits)) = timeout(COMPARISON_TIMEOUT, Box::pin(find)).await else { return Ok(()) };
        Err(Rejected::new(
            Code::ForeignCommits,
            format!("the pull request would also have {commits}"),
            format!("{other_ways}; to publish them too, pass --include-commits, or set include_commits"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn an_upload_targets_its_branch_or_else_its_upstream_if_the_forge_has_that() {
        let answers = |name| match name {
            "release" | "shared" => Lookup::Found("tip".into()),
            _ => Lookup::Missing,
        };
        // The branch, its upstream, and the target when the forge answers and when it does not.
        for (own, upstream, expected) in [
            (Some("main"), Some("main"), [None, None]),
            (Some("release"), Some("release"), [Some("release"); 2]),
            (Some("release"), None, [Some("release"), None]),
            (Some("fix"), Some("release"), [Some("release"); 2]),
            (Some("shared"), Some("release"), [Some("shared"), Some("release")]),
            (Some("fix"), Some("main"), [None, None]),
            (Some("fix"), None, [None, None]),
            (Some("deleted"), Some("deleted"), [None, Some("deleted")]),
            (None, None, [None, None]),
        ] {
            let found = [
                usual_target([own, upstream], "main", |name| std::future::ready(answers(name))).await,
                usual_target([own, upstream], "main", |_| std::future::ready(Lookup::Unknown)).await,
            ];
            assert_eq!(found, expected, "{own:?} {upstream:?}");
        }
    }
}
