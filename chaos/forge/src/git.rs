//! Works directly on a forge's bare repository, which takes far fewer processes than a clone.

use std::io::Write;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use crate::{isolated, now};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Commit {
    pub id: String,
    pub parents: Vec<String>,
    /// `NAME <ADDRESS>`.
    pub author: String,
    pub message: String,
}

#[derive(Clone, Default)]
pub(crate) struct Bare(pub(crate) PathBuf);

impl Bare {
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut git = isolated("git", &self.0);
        git.args([
            "-c",
            "user.name=forge",
            "-c",
            "user.email=forge@example.invalid",
            "-c",
            "core.fsync=none",
        ])
        .args(args);
        git
    }

    pub(crate) fn attempt(&self, args: &[&str]) -> Result<String, String> {
        run(&mut self.command(args), b"").map(|output| String::from_utf8_lossy(&output).into())
    }

    #[track_caller]
    pub(crate) fn run(&self, args: &[&str]) -> String {
        self.attempt(args).expect("git to succeed").trim_end().to_owned()
    }

    pub(crate) fn resolve(&self, name: &str) -> Option<String> {
        Some(self.attempt(&["rev-parse", "--verify", "-q", name]).ok()?.trim().to_owned())
    }

    /// Makes a commit that is on no branch.
    pub(crate) fn commit(
        &self,
        user: &str,
        parent: Option<&str>,
        message: &str,
        files: &[(&str, &str)],
    ) -> String {
        let data = |text: &str| format!("data {}\n{text}\n", text.len());
        let mut script =
            format!("commit refs/new\nmark :1\ncommitter {user} <{user}@example.invalid> {} +0000\n", now());
        script.push_str(&data(&format!("{message}\n")));
        script.extend(parent.map(|parent| format!("from {parent}\n")));
        for (path, content) in files {
            let mode = if content.starts_with("#!") { 755 } else { 644 };
            script.push_str(&format!("M {mode} inline {path}\n{}", data(content)));
        }
        script.push_str("\nget-mark :1\nreset refs/new\n\n");
        let id = run(&mut self.command(&["fast-import", "--quiet"]), script.as_bytes()).expect("a commit");
        let id = String::from_utf8_lossy(&id).trim().to_owned();
        let key = self.key_of(user);
        if !key.exists() {
            return id;
        }
        let mut sign = self.command(&[
            "-c",
            &format!("user.name={user}"),
            "-c",
            &format!("user.email={user}@example.invalid"),
            "-c",
            "gpg.format=ssh",
        ]);
        sign.args(["commit-tree", &format!("-S{}", key.display()), &format!("{id}^{{tree}}"), "-m", message])
            .args(parent.iter().flat_map(|parent| ["-p", parent]));
        String::from_utf8_lossy(&run(&mut sign, b"").expect("a signed commit")).trim().to_owned()
    }

    /// A user signs their commits once this file exists.
    pub(crate) fn key_of(&self, user: &str) -> PathBuf {
        self.0.join(format!("key-of-{user}"))
    }

    pub(crate) fn log(&self, range: &str) -> Vec<Commit> {
        let log = self
            .attempt(&["log", "-z", "--topo-order", "--format=%H%n%P%n%an <%ae>%n%B", range, "--"])
            .unwrap_or_default();
        let commits = log.split_terminator('\0').map(|commit| {
            let parts: Vec<_> = commit.splitn(4, '\n').collect();
            let parents = parts[1].split_whitespace().map(String::from).collect();
            Commit {
                id: parts[0].into(),
                parents,
                author: parts[2].into(),
                message: parts[3].trim_end().into(),
            }
        });
        commits.collect()
    }
}

/// Returns the output of a command, or what it said when it failed.
pub(crate) fn run(command: &mut Command, input: &[u8]) -> Result<Vec<u8>, String> {
    command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = command.spawn().map_err(|error| format!("{:?}: {error}", command.get_program()))?;
    let mut stdin = child.stdin.take().expect("a pipe");
    let output = std::thread::scope(|scope| {
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().expect("the output")
    });
    if output.status.success() {
        Ok(output.stdout)
    } else {
        Err(String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into())
    }
}
