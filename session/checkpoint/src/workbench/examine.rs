//! Decides whether a checkpoint can be pushed, and over what.

use std::collections::BTreeSet;

use super::leaks::Search;
use super::work::{ABSENT, Stage, Work, differences};
use super::{Workbench, contains, has_commit, merge_base};
use crate::error::Result;
use crate::git::{lossy_string, split_at_nul};
use crate::state::RepositoryState;
use crate::store::{Store, list_tree_files};
use crate::{Checkpoint, Remote};

const COMMITS_MAX: usize = 1000;
const UNFINISHED: [&str; 5] =
    ["MERGE_HEAD", "CHERRY_PICK_HEAD", "REVERT_HEAD", "rebase-merge/", "rebase-apply/"];
/// How the paths of CI definitions begin, in lower case.
const CI_PATHS: &str = ".github/workflows/ .github/actions/ .gitea/ .forgejo/ .gitlab-ci .gitlab/ci/ .circleci/ .woodpecker \
    .drone. .buildkite/ buildkite.y .travis.y .cirrus. .semaphore/ .teamcity/ .tekton/ .builds/ .build.y .ci/ .azure-pipelines \
    azure-pipelines appveyor.y .appveyor.y bitbucket-pipelines.y bitrise.y cloudbuild. buildspec.y codemagic.y .zuul zuul.";

/// Where a session's work is published.
#[derive(Debug, Clone, Default)]
pub struct Target {
    pub remote: Remote,
    pub branch: String,
    pub base: String,
    /// What the cluster pushed last. Empty before the first push.
    pub pushed: String,
}

/// How a checkpoint stands to its [`Target`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Examination {
    /// Its files differ from its HEAD, or a merge is unfinished.
    Uncommitted,
    /// The remote has no branch of ours, and HEAD changes nothing.
    Empty,
    /// The branch contains HEAD, or HEAD is what was pushed last.
    UpToDate { commit: String },
    /// A push would undo what a person has done to the branch.
    Behind,
    /// Nothing has been pushed, and an unrelated branch has the name.
    Taken,
    /// The cause and the next step.
    Refused(String),
    Ready {
        commit: String,
        /// The head of the remote's branch.
        over: Option<String>,
        /// The path and blob id of each CI definition that the push changes. The id of a deleted one is empty.
        ci_files: Vec<(String, String)>,
        /// Of the new commits, the oldest first.
        messages: Vec<String>,
    },
}

impl Workbench {
    /// Fetches the target's branches, and compares the checkpoint with them. No new commit may hold one of `secrets`.
    pub fn examine(
        &self,
        checkpoint: &Checkpoint,
        target: &Target,
        secrets: &[String],
    ) -> Result<Examination> {
        let refuse = |why: &str| Ok(Examination::Refused(why.into()));
        let store = self.store(&checkpoint.commit)?;
        let work = Work::read(&store, checkpoint)?;
        let Some((state, head)) = work.repository(b"") else {
            return refuse(
                "the session's tree is not a git repository with a commit; start from the project's repository, or fetch the work with `stratavore pull`",
            );
        };
        let heads = self.fetch(&target.remote, &[&target.base, &target.branch])?;
        let (Some(base), over) = (heads.get(&target.base), heads.get(&target.branch).map(String::as_str))
        else {
            return refuse(&format!(
                "the repository has no branch {}; create it, or choose another base branch",
                target.base
            ));
        };
        // A shallow clone of another repository lacks parents that the base has not brought.
        let is_whole =
            || state.reach.shallow.is_empty() || store.git("rev-list --quiet").args([head]).run().is_ok();
        let fork = (base.len() == head.len() && is_whole()).then(|| merge_base(&store, head, base));
        let Some(fork) = fork.transpose()?.flatten() else {
            return refuse(&format!(
                "the session has no history in common with {}; put its work on top of that branch",
                target.base
            ));
        };

        let search = Search::new(&work, base, over, secrets);
        if let Some(why) = find_missing_work(&work, head, &search)? {
            return refuse(&why);
        }
        if is_unfinished(state) || work.has_uncommitted(state, head)? {
            return Ok(Examination::Uncommitted);
        }
        if head == target.pushed {
            return Ok(Examination::UpToDate { commit: head.into() });
        }
        if (target.pushed.is_empty() || over.is_none()) && differences(&store, &[&fork, head])?.is_empty() {
            return Ok(Examination::Empty);
        }
        if let Some(over) = over
            && let Some(obstacle) = compare_with_branch(&store, head, base, over, &target.pushed)?
        {
            return Ok(obstacle);
        }

        let list_new = |arguments| store.git(arguments).args([head, "--not", base]).args(over).args(["--"]);
        let commits = list_new("rev-list --reverse --topo-order").run_to_string()?;
        if commits.lines().count() > COMMITS_MAX {
            return refuse(&format!(
                "the session has over {COMMITS_MAX} commits that {} lacks; squash them, or choose another base branch",
                target.base
            ));
        }
        if let Some(why) =
            search.run(&commits, &list_new("rev-list --objects --no-object-names").run_to_string()?)?
        {
            return refuse(&why);
        }
        let messages = list_new("log -z --reverse --topo-order --format=%B").run()?;
        Ok(Examination::Ready {
            commit: head.into(),
            over: over.map(Into::into),
            ci_files: changed_ci_files(&store, head, &fork, &search.published)?,
            messages: split_at_nul(&messages).map(|message| lossy_string(message.trim_ascii())).collect(),
        })
    }
}

