//! Decides what Cargo builds for a selection of tests.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::nextest::Test;
use crate::targets::{Kind, Target};

const SUITE: &str = env!("CARGO_PKG_NAME");
const WORKSPACE: [&str; 2] = ["--workspace", "--features=real-programs"];
/// Gives the dependencies of a few packages the features that they have in the whole workspace. See this crate's `Cargo.toml`.
const SAME_FEATURES: [&str; 2] =
    ["--package=stratavore-suite", "--features=stratavore-suite/whole-workspace"];

/// What the black-box tests start. Cargo itself builds the programs of a test's own package.
const PROGRAMS: [&str; 5] =
    ["stratavore", "stratavored", "stratavore-agent", "stratavore-scripted", "stratavore-stub"];
/// The only module of black-box tests that starts the simulator, which is compiled again after almost every edit.
const SIMULATOR_MODULE: &str = "survive_altered_row";

/// The test binaries to build.
#[derive(Debug)]
pub(crate) enum Scope {
    Workspace,
    Targets(Vec<Target>),
}

impl Scope {
    pub(crate) fn of(targets: Vec<Target>) -> Self {
        // This crate's own tests check the list of all tests.
        if targets.iter().any(|target| target.package == SUITE) {
            Self::Workspace
        } else {
            Self::Targets(targets)
        }
    }

    pub(crate) fn cargo_options(&self) -> Vec<String> {
        let Self::Targets(targets) = self else {
            return WORKSPACE.into_iter().chain(["--tests"]).map(String::from).collect();
        };
        let mut options = BTreeSet::from(SAME_FEATURES.map(String::from));
        for target in targets {
            options.insert(format!("--package={}", target.package));
            options.insert(match target.kind {
                Kind::Lib => "--lib".to_owned(),
                Kind::Bin => format!("--bin={}", target.name),
                Kind::Test | Kind::Other => format!("--test={}", target.name),
            });
        }
        options.into_iter().collect()
    }
}

fn programs_for(tests: &[Test]) -> BTreeSet<&'static str> {
    let needed = |test: &Test| {
        PROGRAMS.into_iter().chain(test.name.starts_with(SIMULATOR_MODULE).then_some("stratavore-sim"))
    };
    tests.iter().filter(|test| test.is_black_box()).flat_map(needed).collect()
}

/// Builds the programs that `tests` start.
pub(crate) fn programs(tests: &[Test], cargo_options: &[String]) -> Result<()> {
    let programs = programs_for(tests);
    if programs.is_empty() {
        return Ok(());
    }
    let mut command = Command::new("cargo");
    command.arg("build").args(WORKSPACE).args(cargo_options);
    command.args(programs.iter().map(|program| format!("--bin={program}")));
    let status = command.status().context("cannot start cargo")?;
    ensure!(status.success(), "the programs do not compile; see the errors above");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn output_lines(command: &mut Command) -> BTreeSet<String> {
        let output = command.output().unwrap();
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap().lines().map(|line| line.replace(" (*)", "")).collect()
    }

    #[test]
    fn only_what_a_name_needs_is_built() {
        for (pattern, expected) in [
            ("kill_ends_a_daemonised", "--package=stratavore-chaos --test=programs"),
            ("raft/record::replay::", "--lib --package=stratavore-raft"),
            ("suite/", "--workspace --features=real-programs --tests"),
            ("test(/x/)", "--workspace --features=real-programs --tests"),
        ] {
            let mut targets = crate::targets::read().unwrap();
            targets.retain(|target| target.can_match(pattern));
            let mut options = Scope::of(targets).cargo_options();
            options.retain(|option| !SAME_FEATURES.contains(&option.as_str()));
            assert_eq!(options.join(" "), expected);
        }
    }

    #[test]
    fn no_test_starts_a_simulator_that_was_not_built_for_it() {
        let search = ["-rlF", "--exclude-dir=bench", ".sim()", "../tests", "../src"];
        let users = output_lines(Command::new("grep").args(search));
        assert_eq!(users, [format!("../tests/programs/{SIMULATOR_MODULE}.rs")].into());
        for (binary, name, expected) in [
            ("stratavore-chaos::programs", SIMULATOR_MODULE, [true, true]),
            ("stratavore-chaos::programs", "top", [true, false]),
            ("stratavore-model", "top", [false, false]),
        ] {
            let programs = programs_for(&[Test { binary: binary.into(), name: name.into() }]);
            assert_eq!(["stratavored", "stratavore-sim"].map(|program| programs.contains(program)), expected);
        }
    }

    #[test]
    fn a_partial_build_compiles_no_dependency_a_second_time() {
        let features = |selection: [&str; 2], edges: &str| {
            let mut tree = Command::new(env!("CARGO"));
            output_lines(
                tree.args(["tree", "--locked", "--prefix=none", "--format={p} {f}", edges]).args(selection),
            )
        };
        let whole = features(WORKSPACE, "--edges=normal,build,dev");
        for selection in [SAME_FEATURES, WORKSPACE] {
            let mut partial = features(selection, "--edges=normal,build");
            partial.retain(|line| !whole.contains(line) && !line.starts_with(SUITE) && !line.is_empty());
            assert!(
                partial.is_empty(),
                "tests give these more features; enable those in Cargo.toml: {partial:#?}"
            );
        }
    }
}
