//! Keeps HEAD of a publishing session fit to be pushed: it has the remote's commits and all the work (rule G2).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use stratavore_checkpoint::commit::SEEN_REF as SEEN;
use stratavore_checkpoint::{BaseRule, LAYER_MARKER, Route, follow_submodules};
use stratavore_journal::publishing::STATEMENT_FILE;

use super::git::{Git, names, rule_for, split};
use super::guard::{self, Guard};
use super::hooks::Hooks;
use super::rewrite::{ACKNOWLEDGED, COMMITTED};
use super::{Publishing, setup_edits};
use crate::sessions::core::verdict::harmless_subject;

/// What is being merged. Conflict markers carry this name, which tells them from those that a file has on purpose.
pub(super) const INCOMING: &str = "refs/stratavore/incoming";

/// HEAD from before a merge, for as long as git writes files. All work is committed then.
const BEFORE_MERGE: &str = "refs/stratavore/before-merge";
/// The beginning of the note about the session's edits that a merge has dropped.
pub(super) const OVERRULED: &str = "your changes to";
/// For one carried pattern. Each rule slows git down, and the leader looks for carried files too.
const RULES_MAX: usize = 500;

/// What Stratavore and coding agents leave in a tree.
const NEVER_COMMITTED: [&str; 4] =
    [LAYER_MARKER, STATEMENT_FILE, "**/.claude/settings.local.json", "**/.claude/worktrees/"];

#[derive(Debug)]
pub(super) struct Branch<'a> {
    pub(super) git: Git<'a>,
    pub(super) publishing: &'a Publishing,
    pub(super) route: Route,
    pub(super) session: &'a str,
    /// Commits up to this one are not the session's.
    pub(super) first_commit: Option<&'a str>,
    pub(super) base_rule: Option<&'a BaseRule>,
    pub(super) guard: Option<&'a Guard<'a>>,
    pub(super) hooks: &'a Hooks,
    /// A program has the tree open, and goes on working in it whatever happens here.
    pub(super) is_beside_program: bool,
}

/// Undoes what a death in the middle of a git command has left. Call it only while no program runs.
pub(super) fn recover(git: Git<'_>) -> io::Result<()> {
    let branch = git.run("symbolic-ref -q HEAD", &[]).unwrap_or_default();
    for name in [
        "index",
        "HEAD",
        "ORIG_HEAD",
        "AUTO_MERGE",
        "packed-refs",
        &branch,
        INCOMING,
        SEEN,
        BEFORE_MERGE,
        ACKNOWLEDGED,
        COMMITTED,
        super::update::UPDATING,
        super::update::TEMPORARY,
    ] {
        fs::remove_file(git.0.join(format!(".git/{name}.lock"))).ok();
    }
    if let Some(before) = git.commit_of(BEFORE_MERGE) {
        // The reset removes only what git tracks, and the incoming files may be ignored ones.
        let mut added =
            git.paths("diff -z --name-only --no-renames --diff-filter=A", &[&before, INCOMING, "--"])?;
        added.retain(|path| git.0.join(path).symlink_metadata().is_ok_and(|found| !found.is_dir()));
        git.with_paths("update-index -z --add --replace --info-only --stdin", &added)?;
        git.run("reset -q --hard", &[&before])?;
        git.run("update-ref -d", &[BEFORE_MERGE])?;
    }
    setup_edits::put_back(git)
}

