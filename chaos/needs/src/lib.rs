//! Finds what a test needs of the machine. A test that lacks something says so in a line that begins with [`NOT_TESTED`].
//! `make test` lists those lines at its end, and CI fails on them.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::process::Command;

/// Begins the line of a test that could not do its work.
pub const NOT_TESTED: &str = "not tested: ";

/// Why a test cannot run here.
#[derive(Debug, PartialEq, Eq)]
pub struct Missing(String);

impl Missing {
    pub fn not_installed(what: &str) -> Self {
        Self(format!("{what} is not installed"))
    }
}

/// Where `make test-tools` installs things.
pub fn cache() -> PathBuf {
    std::env::home_dir().unwrap_or_default().join(".cache/stratavore")
}

/// Finds a program: the version that `make test-tools` pins, or else the system's.
pub fn program(name: &str) -> Result<PathBuf, Missing> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let pinned = cache().join(name).join("bin");
    let directories = [pinned].into_iter().chain(std::env::split_paths(&path)).chain(["/usr/sbin".into()]);
    let mut candidates = directories.map(|directory| directory.join(name));
    candidates.find(|file| file.is_file()).ok_or_else(|| Missing::not_installed(name))
}

/// Finds a file of the tool `name`. A relative `path` lies in the [`cache`].
pub fn tool(name: &str, path: impl AsRef<Path>) -> Result<PathBuf, Missing> {
    Some(cache().join(path)).filter(|file| file.exists()).ok_or_else(|| Missing::not_installed(name))
}

/// Checks that this user may make namespaces and mount in them, which containers and Ubuntu's AppArmor rules can forbid.
pub fn namespaces() -> Result<(), Missing> {
    let mut unshare = Command::new(program("unshare")?);
    unshare.args(["--map-root-user", "--mount", "--pid", "--fork", "--mount-proc", "true"]);
    succeeds(&mut unshare).ok_or_else(|| Missing("this user may not make namespaces".into()))
}

pub fn python_module(name: &str) -> Result<(), Missing> {
    succeeds(Command::new(program("python3")?).args(["-c", &format!("import {name}")]))
        .ok_or_else(|| Missing::not_installed(&format!("Python's module {name}")))
}

fn succeeds(command: &mut Command) -> Option<()> {
    command.output().ok()?.status.success().then_some(())
}

/// Says why a test could not do its work. Unlike `eprintln!`, this is also shown by `cargo test` when the test passes.
pub fn not_tested(reason: &str) {
    std::io::stderr().write_all(format!("\n{NOT_TESTED}{reason}\n").as_bytes()).ok();
}

/// Reports a need that is not met. The test then returns.
#[must_use]
pub fn lacks<T>(need: Result<T, Missing>) -> bool {
    need.inspect_err(|Missing(reason)| not_tested(reason)).is_err()
}

/// Ends the test from within a harness if a need is not met. Only `make test` tells that panic from a failure, so the tests
/// that plain `cargo test` runs use [`lacks`].
#[track_caller]
pub fn require<T>(need: Result<T, Missing>) -> T {
    match need {
        Ok(found) => found,
        Err(Missing(reason)) => panic!("{NOT_TESTED}{reason}"),
    }
}

/// [`require`]s each of these programs.
#[track_caller]
pub fn require_programs(names: &[&str]) {
    for name in names {
        require(program(name));
    }
}

/// [`require`]s the program of a command, if that is to be found on `PATH`.
#[track_caller]
pub fn require_program_of(command: &Command) {
    let name = command.get_program().to_string_lossy();
    if !name.contains('/') && !name.starts_with("stratavore") {
        require(program(&name));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "not tested: no-such-program is not installed")]
    fn only_a_missing_program_ends_the_test() {
        // The default hook would print the line, and this test would be listed.
        std::panic::set_hook(Box::new(|_| {}));
        for name in ["sh", "/no/such/file", "stratavore-of-ours", "no-such-program"] {
            require_program_of(&Command::new(name));
        }
    }
}