fn is_unfinished(state: &RepositoryState) -> bool {
    state.files.keys().any(|file| UNFINISHED.iter().any(|name| file.0.starts_with(name.as_bytes())))
        || state.index.staged.values().flatten().any(|(_, _, stage)| *stage > 0)
}

/// Names work that the branch would lack without anybody noticing.
fn find_missing_work(work: &Work<'_>, head: &str, search: &Search<'_>) -> Result<Option<String>> {
    let worktrees =
        work.manifest.repositories.iter().filter(|state| state.link.is_some() && !state.prefix.0.is_empty());
    let counts = |path: &&Vec<u8>| {
        !work.is_carried(path) && !worktrees.clone().any(|state| path.starts_with(&state.prefix.0))
    };
    let mut withheld: BTreeSet<_> =
        work.manifest.withheld.iter().map(|path| &path.0).filter(counts).collect();
    if !withheld.is_empty() {
        // A checkpoint takes a filter's file for uncommitted even if nobody has touched it.
        let committed = list_tree_files(work.store.git("ls-tree"), head)?;
        let committed = committed.iter().map(|file| &file.path).filter(|path| withheld.contains(path));
        let filtered = Stage::of(work.store, head)?.filters(committed)?;
        withheld.retain(|path| !filtered.contains_key(*path));
    }
    if let Some(path) = withheld.first() {
        let name = search.printable(path);
        let described = work.checkpoint.left_out.iter().find(|text| text.starts_with(&format!("{name} (")));
        let name = described.unwrap_or(&name);
        return Ok(Some(format!(
            "{name} is left out of the checkpoint, so the branch would lack it; change or remove it, or let git ignore it"
        )));
    }

    for prefix in work.manifest.repositories.iter().map(|state| &state.prefix.0).filter(counts) {
        if let Some((state, head)) = work.repository(prefix).filter(|_| !prefix.is_empty())
            && work.has_uncommitted(state, head)?
        {
            let name = search.printable(prefix);
            return Ok(Some(format!(
                "{name} is a repository of its own, whose changes the branch would lack; commit and push them there, or undo them"
            )));
        }
    }
    Ok(None)
}

/// Returns `None` if `head` can go over the branch.
fn compare_with_branch(
    store: &Store,
    head: &str,
    base: &str,
    over: &str,
    pushed: &str,
) -> Result<Option<Examination>> {
    let common = merge_base(store, head, over)?;
    let common = common.as_deref();
    if common == Some(head) {
        return Ok(Some(Examination::UpToDate { commit: head.into() }));
    }
    // A branch with commits of the session is ours, even if no leader has lived to record the push.
    if pushed.is_empty() && common.map_or(Ok(true), |common| contains(store, base, common))? {
        return Ok(Some(Examination::Taken));
    }
    let is_behind = common != Some(over)
        || (has_commit(store, pushed)? && contains(store, head, pushed)? && !contains(store, over, pushed)?);
    Ok(is_behind.then_some(Examination::Behind))
}

fn defines_ci(path: &[u8]) -> bool {
    // With the slash, a link in place of one of the directories counts too.
    let path = lossy_string(path).to_lowercase() + "/";
    path.contains("jenkinsfile")
        || CI_PATHS.split(' ').any(|start| path.starts_with(start) || start.starts_with(&path))
}

fn changed_ci_files(
    store: &Store,
    head: &str,
    fork: &str,
    published: &[&str],
) -> Result<Vec<(String, String)>> {
    let changed_from = |commit: &str| -> Result<Vec<_>> {
        let files = differences(store, &[commit, head])?.into_iter().map(|change| change.new);
        Ok(files.filter(|file| defines_ci(&file.path)).collect())
    };
    let mut files = changed_from(fork)?;
    for commit in published {
        if !files.is_empty() {
            let changed = changed_from(commit)?;
            files.retain(|file| changed.contains(file));
        }
    }
    Ok(files
        .into_iter()
        .map(|file| (lossy_string(&file.path), if file.mode == ABSENT { String::new() } else { file.id }))
        .collect())
}
