//! Keeps HEAD of a publishing session fit to be pushed without force: it has the remote's commits and all the work (rule G2).

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::PathBuf;

use stratavore_checkpoint::LAYER_MARKER;

use super::Publishing;
use super::git::{Git, bytes_of, names, output_of, rule_for, split, text_of};
use super::guard::{self, Guard};
use crate::sessions::core::verdict::harmless_subject;

/// What is being merged. Conflict markers carry this name, which tells them from those that a file has on purpose.
const INCOMING: &str = "refs/stratavore/incoming";
/// The remote branch as it was last merged.
const SEEN: &str = "refs/stratavore/seen";
/// HEAD from before a merge, for as long as git writes files. All work is committed then.
const BEFORE_MERGE: &str = "refs/stratavore/before-merge";
/// For one carried pattern. Each rule slows git down, and the leader looks for carried files too.
const RULES_MAX: usize = 500;
const SESSION_TRAILER: &str = "Stratavore-Session: ";
/// What Stratavore and coding agents leave in a tree.
const NEVER_COMMITTED: [&str; 3] = [LAYER_MARKER, "**/.claude/settings.local.json", "**/.claude/worktrees/"];

#[derive(Debug)]
pub(super) struct Branch<'a> {
    pub(super) git: Git<'a>,
    pub(super) publishing: &'a Publishing,
    pub(super) session: &'a str,
    /// Commits up to this one are not the session's.
    pub(super) first_commit: Option<&'a str>,
    pub(super) guard: Option<&'a Guard<'a>>,
    /// A program has the tree open, and goes on working in it whatever happens here.
    pub(super) is_beside_program: bool,
}

