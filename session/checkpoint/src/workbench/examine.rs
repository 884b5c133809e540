//! Decides whether a checkpoint can be pushed, and over what.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::leaks::{Finding, Search};
use super::signing::{self, Signer, read_commit};
use super::{ForeignCommits, Workbench, contains, has_commit, lfs, merge_base, rebased};
use crate::commit::SEEN_REF;
use crate::delivery::{ABSENT, Work, differences};
use crate::error::Result;
use crate::git::{is_object_id, lossy_string};
use crate::state::RepositoryState;
use crate::store::Store;
use crate::{Checkpoint, Remote};

const COMMITS_MAX: usize = 1000;
const PUSHED_TO: &str = "somebody else has pushed to it";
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
    pub ownership: Ownership,
    /// The session keeps to the tip of the base, which may be rewritten under it.
    pub follows_base: bool,
    /// The ref that the session has once its work is on top of its merged pull request.
    pub required_ref: Option<String>,
    /// In a stack, the session's ref for the commit below its own change. Both HEAD and the base must contain that.
    pub foundation_ref: Option<String>,
    /// Commits that the base has had, and that the branch was on top of. A push may take them off the branch.
    pub former_bases: Vec<String>,
    /// The commits that the session was given, if somebody must agree to publish those that the base lacks.
    pub given: Vec<String>,
    pub signer: Option<Arc<dyn Signer>>,
    /// The files that define CI, besides those at the usual paths. Each may have one `*`, which matches anything.
    pub ci_files: Vec<String>,
    /// The branch is kept up to date by rebasing, or moves in a stack, so other people's commits may be replaced by exact copies.
    pub is_rebased: bool,
}

/// Whose the target's branch is.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Ownership {
    /// `commits` are those that the cluster has pushed there, by its own record. Only they may be replaced.
    Cluster { prefix: String, commits: Vec<String> },
    /// It only ever moves forward.
    Person,
}

impl Default for Ownership {
    fn default() -> Self {
        Self::Cluster { prefix: "stratavore/".into(), commits: Vec::new() }
    }
}

/// A push that has passed the examination.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Push {
    pub commit: String,
    /// The session's HEAD. It differs from `commit` if that is signed.
    pub source: String,
    /// The head of the remote's branch.
    pub over: Option<String>,
    /// `commit` does not contain `over`.
    pub is_rewrite: bool,
    /// The newest commit of the base that `commit` contains.
    pub fork: String,
    /// In a stack, an id of the lines that `commit` changes. Their positions and surroundings do not count.
    pub patch_id: Option<String>,
    /// The branch then changes nothing in its base.
    pub is_empty: bool,
    /// The path and blob id of each CI definition that the push changes. The id of a deleted one is empty.
    pub ci_files: Vec<(String, String)>,
    /// How those differ from the base's.
    pub ci_diff: String,
    /// The branch then has a merge commit that its base lacks.
    pub has_merges: bool,
    /// The branch then has one of [`Target::former_bases`] that its base lacks.
    pub has_former_base: bool,
    /// The ids of the new commits, the oldest first, without the copies of other people's.
    pub commits: Vec<String>,
    /// Of all new commits, in the same order.
    pub messages: Vec<String>,
    /// What it has of [`Target::given`].
    pub foreign: Option<ForeignCommits>,
}

/// How a checkpoint stands to its [`Target`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is returned, and never kept in a collection")]
pub enum Examination {
    /// Its files differ from its HEAD, or a merge is unfinished.
    Uncommitted,
    /// The remote has no branch of ours, and HEAD changes nothing.
    Empty,
    /// The branch contains HEAD, or HEAD is what was pushed last.
    UpToDate {
        commit: String,
    },
    /// A push would undo what a person has done to the branch, or the session lacks [`Target::required_ref`].
    Behind,
    /// Nothing has been pushed, and an unrelated branch has the name.
    Taken,
    /// The cause and the next step.
    Refused(String),
    /// The session has rewritten published commits, which cannot be replaced for this reason.
    RewriteRefused(&'static str),
    Ready(Push),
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

        let search = Search::new(&work, state, base, over, secrets);
        let delivery = work.deliver(b"")?;
        if let Some(why) = search.find_missing_work(&delivery)? {
            return refuse(&why);
        }
        if is_unfinished(state) || delivery.has_uncommitted() {
            return Ok(Examination::Uncommitted);
        }
        if let Some(name) = &target.foundation_ref {
            // Otherwise the pull request would show work of the one below, which may be outdated or held back.
            let foundation = state.refs.iter().find(|(other, _)| other.0 == name.as_bytes());
            let Some((_, id)) = foundation else { return Ok(Examination::Behind) };
            if !contains(&store, head, id)? || !contains(&store, base, id)? {
                return Ok(Examination::Behind);
            }
        }
        if head == target.pushed {
            return Ok(Examination::UpToDate { commit: head.into() });
        }
        // Compared with the old base, taking merged work out again is no change.
        if let Some(required) = &target.required_ref
            && !state.refs.keys().any(|name| name.0 == required.as_bytes())
        {
            return Ok(Examination::Behind);
        }
        let is_empty = differences(&store, &[&fork, head])?.is_empty();
        if (target.pushed.is_empty() || over.is_none()) && is_empty {
            return Ok(Examination::Empty);
        }
        let seen =
            state.refs.iter().find(|(name, _)| name.0 == SEEN_REF.as_bytes()).map(|(_, id)| id.as_str());
        // What a person has taken off their branch is not the session's work.
        if let Some(seen) = seen.filter(|_| target.follows_base)
            && !contains(&store, base, seen)?
        {
            return Ok(if seen == head { Examination::Empty } else { Examination::Behind });
        }
        Comparison { store: &store, target, source: head, base, fork: &fork, over, seen }.run(&search)
    }
}

