//! Commits the work of a session that publishes (rule G2).

use std::collections::BTreeMap;
use std::io;

use stratavore_checkpoint::commit::{SEEN_REF as SEEN, SESSION_TRAILER};
use stratavore_journal::publishing::Author;

use super::branch::{Branch, INCOMING, refuse};
use super::git::output_of;
use super::rewrite::COMMITTED;
use super::{guard, hooks};
use crate::sessions::core::verdict::Finding;

impl Branch<'_> {
    /// Makes the commit that is to be pushed. Returns whether the branch was rebased for that.
    pub(super) fn conclude(&self, message: &str) -> io::Result<bool> {
        self.commit(message)?;
        self.rebase()
    }

    /// Commits the delivered files, and concludes a merge.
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
        let live = self.clean_and_read_files()?;
        if let Some(refusal) = live.refusals(self.route).first() {
            return Err(io::Error::other(refusal.to_string()));
        }
        live.stage().map_err(io::Error::other)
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
        let others = [self.commits_of_others()?, self.pushed_commits()?].concat();
        self.edit_commits(&self.own_commits(), BTreeMap::new(), |commit| {
            if !commit.is_of_session() && others.iter().all(|other| other.authorship() != commit.authorship())
            {
                commit.message = self.with_trailers(&commit.message)?;
            }
            Ok(())
        })?;
        self.git.run("update-ref", &[COMMITTED, "HEAD"]).map(drop)
    }

    /// The commits that others have, beginning with the session's first. Some may be empty or missing.
    pub(super) fn known_commits(&self) -> [&str; 4] {
        [self.first_commit.unwrap_or_default(), &self.publishing.pushed, SEEN, INCOMING]
    }

    /// The arguments that select the session's commits which nobody else has.
    pub(super) fn own_commits(&self) -> Vec<&str> {
        ["--ignore-missing", "HEAD", "--not", "--remotes"]
            .into_iter()
            .chain(self.known_commits())
            .chain(["--"])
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

    pub(super) fn with_trailers(&self, message: &[u8]) -> io::Result<Vec<u8>> {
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