/// Undoes what a death in the middle of a git command has left. Call it only while no program runs.
pub(super) fn recover(git: Git<'_>) -> io::Result<()> {
    let branch = git.run("symbolic-ref -q HEAD", &[]).unwrap_or_default();
    for name in
        ["index", "HEAD", "ORIG_HEAD", "AUTO_MERGE", "packed-refs", &branch, INCOMING, SEEN, BEFORE_MERGE]
    {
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
    Ok(())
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

    fn is_merging(&self) -> bool {
        self.git.0.join(".git/MERGE_HEAD").exists()
    }

    /// The newest commit of the base branch that the session has.
    pub(super) fn fork_point(&self) -> Option<String> {
        let base = format!("refs/remotes/origin/{}", self.publishing.base);
        self.git
            .run("merge-base", &[&base, "HEAD", if self.is_merging() { "MERGE_HEAD" } else { "HEAD" }])
            .ok()
    }

    pub(super) fn has_changes(&self) -> bool {
        let base = self.fork_point().or_else(|| self.first_commit.map(Into::into));
        base != self.git.commit_of("HEAD")
            || !self.git.run("status --porcelain -unormal", &[]).is_ok_and(|text| text.is_empty())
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
        let (git, Publishing { branch, base, branch_tip, base_tip, .. }) = (self.git, self.publishing);
        for (name, tip, is_base) in [(branch, branch_tip, false), (base, base_tip, true)] {
            let Some(tip) = tip else { continue };
            let dropped = || self.published().filter(|last| !is_base && !git.is_ancestor(last, tip));
            let is_due = || dropped().is_some() || !git.is_ancestor(tip, "HEAD");
            if !is_due() || !self.conflicts()?.is_empty() {
                continue;
            }
            self.commit(&subject())?;
            // That commit can have concluded this very merge.
            if !is_due() {
                continue;
            }
            let dropped = dropped();
            let overruled = self.bring_in(tip, dropped.as_deref(), is_base)?;
            notes.push(match dropped {
                Some(_) => format!("a person has rewritten origin/{name}, and only your unpublished changes were put on top of it"),
                None => format!("new commits of origin/{name} were merged into your branch"),
            });
            if !overruled.is_empty() {
                notes.push(format!(
                    "your changes to {} conflicted with a person's, and were dropped",
                    names(&overruled)
                ));
            }
            if self.conflicts()?.is_empty() {
                self.commit(&if dropped.is_some() {
                    subject()
                } else {
                    harmless_subject(&format!("Merge {name}"))
                })?;
            }
        }
        Ok(())
    }

    /// The newest commit of HEAD that the remote branch is known to have had.
    fn published(&self) -> Option<String> {
        let own = |name| self.git.commit_of(name).filter(|commit| self.git.is_ancestor(commit, "HEAD"));
        match (own(SEEN), own(&self.publishing.pushed)) {
            (Some(seen), Some(pushed)) if self.git.is_ancestor(&seen, &pushed) => Some(pushed),
            (seen, pushed) => seen.or(pushed),
        }
    }

    /// Merges `tip` without a commit, or puts what follows `dropped` on top of it. Returns the settings in which `tip` has won.
    fn bring_in(&self, tip: &str, dropped: Option<&str>, is_base: bool) -> io::Result<Vec<PathBuf>> {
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
            self.guard.map_or_else(|| Ok(Vec::new()), Guard::take_incoming)
        };
        let outcome = apply();
        if outcome.is_err() {
            git.run("reset -q --hard", &[&before])?;
        }
        git.run("update-ref -d", &[BEFORE_MERGE])?;
        if outcome.is_ok() && !is_base {
            git.run("update-ref", &[SEEN, tip])?;
        }
        outcome
    }

    fn refuse_settings(&self, mut paths: Vec<PathBuf>, why: &str) -> io::Result<()> {
        paths.retain(|path| self.guard.is_some_and(|guard| guard.covers(path)));
        refuse(&paths, |names| format!("the settings in {names} {why}"))
    }

    /// Commits all that is not ignored, and concludes a merge.
    pub(super) fn commit(&self, subject: &str) -> io::Result<()> {
        let git = self.git;
        if ["rebase-merge", "rebase-apply"].iter().any(|name| git.0.join(".git").join(name).exists()) {
            return Err(io::Error::other("a rebase is not finished"));
        }
        refuse(&self.conflicts()?, |names| format!("conflicts are left in {names}"))?;
        guard::stage_proposals(git)?;
        let mut unstaged = git.paths("ls-files -zmo --exclude-standard", &[])?;
        let masked = guard::masked(git);
        // A rule in `.gitignore` can undo the one that hides a masked file.
        let exposed = Vec::from_iter(unstaged.extract_if(.., |path| masked.contains(path)));
        let nested = Vec::from_iter(unstaged.iter().filter(|path| bytes_of(path).ends_with(b"/")).cloned());
        refuse(&nested, |names| {
            format!("{names} is a repository of its own; next: remove its .git, or ignore it")
        })?;
        self.check_filters(unstaged)?;
        git.run("add -A", &[])?;
        let (added, mut ignored) = (self.staged("A")?, git.paths("ls-files -zci --exclude-standard", &[])?);
        ignored.retain(|path| added.contains(path) && !self.guard.is_some_and(|guard| guard.covers(path)));
        git.with_paths("update-index -z --force-remove --stdin", &[ignored, exposed].concat())?;
        if self.is_merging() || git.run("diff --cached --quiet", &[]).is_err() {
            git.run_as_author(
                "commit -q --cleanup=whitespace -m",
                &[subject, "-m", &self.trailers().join("\n")],
            )?;
        }
        self.add_trailers()
    }

    /// The staged paths with this kind of change, without what a merge has brought.
    fn staged(&self, kind: &str) -> io::Result<BTreeSet<PathBuf>> {
        let list = format!("diff --cached -z --name-only --no-renames --diff-filter={kind}");
        let own = BTreeSet::from_iter(self.git.paths(&list, &[])?);
        if !self.is_merging() {
            return Ok(own);
        }
        Ok(self
            .git
            .paths(&list, &["MERGE_HEAD", "--"])?
            .into_iter()
            .filter(|path| own.contains(path))
            .collect())
    }

    /// Git ignores a filter that is not configured, and would commit in clear what git-crypt should encrypt.
    fn check_filters(&self, mut changed: Vec<PathBuf>) -> io::Result<()> {
        let git = self.git;
        changed.retain(|path| git.0.join(path).is_file());
        changed.extend(self.staged("d")?);
        let list =
            "log -z --format= --name-only --no-merges --no-renames --no-show-signature --diff-filter=d";
        changed.extend(git.paths(list, &self.own_commits())?);
        let (answer, mut filtered) =
            (git.with_paths("check-attr -z --stdin filter", &changed)?, BTreeMap::<_, BTreeSet<_>>::new());
        for [path, _, filter] in Vec::from_iter(answer.split(|byte| *byte == 0)).as_chunks().0 {
            filtered.entry(String::from_utf8_lossy(filter)).or_default().extend(split(path));
        }
        for (filter, paths) in filtered {
            let has = |key| {
                git.run("config", &[&format!("filter.{filter}.{key}")]).is_ok_and(|value| !value.is_empty())
            };
            if !["unspecified", "unset", "set", ""].contains(&&*filter) && !has("clean") && !has("process") {
                refuse(&Vec::from_iter(paths), |names| {
                    format!(
                        "the git filter {filter:.40} is not configured, and {names} needs it; next: set it up in workspace.setup"
                    )
                })?;
            }
        }
        Ok(())
    }

    /// The arguments that select the session's commits which nobody else has.
    fn own_commits(&self) -> Vec<&str> {
        let known = [self.first_commit.unwrap_or_default(), &self.publishing.pushed, SEEN, INCOMING, "--"];
        ["--ignore-missing", "HEAD", "--not", "--remotes"]
            .into_iter()
            .chain(known)
            .filter(|word| !word.is_empty())
            .collect()
    }

    fn trailers(&self) -> Vec<String> {
        let all = [("Requested-by: ", self.publishing.requester.as_str()), (SESSION_TRAILER, self.session)];
        let given = all.into_iter().filter(|(_, value)| !value.is_empty());
        given.map(|(key, value)| format!("{key}{}", value.replace(char::is_control, " "))).collect()
    }

    /// Rewrites the messages of the model's own commits, unless that would break a signature.
    fn add_trailers(&self) -> io::Result<()> {
        let (git, mut rewritten) = (self.git, BTreeMap::<_, String>::new());
        let ids = git.run("rev-list --reverse --topo-order", &self.own_commits())?;
        for id in ids.lines() {
            let commit = String::from_utf8(output_of(git.command("cat-file commit").arg(id), b"")?)
                .unwrap_or_default();
            let Some((header, message)) =
                commit.split_once("\n\n").filter(|(header, _)| !header.contains("\ngpgsig"))
            else {
                return Ok(());
            };
            let header =
                rewritten.iter().fold(header.to_owned(), |header, (old, new)| header.replace(*old, new));
            let mut message = message.as_bytes().to_vec();
            if !commit.lines().any(|line| line.starts_with(SESSION_TRAILER)) {
                let trailers = self.trailers().into_iter().map(|trailer| format!("--trailer={trailer}"));
                message = output_of(git.command("interpret-trailers --no-divider").args(trailers), &message)?;
            }
            let new = [header.as_bytes(), b"\n\n", &message].concat();
            if new != commit.as_bytes() {
                rewritten.insert(id, text_of(&mut git.command("hash-object -w -t commit --stdin"), &new)?);
            }
        }
        let head = ids.lines().next_back().and_then(|head| rewritten.get_key_value(head));
        head.map_or(Ok(()), |(old, new)| git.run("update-ref HEAD", &[new, old]).map(drop))
    }
}

fn refuse(paths: &[PathBuf], reason: impl FnOnce(String) -> String) -> io::Result<()> {
    if paths.is_empty() { Ok(()) } else { Err(io::Error::other(reason(names(paths)))) }
}
