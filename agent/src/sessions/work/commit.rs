//! Commits the work of a session that publishes (rule G2).

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;

use stratavore_checkpoint::commit::{SEEN_REF as SEEN, SESSION_TRAILER};
use stratavore_journal::publishing::Author;

use super::branch::{Branch, INCOMING, refuse};
use super::git::{bytes_of, output_of, split};
use super::rewrite::COMMITTED;
use super::{guard, hooks};
use crate::sessions::core::verdict::Finding;

impl Branch<'_> {
    /// Commits all that is not ignored, and concludes a merge.
    pub(super) fn commit(&self, message: &str) -> io::Result<()> {
        self.stage()?;
        let message =
            self.run_hooks(message)?.map_err(|refusal| io::Error::other(hooks::describe(&refusal)))?;
        self.commit_staged(&message)
    }

    /// What the repository's hooks have against a commit of the work as it is.
    pub(super) fn try_hooks(&self, message: &dyn Fn() -> String) -> Option<Finding> {
        // The commit itself reports any other failure.
        self.hooks
            .exist(self.git)
            .then(|| self.stage().and_then(|()| self.run_hooks(&message())))?
            .ok()?
            .err()
    }

    /// Returns the message as the hooks have left it. A merge has other people's changes, which they do not judge.
    fn run_hooks(&self, message: &str) -> io::Result<Result<String, Finding>> {
        if self.is_merging() || !self.hooks.exist(self.git) || !self.has_staged() {
            return Ok(Ok(message.into()));
        }
        self.hooks.run(self.git, &self.with_trailers(message.as_bytes())?, &|| self.stage())
    }

    pub(super) fn has_staged(&self) -> bool {
        self.git.run("diff --cached --quiet", &[]).is_err()
    }

    pub(super) fn stage(&self) -> io::Result<()> {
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
        git.with_paths("update-index -z --force-remove --stdin", &[ignored, exposed].concat()).map(drop)
    }

    /// Also gives the model's own commits their trailers.
    pub(super) fn commit_staged(&self, message: &str) -> io::Result<()> {
        if self.is_merging() || self.has_staged() {
            let message = self.with_trailers(message.as_bytes())?;
            self.git.run_as(
                self.author(),
                "commit -q --cleanup=whitespace -m",
                &[&String::from_utf8_lossy(&message)],
            )?;
        }
        self.edit_commits(&self.own_commits(), BTreeMap::new(), |commit| {
            if !commit.is_of_session() {
                commit.message = self.with_trailers(&commit.message)?;
            }
            Ok(())
        })?;
        self.git.run("update-ref", &[COMMITTED, "HEAD"]).map(drop)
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

    pub(super) fn author(&self) -> Option<&Author> {
        self.publishing.rules.author.as_ref()
    }

    /// Gives the model's own commits their author. Call it only in a sandbox, whose home is the session's own.
    pub(super) fn configure_author(&self) -> io::Result<()> {
        let Some(Author { name, email }) = self.author().filter(|_| !self.git.has_identity("AUTHOR")) else {
            return Ok(());
        };
        self.git.run("config --global user.name", &[name])?;
        self.git.run("config --global user.email", &[email]).map(drop)
    }

    fn with_trailers(&self, message: &[u8]) -> io::Result<Vec<u8>> {
        let identity = self
            .publishing
            .rules
            .signs_off
            .then(|| self.git.run_as(self.author(), "var GIT_AUTHOR_IDENT", &[]))
            .transpose()?;
        let signer = identity.as_deref().and_then(|identity| identity.split_inclusive('>').next());
        let all = [
            ("Requested-by: ", self.publishing.requester.as_str()),
            (SESSION_TRAILER, self.session),
            ("Signed-off-by: ", signer.unwrap_or_default()),
        ];
        let given = all.into_iter().filter(|(_, value)| !value.is_empty());
        let trailers =
            given.map(|(key, value)| format!("--trailer={key}{}", value.replace(char::is_control, " ")));
        let mut command = self.git.command("interpret-trailers --no-divider --if-exists addIfDifferent");
        output_of(command.args(trailers), &[message.trim_ascii(), b"\n"].concat())
    }

    /// One message for all commits after `last`, if there are any.
    pub(super) fn messages_after(&self, last: &str) -> io::Result<Option<String>> {
        let all = self.git.run(
            "log --reverse --first-parent --no-merges --no-show-signature --format=%B",
            &[&format!("{last}..HEAD"), "--"],
        )?;
        let is_added =
            |line: &&str| ["Requested-by: ", SESSION_TRAILER].iter().any(|key| line.starts_with(key));
        Ok((!all.is_empty()).then(|| Vec::from_iter(all.lines().filter(|line| !is_added(line))).join("\n")))
    }
}
