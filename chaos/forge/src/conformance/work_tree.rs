//! A clone of the scratch repository. A token reaches git only through its environment.

use std::process::Command;

use stratavore_forge::{Error, Result};

use crate::git;

/// A user name and a token.
pub(super) type GitLogin = (String, String);

pub(super) struct WorkTree {
    dir: tempfile::TempDir,
    login: GitLogin,
    /// The tip of the default branch.
    pub(super) base: String,
}

impl WorkTree {
    pub(super) fn new(url: &str, login: GitLogin) -> Result<Self> {
        let mut tree = Self { dir: tempfile::tempdir().expect("a directory"), login, base: String::new() };
        tree.git(&["clone", "-q", "--", url, "."])?;
        tree.base = tree.git(&["rev-parse", "HEAD"])?;
        Ok(tree)
    }

    fn git(&self, args: &[&str]) -> Result<String> {
        self.git_as(&self.login, args)
    }

    fn git_as(&self, (user, token): &GitLogin, args: &[&str]) -> Result<String> {
        let pair = data_encoding::BASE64.encode(format!("{user}:{token}").as_bytes());
        let mut command = Command::new("git");
        command.current_dir(&self.dir).args([
            "-c",
            "user.name=check",
            "-c",
            "user.email=check@example.invalid",
        ]);
        command.args(args).envs([
            ("GIT_CONFIG_GLOBAL", "/dev/null"),
            ("GIT_TERMINAL_PROMPT", "0"),
            ("GIT_CONFIG_COUNT", "1"),
            ("GIT_CONFIG_KEY_0", "http.extraHeader"),
            ("GIT_CONFIG_VALUE_0", &format!("Authorization: Basic {pair}")),
        ]);
        let output = git::run(&mut command, b"").map_err(Error::Refused)?;
        Ok(String::from_utf8_lossy(&output).trim().into())
    }

    pub(super) fn commit(
        &self,
        parent: &str,
        files: &[(impl AsRef<str>, impl AsRef<str>)],
    ) -> Result<String> {
        self.git(&["checkout", "-q", "--detach", parent])?;
        for (path, content) in files {
            let path = self.dir.path().join(path.as_ref());
            std::fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
            std::fs::write(path, content.as_ref()).expect("a file");
        }
        self.git(&["add", "--force", "."])?;
        self.git(&["commit", "-q", "--allow-empty", "-m", "check"])?;
        self.git(&["rev-parse", "HEAD"])
    }

    pub(super) fn merge(&self, into: &str, other: &str) -> Result<String> {
        self.git(&["checkout", "-q", "--detach", into])?;
        self.git(&["merge", "-q", "--no-ff", "-m", "check", other])?;
        self.git(&["rev-parse", "HEAD"])
    }

    /// An empty `commit` deletes the branch.
    pub(super) fn push(&self, commit: &str, branch: &str) -> Result<()> {
        self.push_as(&self.login, commit, branch)
    }

    pub(super) fn push_as(&self, login: &GitLogin, commit: &str, branch: &str) -> Result<()> {
        self.git_as(login, &["push", "-q", "origin", &format!("{commit}:refs/heads/{branch}")]).map(drop)
    }
}