impl Branch<'_> {
    /// Keeps the carried files ignored, whatever becomes of `.gitignore`.
    pub(super) fn keep_private(&self, carry: &[String]) -> io::Result<()> {
        if !self.git.0.join(".git").is_dir() {
            return Err(io::Error::other("the session's files are not a git repository"));
        }
        let mut paths = Vec::new();
        for pattern in carry.iter().map(|pattern| pattern.trim_start_matches("./")) {
            // A glob or a folder can also match new source files.
            let list = if self.git.0.join(pattern).is_file() {
                "ls-files -zo --"
            } else {
                "ls-files -zoi --exclude-standard --"
            };
            paths.extend(self.git.paths(list, &[&format!(":(glob){pattern}")])?.into_iter().take(RULES_MAX));
        }
        self.git.exclude(
            NEVER_COMMITTED.map(String::from).into_iter().chain(paths.iter().map(|path| rule_for(path))),
        )
    }

    pub(super) fn is_merging(&self) -> bool {
        self.git.0.join(".git/MERGE_HEAD").exists()
    }

    /// The commit that the change is compared with (rule G9).
    pub(super) fn fork_point(&self) -> Option<String> {
        let Some(rule) = self.base_rule else { return self.first_commit.map(Into::into) };
        let heads =
            Vec::from_iter(["HEAD", "MERGE_HEAD"].into_iter().filter_map(|name| self.git.commit_of(name)));
        let heads = Vec::from_iter(heads.iter().map(String::as_str));
        Some(rule.apply(&heads, |ids| self.git.run("merge-base", ids).ok()).commit)
    }

    pub(super) fn has_changes(&self) -> bool {
        self.fork_point() != self.git.commit_of("HEAD") || self.has_uncommitted().unwrap_or(true)
    }

    /// The files whose conflict is not resolved. A text without markers counts as resolved, since a model may be unable to run git.
    pub(super) fn conflicts(&self) -> io::Result<Vec<PathBuf>> {
        let (git, mut sides) = (self.git, BTreeMap::<_, u32>::new());
        for (path, words) in git.entries("ls-files -zu", &[])? {
            *sides.entry(path).or_default() += u32::from(words.last().is_some_and(|stage| stage != "1"));
        }
        let has_marker = |text: &[u8]| {
            text.split(|byte| *byte == b'\n')
                .any(|line| line.starts_with(b"<<<<<<<") || line.starts_with(b">>>>>>>"))
        };
        sides.retain(|path, sides| match git.0.join(path).symlink_metadata() {
            Ok(found) if found.is_file() && *sides == 2 => {
                !fs::read(git.0.join(path)).is_ok_and(|text| !text.contains(&0) && !has_marker(&text))
            }
            other => other.is_ok(),
        });
        let mut found = BTreeSet::from_iter(sides.into_keys());
        // The model may have staged or committed the markers.
        if git.commit_of(INCOMING).is_some() {
            let search =
                git.command("grep -zlIE --no-color").arg(format!("^>{{7,}} .*{INCOMING}")).output()?;
            found.extend(split(&search.stdout));
        }
        Ok(found.into_iter().collect())
    }

    /// Merges what the host has fetched, up to the first conflict. `notes` gets what the model should know.
    pub(super) fn merge(&self, subject: &dyn Fn() -> String, notes: &mut Vec<String>) -> io::Result<()> {
        let Publishing { branch, base, branch_tip, base_tip, rules, .. } = self.publishing;
        let git = self.git;
        self.acknowledge_push()?;
        notes.extend(self.undo_forbidden_rewrite(subject)?);
        // A stack moves the change by its own rule.
        let base_tip = &base_tip.clone().filter(|_| rules.stack.is_none() || rules.follows_base);
        // A base that is followed may be rewritten like the session's own branch, so it is treated as that.
        for (name, tip, is_base) in [(branch, branch_tip, false), (base, base_tip, !rules.follows_base)] {
            // A merge would bring the replaced commits back.
            let Some(tip) = tip.as_ref().filter(|_| is_base || self.replaced().is_none()) else { continue };
            let dropped = || self.published().filter(|last| !is_base && !git.is_ancestor(last, tip));
            let is_due = || dropped().is_some() || !git.is_ancestor(tip, "HEAD");
            if !is_base && !is_due() {
                git.run("update-ref", &[SEEN, tip])?;
            }
            if !is_due() || !self.conflicts()?.is_empty() {
                continue;
            }
            // What an answer or a review has left stays uncommitted, and out of the history, until a change takes it along.
            if rules.follows_base
                && !self.is_merging()
                && self.published() == git.commit_of("HEAD")
                && self.switch_to(tip)?
            {
                notes.push(format!("your files are now those of the tip of origin/{name}"));
                continue;
            }
            self.commit(&subject())?;
            // That commit can have concluded this very merge.
            if !is_due() {
                continue;
            }
            let dropped = dropped();
            let message = match &dropped {
                Some(last) => self.messages_after(last)?.unwrap_or_else(subject),
                None => merge_subject(name),
            };
            let dropped = dropped.map(|last| self.with_foundation(last)).transpose()?;
            let overruled = self.bring_in(tip, dropped.as_deref(), is_base)?;
            notes.push(match dropped {
                Some(_) if rules.follows_base => format!("your branch now begins at the tip of origin/{name}, with only your unpublished changes on top"),
                Some(_) => format!("origin/{name} was rewritten, and only your unpublished changes were put on top of it"),
                None => format!("new commits of origin/{name} were merged into your branch"),
            });
            if !overruled.is_empty() {
                notes.push(format!(
                    "{OVERRULED} {} conflicted with a person's, and were dropped",
                    names(&overruled)
                ));
            }
            if self.conflicts()?.is_empty() {
                self.stage()?;
                self.commit_staged(&message)?;
            }
        }
        Ok(())
    }

    /// Moves HEAD and keeps what is uncommitted. Returns false if that is in the way.
    fn switch_to(&self, tip: &str) -> io::Result<bool> {
        let git = self.git;
        if self.is_beside_program {
            return Ok(false);
        }
        guard::unmask(git)?;
        // A death in between must not look like a rewrite.
        git.run("update-ref -d", &[SEEN])?;
        let before = git.run("rev-parse HEAD", &[])?;
        let mut has_moved = git.run("reset -q --keep", &[tip]).is_ok();
        if has_moved && follow_submodules(git.0, &before, tip).is_err() {
            // The merge that is tried instead reports the cause.
            git.run("reset -q --keep", &[&before])?;
            has_moved = false;
        }
        git.run("update-ref", &[SEEN, "HEAD"]).map(|_| has_moved)
    }

    /// The newest commit of HEAD that the remote branch is known to have had.
    pub(super) fn published(&self) -> Option<String> {
        let Publishing { pushed, rules, .. } = self.publishing;
        let first = self.first_commit.filter(|_| rules.follows_base);
        let names = [Some(SEEN), Some(pushed), rules.pushed_from.as_deref(), first].into_iter().flatten();
        let own = names
            .filter_map(|name| self.git.commit_of(name))
            .filter(|commit| self.git.is_ancestor(commit, "HEAD"));
        own.reduce(|newest, other| if self.git.is_ancestor(&newest, &other) { other } else { newest })
    }

    /// Merges `tip` without a commit, or puts what follows `dropped` on top of it. Returns the settings in which `tip` has won.
    pub(super) fn bring_in(
        &self,
        tip: &str,
        dropped: Option<&str>,
        is_base: bool,
    ) -> io::Result<Vec<PathBuf>> {
        let (git, before) = (self.git, self.git.run("rev-parse HEAD", &[])?);
        git.run("update-ref", &[INCOMING, tip])?;
        if self.is_beside_program {
            let range = format!("HEAD{}{tip}", if dropped.is_some() { ".." } else { "..." });
            let changed = git.paths("diff -z --name-only --no-renames", &[&range, "--"])?;
            self.refuse_settings(
                changed,
                "would change while the coding agent runs; next: stop the session",
            )?;
        } else {
            guard::unmask(git)?;
        }
        setup_edits::set_aside(git, &self.read_files()?, tip)?;
        if !self.is_beside_program {
            git.run("update-ref", &[BEFORE_MERGE, &before])?;
        }
        let apply = || {
            let applied = if let Some(dropped) = dropped {
                let work = git.run_as_author(
                    "commit-tree HEAD^{tree} -p",
                    &[dropped, "-m", &format!("yours, onto {INCOMING}")],
                )?;
                git.run("reset -q --hard", &[tip])?;
                git.run_as_author("cherry-pick -n", &[&work])
            } else {
                git.run_as_author(
                    "merge -q --ff --no-commit --no-squash --no-log --no-verify-signatures",
                    &[INCOMING],
                )
            };
            let unmerged = git.paths("diff -z --name-only --diff-filter=U", &[])?;
            if unmerged.is_empty() {
                applied?;
            } else if is_base {
                // Either side can be a person's, so neither may win.
                self.refuse_settings(
                    unmerged,
                    "conflict with the base branch; next: a person has to merge it",
                )?;
            }
            let overruled = self.guard.map_or_else(|| Ok(Vec::new()), Guard::take_incoming)?;
            // Git leaves a submodule behind, and the next commit would revert its update.
            follow_submodules(git.0, &before, tip).map_err(io::Error::other)?;
            io::Result::Ok(overruled)
        };
        let outcome = apply();
        if outcome.is_err() {
            git.run("reset -q --hard", &[&before])?;
        }
        git.run("update-ref -d", &[BEFORE_MERGE])?;
        setup_edits::put_back(git)?;
        if outcome.is_ok() && !is_base {
            git.run("update-ref", &[SEEN, tip])?;
        }
        outcome
    }

    fn refuse_settings(&self, mut paths: Vec<PathBuf>, why: &str) -> io::Result<()> {
        paths.retain(|path| self.guard.is_some_and(|guard| guard.covers(path)));
        refuse(&paths, |names| format!("the settings in {names} {why}"))
    }
}

/// In git's own form, which lints of commit messages let pass.
pub(super) fn merge_subject(branch: &str) -> String {
    format!("Merge branch '{}'", harmless_subject(branch))
}

pub(super) fn refuse(paths: &[PathBuf], reason: impl FnOnce(String) -> String) -> io::Result<()> {
    if paths.is_empty() { Ok(()) } else { Err(io::Error::other(reason(names(paths)))) }
}
