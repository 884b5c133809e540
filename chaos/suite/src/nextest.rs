//! Calls cargo-nextest, and translates between its names of tests and ours.

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::{Deserialize, Serialize};

use crate::record;

/// The binary with the tests of the real programs, which we call `programs`. Any other is called after its crate.
const PROGRAMS: &str = "stratavore-chaos::programs";
/// A test that mostly waits takes one slot. `.config/nextest.toml` gives the others more.
const SLOTS_PER_CORE: usize = 4;
/// More clusters than this at once reach the usual limits of a user, such as 128 inotify instances.
const SLOTS_MAX: usize = 24;
const EXIT_TESTS_FAILED: i32 = 100;

/// Is shown as `CRATE/NAME`, which is also how `areas.yaml` names it.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Test {
    pub(crate) binary: String,
    pub(crate) name: String,
}

impl Test {
    pub(crate) fn is_black_box(&self) -> bool {
        self.binary == PROGRAMS
    }

    pub(crate) fn filter(&self) -> String {
        format!("binary_id(={}) & test(={})", self.binary, self.name)
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", group_of(&self.binary), self.name)
    }
}

/// The `CRATE` in the `CRATE/NAME` of this binary's tests.
pub(crate) fn group_of(binary: &str) -> &str {
    let package = binary.split("::").next().unwrap_or_default();
    if binary == PROGRAMS { "programs" } else { package.trim_start_matches("stratavore-") }
}

/// The filter for the tests whose `CRATE/NAME` begins with `prefix`.
pub(crate) fn prefix_filter(prefix: &str) -> String {
    match prefix.split_once('/').unwrap_or((prefix, "")) {
        ("programs", name) => format!("(binary_id(={PROGRAMS}) & test(#{name}*))"),
        (package, name) => {
            format!("(package(=stratavore-{package}) & !binary_id(={PROGRAMS}) & test(#{name}*))")
        }
    }
}

/// The filter for what a person has given as `ONLY`: a filter, a name as the report shows it, or a part of a name.
pub(crate) fn only_filter(only: &str) -> String {
    if only.contains('(') {
        only.to_owned()
    } else if only.contains('/') {
        prefix_filter(only.trim())
    } else {
        format!("test(~{})", only.trim())
    }
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Listing {
    rust_suites: BTreeMap<String, Binary>,
}

#[derive(Deserialize)]
struct Binary {
    testcases: BTreeMap<String, Case>,
}

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Case {
    filter_match: FilterMatch,
}

#[derive(Deserialize, PartialEq)]
#[serde(tag = "status", rename_all = "kebab-case")]
enum FilterMatch {
    Matches,
    Mismatch,
}

pub(crate) struct Nextest<'a> {
    build: &'a [String],
}

impl<'a> Nextest<'a> {
    pub(crate) fn new(build: &'a [String]) -> Self {
        Self { build }
    }

    fn command(&self, verb: &str, selection: &[String]) -> Command {
        let mut command = Command::new("cargo");
        command.args(["nextest", verb]).args(self.build).args(selection);
        command
    }

    /// Builds the test binaries, and lists their selected tests.
    pub(crate) fn list(&self, selection: &[String]) -> Result<Vec<Test>> {
        let mut command = self.command("list", selection);
        command.arg("--message-format=json").stderr(Stdio::inherit());
        let output = command.output().context("cannot start cargo")?;
        ensure!(output.status.success(), "cannot build or list the tests; see the errors above");
        let listing: Listing =
            serde_json::from_slice(&output.stdout).context("cannot read the list of tests")?;
        let mut tests = Vec::new();
        for (binary, Binary { testcases }) in listing.rust_suites {
            let matching =
                testcases.into_iter().filter(|(_, case)| case.filter_match == FilterMatch::Matches);
            tests.extend(matching.map(|(name, _)| Test { binary: binary.clone(), name }));
        }
        Ok(tests)
    }

    /// Runs each test under `stratavore-suite measure`, which writes into `records`. A failed test is no error here.
    pub(crate) fn run(&self, selection: &[String], records: &Path) -> Result<()> {
        let runner = serde_json::json!([std::env::current_exe()?, "measure", "--"]);
        let mut command = self.command("run", selection);
        command.arg("--cargo-quiet").arg(format!("--config=target.'cfg(unix)'.runner={runner}"));
        command.env(record::DIRECTORY_VARIABLE, records);
        if std::env::var_os("NEXTEST_TEST_THREADS").is_none() {
            let slots = SLOTS_MAX.min(SLOTS_PER_CORE * std::thread::available_parallelism()?.get());
            command.arg(format!("--test-threads={slots}"));
        }
        let status = command.status().context("cannot start cargo")?;
        ensure!(matches!(status.code(), Some(0 | EXIT_TESTS_FAILED)), "cargo-nextest ended with {status}");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_takes_filters_and_names() {
        for (only, filter) in [
            ("test(/^top::/)", "test(/^top::/)"),
            ("kill_tree ", "test(~kill_tree)"),
            ("programs/top::it", "(binary_id(=stratavore-chaos::programs) & test(#top::it*))"),
        ] {
            assert_eq!(only_filter(only), filter);
        }
    }
}
