//! Git with whole files as its unit, and a host that moves a session's change by the rules that the leader gives it.

use std::collections::{BTreeMap, BTreeSet};

use stratavore_checkpoint::{Examination, Ownership, Push, Restack, Target};
use stratavore_journal::publishing::CommitRules;

use super::Mutant;

pub(super) type Files = BTreeMap<String, String>;
/// By path, the new content. `None` deletes the file.
pub(super) type Edits = BTreeMap<String, Option<String>>;
pub(in crate::pulls) type Branches = BTreeMap<String, Vec<String>>;

pub(super) const SECRET: &str = "secret";

#[derive(Debug)]
struct Commit {
    parents: Vec<String>,
    files: Files,
    is_persons: bool,
}

/// A task's session, whose position is that of its conversation.
#[derive(Debug, Default)]
pub(super) struct Task {
    pub(super) parent: Option<usize>,
    pub(super) head: String,
    /// What its predecessor has left.
    pub(super) handed: Option<String>,
    /// What the model does at its next message.
    pub(super) pending: Edits,
    /// What people expect of its pull request. Nothing that simulates the product reads this.
    pub(super) intended: Edits,
    /// It edits a file of its parent's that reviews edit too.
    pub(super) may_conflict: bool,
    pub(super) earlier_pull: Option<String>,
    pub(super) seen: Option<String>,
    pub(super) foundations: BTreeMap<String, String>,
}

#[derive(Debug, Default)]
pub(in crate::pulls) struct Repository {
    commits: BTreeMap<String, Commit>,
    pub(super) tasks: Vec<Task>,
    pub(super) mutant: Option<Mutant>,
}

pub(super) fn edited(mut files: Files, edits: &Edits) -> Files {
    for (path, content) in edits {
        match content {
            Some(content) => files.insert(path.clone(), content.clone()),
            None => files.remove(path),
        };
    }
    files
}

pub(super) fn tip(branches: &Branches, name: &str) -> Option<String> {
    branches.get(name)?.last().cloned()
}

impl Repository {
    pub(super) fn commit(&mut self, parents: &[&str], files: Files, is_persons: bool) -> String {
        let id = format!("s{:06}", self.commits.len());
        let parents = parents.iter().map(|id| (*id).to_owned()).collect();
        self.commits.insert(id.clone(), Commit { parents, files, is_persons });
        id
    }

    pub(super) fn files(&self, commit: &str) -> Files {
        self.commits[commit].files.clone()
    }

    fn history(&self, commit: &str) -> BTreeSet<String> {
        let (mut all, mut open) = (BTreeSet::new(), vec![commit.to_owned()]);
        while let Some(id) = open.pop() {
            if all.insert(id.clone()) {
                open.extend(self.commits[&id].parents.iter().cloned());
            }
        }
        all
    }

    pub(super) fn contains(&self, commit: &str, older: &str) -> bool {
        self.history(commit).contains(older)
    }

    pub(super) fn merge_base(&self, one: &str, other: &str) -> String {
        (&self.history(one) & &self.history(other)).pop_last().expect("a common root")
    }

    /// The merged files, in which `ours` wins each conflict, and whether there was one.
    pub(super) fn merge_files(&self, base: &str, ours: &str, theirs: &str) -> (Files, bool) {
        let [base, ours, mut merged] = [base, ours, theirs].map(|commit| self.files(commit));
        let mut has_conflict = false;
        for path in BTreeSet::from_iter(base.keys().chain(ours.keys())) {
            let own = ours.get(path);
            if own != base.get(path) {
                has_conflict |= ![base.get(path), own].contains(&merged.get(path));
                merged = edited(merged, &[(path.clone(), own.cloned())].into());
            }
        }
        (merged, has_conflict)
    }

    /// The base excuses what is broken there too.
    pub(super) fn fails(&self, head: &str, base: &str) -> bool {
        let base = self.files(base);
        self.files(head).keys().any(|path| path.starts_with("broken") && !base.contains_key(path))
    }