/// A session's HEAD, which has all its work, beside the remote's branches.
struct Comparison<'a> {
    store: &'a Store,
    target: &'a Target,
    source: &'a str,
    base: &'a str,
    fork: &'a str,
    over: Option<&'a str>,
    /// See [`SEEN_REF`].
    seen: Option<&'a str>,
}

impl Comparison<'_> {
    fn list_new(&self, arguments: &str, head: &str) -> Result<String> {
        self.store
            .git(arguments)
            .args([head, "--not", self.base])
            .args(self.over)
            .args(["--"])
            .run_to_string()
    }

    fn run(&self, search: &Search<'_>) -> Result<Examination> {
        const IN_ORDER: &str = "rev-list --reverse --topo-order";
        let Self { store, target, source, fork, over, .. } = *self;
        let unsigned = self.list_new(IN_ORDER, source)?;
        if unsigned.lines().count() > COMMITS_MAX {
            return Ok(Examination::Refused(format!(
                "the session has over {COMMITS_MAX} commits that {} lacks; squash them, or choose another base branch",
                target.base
            )));
        }
        let signed =
            target.signer.as_deref().map(|signer| signing::sign(store, &unsigned, signer, &target.branch));
        let head =
            signed.transpose()?.and_then(|mut ids| ids.remove(source)).unwrap_or_else(|| source.into());
        if head == target.pushed {
            return Ok(Examination::UpToDate { commit: head });
        }
        let commits = self.list_new(IN_ORDER, &head)?;
        let copies = match self.find_obstacle(&head, &commits)? {
            Ok(copies) => copies,
            Err(obstacle) => return Ok(obstacle),
        };
        let objects = self.list_new("rev-list --objects --no-object-names", &head)?;
        let uploads = match search.run(&commits, &objects)? {
            Finding::Refused(why) => return Ok(Examination::Refused(why)),
            Finding::Clean(uploads) => uploads,
        };
        if !uploads.is_empty() && lfs::uses_other_server(search.work, &head, &target.remote.url)? {
            return Ok(Examination::Refused(
                "the new Git LFS files belong on a separate LFS server, and the cluster uploads only to the forge; take them out of the commits, or run `stratavore pull` and push the branch yourself".into(),
            ));
        }
        lfs::record(store, &head, &uploads)?;
        let messages = self.list_new("log -z --reverse --topo-order --format=%B", &head)?;
        let merges = store.git("rev-list --merges -1").args([head.as_str(), "--not", self.base, "--"]);
        let ci_files = changed_ci_files(store, &head, fork, &search.published, &target.ci_files)?;
        let ci_diff = store
            .git("diff-tree -p --text")
            .env("GIT_LITERAL_PATHSPECS", "1")
            .args([fork, &head, "--"])
            .args(ci_files.iter().map(|(path, _)| path));
        Ok(Examination::Ready(Push {
            source: source.into(),
            over: over.map(Into::into),
            fork: fork.into(),
            patch_id: target.foundation_ref.as_ref().map(|_| patch_id(store, fork, &head)).transpose()?,
            is_empty: differences(store, &[fork, &head])?.is_empty(),
            is_rewrite: !over.map_or(Ok(true), |over| contains(store, &head, over))?,
            ci_diff: if ci_files.is_empty() { String::new() } else { ci_diff.run_to_string()? },
            ci_files,
            has_merges: !merges.run_to_string()?.is_empty(),
            has_former_base: self.has_former_base(&head)?,
            commits: commits.lines().filter(|id| !copies.contains(*id)).map(Into::into).collect(),
            messages: messages.split_terminator('\0').map(|message| message.trim().into()).collect(),
            foreign: ForeignCommits::find(store, source, &target.given, (&target.base, self.base))?,
            commit: head,
        }))
    }

    fn has_former_base(&self, head: &str) -> Result<bool> {
        if self.target.former_bases.is_empty() {
            return Ok(false);
        }
        let above_base = self.store.git("rev-list").args([head, "--not", self.base, "--"]).run_to_string()?;
        Ok(self.target.former_bases.iter().any(|former| above_base.lines().any(|id| id == former)))
    }

    fn find_obstacle(&self, head: &str, commits: &str) -> Result<Judged<Examination>> {
        let Self { store, target, base, .. } = *self;
        let unless = |obstacle: Option<Examination>| match obstacle {
            Some(obstacle) => Ok(Err(obstacle)),
            None => Ok(Ok(BTreeSet::new())),
        };
        if target.ownership == Ownership::Person {
            return unless(self.compare_with_persons_branch(head, commits)?);
        }
        let Some(over) = self.over else { return unless(None) };
        let obstacle = compare_with_branch(store, head, base, over, &target.pushed)?;
        let Some(seen) = self.seen.filter(|_| obstacle.is_some() && !target.pushed.is_empty()) else {
            return unless(obstacle);
        };
        // An earlier leader may have pushed the rewrite.
        let is_pushed = contains(store, over, head)? && !contains(store, over, seen)?;
        if is_pushed || contains(store, self.source, seen)? {
            return unless(obstacle);
        }
        let judged = if contains(store, base, head)? {
            Err("that would leave it without a commit")
        } else if over != target.pushed && over != seen {
            Err(PUSHED_TO)
        } else {
            judge_replacement(store, target, over, head, Some(base))?
        };
        Ok(judged.map_err(Examination::RewriteRefused))
    }

    fn compare_with_persons_branch(&self, head: &str, commits: &str) -> Result<Option<Examination>> {
        let store = self.store;
        let Some(over) = self.over else {
            return Ok(Some(Examination::Refused(format!("the branch {} was deleted", self.target.branch))));
        };
        if contains(store, over, head)? {
            return Ok(Some(Examination::UpToDate { commit: head.into() }));
        }
        let mut is_behind = !contains(store, head, over)?;
        for id in commits.lines() {
            // The person has taken it off their branch.
            is_behind |= !read_commit(store, id)?.is_of_session();
        }
        Ok(is_behind.then_some(Examination::Behind))
    }
}

