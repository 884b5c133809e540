//! Finds the newest trusted commit of a session's target branch, and gives it to the session (rule G9). A host fetches it, or a person
//! has uploaded it.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use stratavore_checkpoint::Refs;
use stratavore_journal::change::Target;
use stratavore_journal::publishing::MergedPull;
use stratavore_journal::{names, remote};
use stratavore_proto::v1;

use super::owner::Access;
use super::project_history::{ProjectHistory, QUICK_CHECK};
use super::start_log::{Phase, Progress};
use super::work::{Action, Git, Work};
use super::{Error, GatewayClient, RunPlan, SessionDir, forge, run_blocking, terms};

/// Keeps an uploaded commit in the session's checkpoints.
const UPLOADED_REF: &str = "refs/stratavore/uploaded";
/// In the private home, until git has read it.
const PACK_FILE: &str = "update.pack";
/// A follow-up does not wait longer for a remote that it may not need.
const REFRESH_TIMEOUT: Duration = Duration::from_secs(10);
const BRANCHES_NAMED_MAX: usize = 5;

/// The session and the run that a branch is for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Receiver<'a> {
    pub(super) progress: &'a Progress<'a>,
    pub(super) dir: &'a SessionDir,
    pub(super) plan: &'a RunPlan,
}

impl Receiver<'_> {
    /// Gives the session the branches of `url` that `choose` names, and returns the tips of those that exist. An older copy is never
    /// used, since it would look like a branch that has lost commits.
    pub(super) async fn fetch(
        self,
        url: &str,
        is_publishing: bool,
        choose: impl FnOnce(&Refs) -> Result<Vec<String>, Error>,
    ) -> Result<BTreeMap<String, String>, Error> {
        let Self { progress: Progress { sessions, gateway, .. }, dir, plan } = self;
        let listed = plan.sandbox.as_ref().map_or(&[][..], |sandbox| &sandbox.listed_remotes);
        let repository = v1::SessionRepository { url: url.into(), ..Default::default() }.into();
        let login = terms::login(gateway, is_publishing).await?;
        let remote = sessions.remote(&repository, login, listed, plan.account.is_some())?;
        let (current, remote) = run_blocking(move || Ok((remote.list()?, remote))).await?;
        let url = url.to_owned();
        let own = dir.shared_history().packs;
        let update = move |history: &ProjectHistory| {
            let mirror = history.mirror(&url);
            mirror.remove_if_damaged(QUICK_CHECK);
            mirror.update(&remote, current)?;
            mirror.link_into(&own).map(|()| mirror.refs().map(|(refs, _)| refs).unwrap_or_default())
        };
        let refs = sessions.project_history(&plan.project).await.run(update).await?;
        // Any other branch would only make the checkpoints larger.
        let wanted = choose(&refs)?;
        let mut tips = refs.branches;
        tips.retain(|name, _| wanted.contains(name));
        let dir = dir.clone();
        let tree = plan.start.tree.clone();
        let given = tips.clone();
        run_blocking(move || dir.owner.receive(tree, dir.shared_history(), given)).await?;
        Ok(tips)
    }

    /// Without a `branch`, it fetches the remote's default.
    async fn fetch_target(self, url: &str, branch: Option<&str>) -> Result<Target, Error> {
        let choose = |refs: &Refs| {
            let name = branch.unwrap_or(&refs.default_branch);
            if refs.branches.contains_key(name) {
                return Ok(vec![name.to_owned()]);
            }
            let some =
                Vec::from_iter(refs.branches.keys().take(BRANCHES_NAMED_MAX).map(String::as_str)).join(", ");
            Err(Error::Failed(format!(
                "{url} has no branch {name}; next: pass --branch with another, such as: {some}"
            )))
        };
        let fetched = self.progress.time(Phase::Repository, Box::pin(self.fetch(url, false, choose)));
        let tips = self
            .progress
            .gateway
            .cancellation
            .run_until_cancelled(fetched)
            .await
            .ok_or(Error::RunnerEnded)??;
        let (branch, tip) = tips.into_iter().next().unwrap_or_default();
        Ok(Target { branch, tip, ..Target::default() })
    }

    async fn import(self, commit: &str, upload: &str) -> Result<(), Error> {
        let pack = download_pack(self.progress.gateway, self.dir, upload).await?;
        let (owner, tree, commit) = (self.dir.owner.clone(), self.plan.start.tree.clone(), commit.to_owned());
        run_blocking(move || owner.import_commits(tree, pack, commit)).await
    }

    /// Returns `merged`, unless the session's work is on top of it already.
    pub(super) async fn if_not_followed(
        self,
        merged: Option<MergedPull>,
    ) -> Result<Option<MergedPull>, Error> {
        let Some(merged) = merged else { return Ok(None) };
        let owner = self.dir.owner.clone();
        let tree = self.plan.start.tree.clone();
        run_blocking(move || Ok((!owner.has_ref(tree, merged.ref_name())?).then_some(merged))).await
    }

    /// For a session without an open pull request. Sets the target of `work`, and returns true, if its work has yet to move on top
    /// of a merged one. Any other commit may lack the merged work, and would then be a wrong base.
    pub(super) async fn target_merged_pull(self, work: &mut Work) -> Result<bool, Error> {
        let rules = forge::commit_rules(self.progress.gateway).await?;
        let Some(merged) = self.if_not_followed(rules.and_then(|rules| rules.merged)).await? else {
            return Ok(false);
        };
        let MergedPull { url, base, .. } = &merged;
        match self.fetch_target(url, Some(base)).await {
            Ok(target) => {
                if let Some(Action::Upload { branch, .. } | Action::Fetch { branch: Some(branch), .. }) =
                    &work.action
                {
                    self.progress.warn(format!(
                        "the task's pull request was merged, so this update takes {base} from the forge; next: update it again if it needs more of {branch}"
                    ));
                }
                work.target = Some(target);
                work.merged = Some(merged);
            }
            Err(error) if work.is_update() || matches!(error, Error::RunnerEnded) => return Err(error),
            Err(error) => {
                self.progress.warn(format!(
                    "the task's pull request was merged, but its diff still includes that work, since {base} could not be fetched: {error}"
                ));
                work.target = work.target.take().map(|target| Target { is_published: false, ..target });
            }
        }
        Ok(true)
    }

    /// The target of a session without a pull request. `usual_branch` is the one that an update takes by default.
    pub(super) async fn of_unpublished(
        self,
        work: &Work,
        usual_branch: Option<&str>,
        has_run: bool,
    ) -> Result<Option<Target>, Error> {
        let known = work.target.clone().map(|target| Target { is_published: false, ..target });
        match (&work.action, &known, &self.plan.repository) {
            (Some(Action::Fetch { url, branch }), ..) => {
                self.fetch_target(url, branch.as_deref().or(usual_branch)).await.map(Some)
            }
            (Some(Action::Upload { branch, commit, pack }), ..) => {
                self.progress.time(Phase::Repository, Box::pin(self.import(commit, pack))).await?;
                Ok(Some(Target {
                    branch: branch.clone(),
                    tip: commit.clone(),
                    is_uploaded: true,
                    is_published: false,
                }))
            }
            // The model may be asked to merge or rebase.
            (None | Some(Action::Push), Some(target), Some(repository))
                if has_run && !target.is_uploaded && work.owns_tree =>
            {
                let fetched = tokio::time::timeout(
                    REFRESH_TIMEOUT,
                    self.fetch_target(repository.url(), Some(&target.branch)),
                )
                .await;
                let Ok(Ok(fetched)) = fetched else {
                    self.progress.note(format!("new commits of {} could not be fetched", target.branch));
                    return Ok(known);
                };
                Ok(Some(fetched))
            }
            _ => Ok(known),
        }
    }
}