    /// What a host does before the model's turn. Returns whether a conflict has needed the model. Without that, nothing then changes.
    pub(super) fn update(
        &mut self,
        at: usize,
        branch: Option<&str>,
        rules: &CommitRules,
        branches: &Branches,
        has_model: bool,
    ) -> bool {
        let mut head = self.tasks[at].head.clone();
        let mut seen = self.tasks[at].seen.clone();
        let mut foundations = self.tasks[at].foundations.clone();
        let recorded = rules.stack.as_ref().and_then(|stack| foundations.get(&stack.foundation_ref)).cloned();
        let mut has_conflict = false;
        if let (Some(remote), Some(last)) = (branch.and_then(|name| tip(branches, name)), seen.clone()) {
            if !self.contains(&head, &last) && !rules.may_rewrite {
                head = self.commit(&[&last, &head], self.files(&head), false);
            }
            if self.contains(&head, &last) && !self.contains(&head, &remote) {
                let is_merged_since = |id: &String| self.contains(&head, id) && !self.contains(&last, id);
                let published = match recorded.clone().filter(is_merged_since) {
                    Some(below) if !self.contains(&remote, &last) => {
                        let files = self.merge_files(&self.merge_base(&last, &below), &last, &below).0;
                        self.commit(&[&last, &below], files, false)
                    }
                    _ => last.clone(),
                };
                let (files, conflicts) = self.merge_files(&published, &head, &remote);
                has_conflict |= conflicts;
                let parents =
                    if self.contains(&remote, &last) { vec![&*head, &*remote] } else { vec![&*remote] };
                head = if head == last { remote.clone() } else { self.commit(&parents, files, false) };
                seen = Some(remote);
            }
        }
        if let Some(stack) = &rules.stack
            && let Some(onto) = stack.onto.as_ref().and_then(|name| tip(branches, name))
        {
            if let Some(copy) = stack.restacked.iter().find(|copy| self.contains(&head, &copy.commit))
                && recorded.is_none_or(|id| !self.contains(&head, &id))
            {
                foundations.insert(stack.foundation_ref.clone(), copy.fork.clone());
            }
            let first = stack.first_foundation.clone().filter(|commit| self.contains(&head, commit));
            let handed = self.tasks[at]
                .handed
                .clone()
                .filter(|_| stack.sessions.contains(&super::name(self.tasks[at].parent.unwrap_or(at))));
            let shared = self.merge_base(&head, &onto);
            let known = foundations.get(&stack.foundation_ref).cloned().or(first).or(handed);
            let is_used =
                |known: &String| self.mutant != Some(Mutant::NoReplay) && !self.contains(&shared, known);
            let foundation = known.filter(is_used).unwrap_or(shared);
            if foundation != onto {
                let (files, conflicts) = self.merge_files(&foundation, &head, &onto);
                has_conflict |= conflicts;
                let own = &(&self.history(&head) - &self.history(&foundation)) - &self.history(&onto);
                let must_merge = self.contains(&onto, &foundation)
                    || own.iter().any(|id| self.commits[id].is_persons)
                    || (branch.is_some() && !rules.may_rewrite);
                let parents = if must_merge { vec![&*head, &*onto] } else { vec![&*onto] };
                head = self.commit(&parents, files, false);
            }
            foundations.insert(stack.foundation_ref.clone(), onto);
        }
        if has_model || !has_conflict {
            let task = &mut self.tasks[at];
            (task.head, task.seen, task.foundations) = (head, seen, foundations);
        }
        has_conflict
    }

    /// A person's commit is not copied here, so that the judge can find it by its id.
    pub(super) fn restack(&mut self, target: &Target, fork: &str, branches: &Branches) -> Restack {
        let head = &target.pushed;
        let Some(base) = tip(branches, &target.base) else { return Restack::LeftToSession };
        if tip(branches, &target.branch).as_ref() != Some(head) || !self.contains(head, fork) {
            return Restack::LeftToSession;
        }
        if self.contains(&base, fork) {
            return Restack::Needless;
        }
        let (files, has_conflict) = self.merge_files(fork, head, &base);
        let own = &self.history(head) - &self.history(fork);
        if has_conflict
            || own.iter().any(|id| self.commits[id].is_persons)
            || self.mutant == Some(Mutant::NoReplay)
        {
            return Restack::LeftToSession;
        }
        let commit = self.commit(&[&base], files, false);
        let (over, commits) = (Some(head.clone()), vec![commit.clone()]);
        Restack::Ready(Push { commit, over, commits, fork: base, is_rewrite: true, ..Push::default() })
    }

    pub(super) fn examine(&self, at: usize, target: &Target, branches: &Branches) -> Examination {
        let Task { head, seen, foundations, .. } = &self.tasks[at];
        let Some(base) = tip(branches, &target.base) else { return Examination::Refused("no base".into()) };
        let is_founded = |name| {
            foundations.get(name).is_some_and(|id| self.contains(head, id) && self.contains(&base, id))
        };
        if !target.foundation_ref.as_ref().is_none_or(is_founded) {
            return Examination::Behind;
        }
        // Only the author's session knows the secret.
        if self.files(head).get(SECRET) == Some(&super::name(at)) {
            return Examination::Refused("it has a secret".into());
        }
        let over = tip(branches, &target.branch);
        let is_rewrite = over.as_ref().is_some_and(|over| !self.contains(head, over));
        match &over {
            _ if *head == target.pushed => return Examination::UpToDate { commit: head.clone() },
            Some(over) if self.contains(over, head) => return Examination::UpToDate { commit: head.clone() },
            Some(_) if is_rewrite && target.pushed.is_empty() => return Examination::Taken,
            Some(_) if is_rewrite && seen.as_ref().is_none_or(|seen| self.contains(head, seen)) => {
                return Examination::Behind;
            }
            Some(over) if is_rewrite => {
                let mut dropped = self.history(over);
                for kept in [head, &base].into_iter().chain(&target.former_bases) {
                    dropped = &dropped - &self.history(kept);
                }
                let is_own = |id| matches!(&target.ownership, Ownership::Cluster { commits, .. } if commits.contains(id));
                if !dropped.iter().all(is_own) {
                    return Examination::RewriteRefused("it has commits of others");
                }
            }
            _ => {}
        }
        let mut new = &self.history(head) - &self.history(&base);
        new.retain(|id| !self.commits[id].is_persons);
        Examination::Ready(Push {
            commit: head.clone(),
            source: head.clone(),
            fork: self.merge_base(head, &base),
            commits: new.into_iter().collect(),
            is_rewrite,
            over,
            ..Push::default()
        })
    }
}
