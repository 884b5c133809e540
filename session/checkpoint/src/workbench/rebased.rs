//! Verifies that a rebase has kept other people's commits (rule G2). The session has made it, so nothing about it is trusted.

use std::collections::BTreeSet;

use super::restack::apply;
use super::signing::read_commit;
use super::trial_merge;
use crate::commit::Commit;
use crate::error::Result;
use crate::store::Store;

/// The commits of `head` that stand for `originals`. `None` if one of those would be lost or altered.
///
/// A copy has the author and the message of its original, and the files that git gets by applying the original to the copy's parent.
/// A merge needs no copy if it has added nothing of its own.
pub(super) fn find_copies(
    store: &Store,
    originals: &[String],
    head: &str,
    published: &[&str],
) -> Result<Option<BTreeSet<String>>> {
    let new = store.git("rev-list --no-merges").args([head, "--not"]).args(published).args(["--"]);
    let mut candidates = Vec::new();
    for id in new.run_to_string()?.lines() {
        candidates.push((id.to_owned(), read_commit(store, id)?));
    }
    let mut copies = BTreeSet::new();
    for id in originals {
        let original = read_commit(store, id)?;
        match &original.parents()[..] {
            [parent] => {
                let mut found = None;
                for (copy_id, copy) in &candidates {
                    if copy.authorship() == original.authorship()
                        && !copies.contains(copy_id)
                        && has_same_change(store, (id, parent), copy)?
                    {
                        found = Some(copy_id.clone());
                        break;
                    }
                }
                let Some(found) = found else { return Ok(None) };
                copies.insert(found);
            }
            [one, other] if merges_to(store, one, other, &original.tree())? => {}
            _ => return Ok(None),
        }
    }
    Ok(Some(copies))
}

fn has_same_change(store: &Store, (original, parent): (&str, &str), copy: &Commit) -> Result<bool> {
    let Some(onto) = copy.parents().pop() else { return Ok(false) };
    Ok(apply(store, parent, original, &onto)? == Some(copy.tree()))
}

fn merges_to(store: &Store, one: &str, other: &str, tree: &str) -> Result<bool> {
    let (merged, conflicts) = trial_merge(store.git("merge-tree"), one, other)?;
    Ok(conflicts.is_empty() && merged == tree)
}