/// Puts the pack of an upload into the session's home, and returns its path.
pub(super) async fn download_pack(
    gateway: &GatewayClient,
    dir: &SessionDir,
    upload: &str,
) -> Result<PathBuf, Error> {
    let key = names::update(&dir.session, upload);
    let missing = || Error::Failed("the store has lost the uploaded commits; next: send them again".into());
    let length = remote::list(gateway, &key).await?.first().ok_or_else(missing)?.length;
    let download = dir.root.join(&key.file);
    remote::download(gateway, &key, &download, length).await?;
    let dir = dir.clone();
    run_blocking(move || {
        let pack = dir.coding_agent_home().join(PACK_FILE);
        io::copy(&mut File::open(&download)?, &mut dir.owner.open(&pack, Access::Replace)?)?;
        std::fs::remove_file(download)?;
        Ok(pack)
    })
    .await
}

/// A job.
#[expect(clippy::unnecessary_wraps, reason = "every job returns a result")]
pub(super) fn has_ref(tree: PathBuf, name: String) -> Result<bool, Error> {
    Ok(Git(&tree).commit_of(&name).is_some())
}

/// A job: adds the objects in `pack` to the repository, and removes that file.
pub(super) fn import_commits(tree: PathBuf, pack: PathBuf, commit: String) -> Result<(), Error> {
    let git = Git(&tree);
    let imported = git.import_pack(File::open(&pack)?);
    std::fs::remove_file(pack).ok();
    imported?;
    let is_id = commit.bytes().all(|byte| byte.is_ascii_hexdigit());
    if !is_id || git.run("rev-list --objects --quiet", &[&commit, "--not", "--all"]).is_err() {
        return Err(Error::Failed(
            "the uploaded commits build on history that the session lacks; next: update it from a full clone"
                .into(),
        ));
    }
    git.run("update-ref", &[UPLOADED_REF, &commit])?;
    Ok(())
}
