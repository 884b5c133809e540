//! Puts a published branch on top of a base that has lost the branch's fork (rule G12). Until then, a forge shows the work below the
//! fork as a part of the pull request. Anything but a clean replay is left to the session, which has a work tree and a model.

use super::examine::{judge_replacement, patch_id};
use super::signing::{self, read_commit};
use super::{Push, Target, Workbench, commit_tree, contains, has_commit, lfs, trial_merge};
use crate::error::Result;
use crate::git::{is_object_id, lossy_string};
use crate::store::Store;

/// What it takes for a branch to show only its own change against its base.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(clippy::large_enum_variant, reason = "it is returned, and never kept in a collection")]
pub enum Restack {
    /// The base has the fork.
    Needless,
    Ready(Push),
    /// It conflicts, or the branch is no longer as it was published.
    LeftToSession,
}

impl Workbench {
    /// Replays what `target.pushed` has above `fork` onto the tip of the base. `committer` is `NAME <ADDRESS> TIME`.
    pub fn restack(&self, target: &Target, fork: &str, committer: &str) -> Result<Restack> {
        let heads = self.fetch(&target.remote, &[&target.base, &target.branch])?;
        let (Some(tip), Some(over)) = (heads.get(&target.base), heads.get(&target.branch)) else {
            return Ok(Restack::LeftToSession);
        };
        let store = self.store(tip)?;
        if *over != target.pushed || !has_commit(&store, fork)? || !contains(&store, over, fork)? {
            return Ok(Restack::LeftToSession);
        }
        if contains(&store, tip, fork)? {
            return Ok(Restack::Needless);
        }
        let Some(mut head) = replay(&store, target, fork, tip, committer)? else {
            return Ok(Restack::LeftToSession);
        };
        let list_new = |head: &str| {
            store.git("rev-list --reverse --topo-order").args([head, "--not", tip, "--"]).run_to_string()
        };
        if let Some(signer) = target.signer.as_deref() {
            let mut signed = signing::sign(&store, &list_new(&head)?, signer, &target.branch)?;
            head = signed.remove(&head).unwrap_or(head);
        }
        let Ok(copies) = judge_replacement(&store, target, over, &head, Some(tip))? else {
            return Ok(Restack::LeftToSession);
        };
        // The forge has had all of these files before.
        lfs::record(&store, &head, &[])?;
        Ok(Restack::Ready(Push {
            over: Some(over.clone()),
            is_rewrite: true,
            fork: tip.clone(),
            patch_id: Some(patch_id(&store, tip, &head)?),
            commits: list_new(&head)?.lines().filter(|id| !copies.contains(*id)).map(Into::into).collect(),
            commit: head,
            ..Push::default()
        }))
    }
}

/// The copy of `target.pushed`. `None` unless the copied commits add up to exactly the branch's change, and something is left of that.
fn replay(store: &Store, target: &Target, fork: &str, tip: &str, committer: &str) -> Result<Option<String>> {
    let head = target.pushed.as_str();
    // What the branch has merged of the base would count as its own change.
    let shared = store.git("merge-base --all").args([head, tip]).run_to_optional_string()?;
    for commit in shared.iter().flat_map(|all| all.lines()) {
        if !contains(store, fork, commit)? {
            return Ok(None);
        }
    }
    let Some(wanted) = apply(store, fork, head, tip)? else { return Ok(None) };

    let former = store.existing_ids(target.former_bases.iter().filter(|id| is_object_id(id)), None)?;
    let own = store.git("rev-list --reverse --topo-order --no-merges").args([head, "--not", fork, tip]);
    let first_files = read_commit(store, tip)?.tree();
    let (mut copy, mut files) = (tip.to_owned(), first_files.clone());
    for id in own.args(&former).args(["--"]).run_to_string()?.lines() {
        let mut commit = read_commit(store, id)?;
        let Some(parent) = commit.parents().pop() else { return Ok(None) };
        let Some(tree) = apply(store, &parent, id, &copy)? else { return Ok(None) };
        if tree == files && commit.is_of_session() {
            continue;
        }
        commit.move_onto(&copy, &tree, committer);
        let new = store.git("hash-object -w -t commit --stdin").run_with_input(&commit.to_bytes())?;
        (copy, files) = (lossy_string(new.trim_ascii()), tree);
    }
    Ok((files == wanted && files != first_files).then_some(copy))
}

/// The tree of `onto` with the difference between `from` and `to`. `None` if that conflicts.
pub(super) fn apply(store: &Store, from: &str, to: &str, onto: &str) -> Result<Option<String>> {
    // Git before 2.40 cannot be told the base of a merge.
    let onto = commit_tree(store, &format!("{onto}^{{tree}}"), &[from])?;
    let (tree, conflicts) = trial_merge(store.git("merge-tree"), &onto, to)?;
    Ok(conflicts.is_empty().then_some(tree))
}
