//! Deals with published commits whose ids have changed, because the leader has signed them or the model has rewritten them.

use std::collections::BTreeMap;
use std::io;

use stratavore_checkpoint::commit::{Commit, SEEN_REF};

use super::Publishing;
use super::branch::Branch;
use super::git::{output_of, text_of};

/// HEAD after the last commit, which the leader may have pushed.
pub(super) const COMMITTED: &str = "refs/stratavore/committed";
/// The session's own id of the last push that it has heard of.
pub(super) const ACKNOWLEDGED: &str = "refs/stratavore/acknowledged";

impl Branch<'_> {
    /// Notes that the remote has what the leader has pushed last, and takes over its signatures.
    pub(super) fn acknowledge_push(&self) -> io::Result<()> {
        let Publishing { pushed, rules, .. } = self.publishing;
        let git = self.git;
        let source = rules.pushed_from.as_ref().unwrap_or(pushed);
        // A session that has gone back to an earlier checkpoint has not rewritten what it lacks.
        if git.commit_of(ACKNOWLEDGED).as_ref() != Some(source) && git.is_ancestor(source, COMMITTED) {
            let has_seen_more = git.is_ancestor(source, SEEN_REF) && git.is_ancestor(SEEN_REF, COMMITTED);
            if !has_seen_more {
                git.run("update-ref", &[SEEN_REF, source])?;
            }
            git.run("update-ref", &[ACKNOWLEDGED, source])?;
        }
        if source == pushed
            || !git.is_ancestor(source, "HEAD")
            || git.run("diff-tree --quiet", &[source, pushed, "--"]).is_err()
        {
            return Ok(());
        }
        // A death in between must not look like a rewrite.
        git.run("update-ref -d", &[SEEN_REF])?;
        let signed = [(source.clone(), pushed.clone())].into();
        self.edit_commits(&["--ancestry-path", &format!("{source}..HEAD"), "--"], signed, |_| Ok(()))?;
        git.run("update-ref", &[SEEN_REF, pushed]).map(drop)
    }

    /// The published commit that HEAD no longer contains.
    pub(super) fn replaced(&self) -> Option<String> {
        // The ref is then left from an earlier pull request.
        if self.publishing.pushed.is_empty() && !self.publishing.rules.follows_base {
            return None;
        }
        let has = |seen: &str| ["HEAD", "MERGE_HEAD"].iter().any(|head| self.git.is_ancestor(seen, head));
        self.git.commit_of(SEEN_REF).filter(|seen| !has(seen))
    }

    /// Puts the files as they are on top of the published commits, so that none of those appears twice. Returns what the model is told.
    pub(super) fn undo_forbidden_rewrite(&self, message: &dyn Fn() -> String) -> io::Result<Option<String>> {
        let Some(seen) = self.replaced().filter(|_| !self.publishing.rules.may_rewrite) else {
            return Ok(None);
        };
        let git = self.git;
        self.commit(&message())?;
        let new_base =
            self.fork_point().filter(|base| git.is_ancestor(base, "HEAD") && !git.is_ancestor(base, &seen));
        let on_top = |more: &[&str]| {
            git.run_as(self.author(), "commit-tree HEAD^{tree} -p", &[&[seen.as_str()], more].concat())
        };
        let head = match new_base {
            Some(base) => on_top(&["-p", &base, "-m", &super::branch::merge_subject(&self.publishing.base)])?,
            None if git.run("diff-tree --quiet", &[&seen, "HEAD", "--"]).is_ok() => seen.clone(),
            None => on_top(&["-m", &git.run("log -1 --no-show-signature --format=%B", &[])?])?,
        };
        git.run("update-ref HEAD", &[&head])?;
        Ok(Some("the published commits cannot be replaced, so your rewrite is undone, and your files are on top of them".into()))
    }

    /// Edits the commits in `range`, and moves HEAD along, unless that would break a signature. `new_ids` has commits that are replaced
    /// already, by others with the same files.
    pub(super) fn edit_commits(
        &self,
        range: &[&str],
        mut new_ids: BTreeMap<String, String>,
        edit: impl Fn(&mut Commit) -> io::Result<()>,
    ) -> io::Result<()> {
        let git = self.git;
        for id in git.run("rev-list --reverse --topo-order", range)?.lines() {
            let original = Commit::parse(&output_of(git.command("cat-file commit").arg(id), b"")?);
            let mut commit = original.clone();
            commit.replace_parents(&new_ids);
            edit(&mut commit)?;
            if commit == original {
                continue;
            }
            if commit.is_signed() {
                return Ok(());
            }
            new_ids.insert(
                id.into(),
                text_of(&mut git.command("hash-object -w -t commit --stdin"), &commit.to_bytes())?,
            );
        }
        let head = git.commit_of("HEAD").and_then(|head| new_ids.remove_entry(&head));
        head.map_or(Ok(()), |(old, new)| git.run("update-ref HEAD", &[&new, &old]).map(drop))
    }
}