/// The new commits that are copies of other people's, or what keeps the push from being made.
type Judged<Obstacle> = std::result::Result<BTreeSet<String>, Obstacle>;

/// Whether `head` may replace the branch at `over`, which takes those commits off it that neither `head` nor `base` has.
pub(super) fn judge_replacement(
    store: &Store,
    target: &Target,
    over: &str,
    head: &str,
    base: Option<&str>,
) -> Result<Judged<&'static str>> {
    let Ownership::Cluster { commits, .. } = &target.ownership else {
        return Ok(Err("it is a person's branch"));
    };
    let former = store.existing_ids(target.former_bases.iter().filter(|id| is_object_id(id)), None)?;
    let dropped = store.git("rev-list").args([over, "--not", head]).args(base).args(&former).args(["--"]);
    let mut foreign = Vec::from_iter(dropped.run_to_string()?.lines().map(String::from));
    foreign.retain(|id| !commits.contains(id));
    Ok(if target.is_rebased && !foreign.is_empty() {
        let published = Vec::from_iter(base.into_iter().chain([over]));
        rebased::find_copies(store, &foreign, head, &published)?
            .ok_or("somebody else's commit would be lost or changed")
    } else if over != target.pushed {
        Err(PUSHED_TO)
    } else if foreign.is_empty() {
        Ok(BTreeSet::new())
    } else {
        Err("it has commits that are not on record as the cluster's own")
    })
}

pub(super) fn patch_id(store: &Store, fork: &str, head: &str) -> Result<String> {
    let patch = store.git("diff-tree -p -U0 --full-index").args([fork, head, "--"]).run()?;
    let output = lossy_string(&store.git("patch-id --stable").run_with_input(&patch)?);
    Ok(output.split(' ').next().unwrap_or_default().into())
}

fn is_unfinished(state: &RepositoryState) -> bool {
    state.files.keys().any(|file| UNFINISHED.iter().any(|name| file.0.starts_with(name.as_bytes())))
        || state.index.staged.values().flatten().any(|(_, _, stage)| *stage > 0)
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

fn defines_ci(path: &[u8], further: &[String]) -> bool {
    let path = lossy_string(path);
    let is_named = further.iter().any(|name| match name.split_once('*') {
        Some((start, end)) => path.starts_with(start) && path.ends_with(end),
        None => *name == path,
    });
    // With the slash, a link in place of one of the directories counts too.
    let path = path.to_lowercase() + "/";
    is_named
        || path.contains("jenkinsfile")
        || CI_PATHS.split(' ').any(|start| path.starts_with(start) || start.starts_with(&path))
}

fn changed_ci_files(
    store: &Store,
    head: &str,
    fork: &str,
    published: &[&str],
    further: &[String],
) -> Result<Vec<(String, String)>> {
    let changed_from = |commit: &str| -> Result<Vec<_>> {
        let files = differences(store, &[commit, head])?.into_iter().map(|change| change.new);
        Ok(files.filter(|file| defines_ci(&file.path, further)).collect())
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
