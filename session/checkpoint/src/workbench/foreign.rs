//! Finds the commits that a pull request would have although its session did not make them.

use std::collections::BTreeSet;
use std::fmt;

use super::{Workbench, contains, has_commit, merge_base};
use crate::Checkpoint;
use crate::delivery::Work;
use crate::error::Result;
use crate::git::is_object_id;
use crate::store::Store;

const NAMED_MAX: usize = 5;

/// Commits that a session was given, that its HEAD still has, and that the target branch lacks. There is at least one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForeignCommits {
    target: Box<str>,
    count: usize,
    /// The short ids and the subjects of the newest.
    newest: Box<[String]>,
}

impl fmt::Display for ForeignCommits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { target, count, newest } = self;
        let commits = if *count == 1 { "commit that is" } else { "commits that are" };
        write!(f, "{count} {commits} neither the task's nor in {target}: {}", newest.join(", "))?;
        if *count > newest.len() {
            write!(f, " and {} more", count - newest.len())?;
        }
        Ok(())
    }
}

impl ForeignCommits {
    /// `given` are the commits that the session has begun with or was updated from. `tip` is that of the branch `target`.
    pub(super) fn find(
        store: &Store,
        head: &str,
        given: &[String],
        (target, tip): (&str, &str),
    ) -> Result<Option<Self>> {
        let given = store.existing_ids(given.iter().filter(|id| is_object_id(id)), None)?;
        if given.is_empty() {
            return Ok(None);
        }
        // A rebase gives a commit another id, but keeps its author, its date and its subject.
        let log = || store.git("log --topo-order --format=%H%x00%ae%x20%at%x00%s");
        let lacking = log().args(&given).args(["--not", tip, "--"]).run_to_string()?;
        let lacking = BTreeSet::from_iter(lacking.lines().filter_map(|line| Some(line.split_once('\0')?.1)));
        if lacking.is_empty() {
            return Ok(None);
        }
        let all = log().args([head, "--not", tip, "--"]).run_to_string()?;
        let mut found = Vec::new();
        for (id, identity) in all.lines().filter_map(|line| line.split_once('\0')) {
            if lacking.contains(identity) {
                let subject = identity.split_once('\0').unwrap_or_default().1;
                found.push(format!("{id:.10} \"{:.72}\"", subject.replace(char::is_control, " ")));
            }
        }
        let count = found.len();
        found.truncate(NAMED_MAX);
        Ok((count > 0).then(|| Self { target: target.into(), count, newest: found.into() }))
    }
}

impl Workbench {
    /// Whether a fetched `tip` has all these commits. That takes no checkpoint.
    pub fn has_all(&self, tip: &str, commits: &[String]) -> Result<bool> {
        let store = self.store(tip)?;
        for commit in commits {
            if !has_commit(&store, commit)? || !contains(&store, tip, commit)? {
                return Ok(false);
            }
        }
        Ok(true)
    }

    /// What [`Self::examine`] will find, before the work is done. `target` is a branch with its fetched tip. An unrelated history
    /// is left for the examination to refuse.
    pub fn foreign_commits(
        &self,
        checkpoint: &Checkpoint,
        given: &[String],
        target: (&str, &str),
    ) -> Result<Option<ForeignCommits>> {
        let store = self.store(&checkpoint.commit)?;
        let work = Work::read(&store, checkpoint)?;
        match work.repository(b"") {
            Some((_, head))
                if head.len() == target.1.len() && merge_base(&store, head, target.1)?.is_some() =>
            {
                ForeignCommits::find(&store, head, given, target)
            }
            _ => Ok(None),
        }
    }
}
