//! Finds and packs the commits that a person has added to a pulled branch, for `stratavore push`.

use std::path::Path;

use super::PULLED_REF_PREFIX;
use super::branch::{OWNER_REF_PREFIX, owners};
use crate::error::Result;
use crate::git::{is_object_id, join_terminated};
use crate::repository::Repository;
use crate::vault::find_user_repository;

/// `SESSION/BRANCH` below this is the commit that was last sent to that session. Only the session knows whether it has merged it.
pub(super) const SENT_REF_PREFIX: &str = "refs/stratavore/sent-to/";

/// A person's repository, as far as it concerns one session.
pub struct SessionClone {
    local: Repository,
    session: String,
}

impl std::fmt::Debug for SessionClone {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{} for {}", self.local.top.display(), self.session)
    }
}

/// A branch that can be pushed to a session.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingBranch {
    pub name: String,
    pub commit: String,
    /// What a pull has last set it to. For any other branch, the newest commit that it shares with a pulled one.
    pub pulled: Option<String>,
    /// What has last been sent of it.
    pub sent: Option<String>,
}

/// A commit of an [`OutgoingBranch`].
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutgoingCommit {
    pub id: String,
    pub author: String,
    pub subject: String,
}

impl SessionClone {
    /// `session` is an id.
    pub fn open(dir: &Path, session: &str) -> Result<Self> {
        Ok(Self { local: find_user_repository(dir)?, session: session.into() })
    }

    /// The branches that pulls of the session have set, and that still exist.
    pub fn pulled_branches(&self) -> Result<Vec<OutgoingBranch>> {
        let mut found = Vec::new();
        for (session, name) in owners(&self.local)? {
            if session == self.session {
                found.extend(self.branch(&name)?);
            }
        }
        Ok(found)
    }

    pub fn checked_out(&self) -> Result<Option<String>> {
        let name = self.local.query("symbolic-ref -q HEAD").run_to_optional_string()?;
        Ok(name.and_then(|name| name.strip_prefix("refs/heads/").map(String::from)))
    }

    pub fn branch(&self, name: &str) -> Result<Option<OutgoingBranch>> {
        let Self { local, session } = self;
        let Some(commit) = local.resolve(&local.branch_ref(name)?)? else { return Ok(None) };
        let mut pulled = local.resolve(&format!("{OWNER_REF_PREFIX}{session}/{name}"))?;
        if pulled.is_none() {
            let list = local.query("for-each-ref --format=%(objectname)");
            let tips = list.args([format!("{OWNER_REF_PREFIX}{session}/")]).run_to_string()?;
            if !tips.is_empty() {
                pulled =
                    local.git("merge-base").args([&commit]).args(tips.lines()).run_to_optional_string()?;
            }
        }
        let sent = local.resolve(&format!("{SENT_REF_PREFIX}{session}/{name}"))?;
        Ok(Some(OutgoingBranch { name: name.into(), commit, pulled, sent }))
    }

    /// Whether a pull of any session has set this branch.
    pub fn is_pulled(&self, branch: &str) -> Result<bool> {
        Ok(self.local.resolve(&format!("{PULLED_REF_PREFIX}{branch}"))?.is_some())
    }

    #[must_use]
    pub fn knows(&self, commit: &str) -> bool {
        is_object_id(commit)
            && self.local.resolve(&format!("{commit}^{{commit}}")).is_ok_and(|id| id.is_some())
    }

    /// The newest commit that both have. Either can be the name of a ref. `None` also if this repository lacks one of them.
    #[must_use]
    pub fn shared(&self, one: &str, other: &str) -> Option<String> {
        self.local.git("merge-base --end-of-options").args([one, other]).run_to_optional_string().ok()?
    }

    #[must_use]
    pub fn contains(&self, newer: &str, older: &str) -> bool {
        newer == older || self.shared(newer, older).as_deref() == Some(older)
    }

    /// The commits on the line of `tip` that none of the `known` ones has, the oldest first.
    pub fn commits(&self, tip: &str, known: &[&str]) -> Result<Vec<OutgoingCommit>> {
        let log = self.local.git("log --reverse --first-parent --no-show-signature --format=%H%x00%an%x00%s");
        let text = log.args([tip, "--not"]).args(known).args(["--"]).run_to_string()?;
        let parse = |line: &str| {
            let mut fields = line.split('\0').map(String::from);
            Some(OutgoingCommit { id: fields.next()?, author: fields.next()?, subject: fields.next()? })
        };
        Ok(text.lines().filter_map(parse).collect())
    }

    /// The files that those commits change.
    pub fn changed_files(&self, tip: &str, known: &[&str]) -> Result<Vec<String>> {
        self.files(&[], tip, known)
    }

    /// The files for which those commits point to new contents in Git LFS.
    pub fn lfs_files(&self, tip: &str, known: &[&str]) -> Result<Vec<String>> {
        self.files(&["--diff-filter=AM", "--no-textconv", "-G^oid sha256:[0-9a-f]{64}$"], tip, known)
    }

    fn files(&self, filters: &[&str], tip: &str, known: &[&str]) -> Result<Vec<String>> {
        let log =
            self.local.git("log -z --first-parent --no-merges --no-show-signature --name-only --format=");
        let text = log.args(filters).args([tip, "--not"]).args(known).args(["--"]).run_to_string()?;
        let mut files = Vec::from_iter(text.split('\0').filter(|name| !name.is_empty()).map(String::from));
        files.sort();
        files.dedup();
        Ok(files)
    }

    /// Whether the work tree has changes to tracked files that are not committed.
    pub fn has_uncommitted(&self) -> Result<bool> {
        let status = self.local.git("status --porcelain --untracked-files=no --ignore-submodules");
        Ok(!status.with_user_config().run()?.is_empty())
    }

    /// Appends to `file` a git pack with everything of `tips` that the `known` commits lack.
    pub fn pack(&self, tips: &[&str], known: &[&str], file: &Path) -> Result<()> {
        let lines = tips.iter().map(|tip| (*tip).to_owned()).chain(known.iter().map(|id| format!("^{id}")));
        let git = self.local.git("pack-objects -q --revs --stdout --delta-base-offset");
        git.append_stdout_to(file)?.run_with_input(&join_terminated(lines, b'\n')).map(drop)
    }

    pub fn note_sent(&self, branch: &OutgoingBranch) -> Result<()> {
        let name = format!("{SENT_REF_PREFIX}{}/{}", self.session, branch.name);
        self.local.git("update-ref").args([&name, &branch.commit]).run().map(drop)
    }
}
