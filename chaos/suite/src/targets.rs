//! Finds the test binaries that can contain a test, without compiling them.
//!
//! A test's name consists of the names of modules and of a function. A binary can contain it only if its sources declare them all.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::Deserialize;

use crate::nextest::group_of;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Kind {
    Lib,
    Bin,
    Test,
    #[serde(other)]
    Other,
}

/// A target of Cargo that has a test binary.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) package: String,
    pub(crate) kind: Kind,
    pub(crate) name: String,
    /// The names of its modules and functions, one on each line.
    declared: String,
}

impl Target {
    /// The name that cargo-nextest gives to its test binary.
    fn binary_id(&self) -> String {
        match self.kind {
            Kind::Lib => self.package.clone(),
            Kind::Bin => format!("{}::bin/{}", self.package, self.name),
            Kind::Test | Kind::Other => format!("{}::{}", self.package, self.name),
        }
    }

    /// `pattern` is a part of a test's name, or the beginning of `CRATE/NAME`. Any other pattern, such as a filter, can match everywhere.
    pub(crate) fn can_match(&self, pattern: &str) -> bool {
        let pattern = pattern.trim();
        if !pattern.chars().all(|letter| is_in_name(letter) || ":/-".contains(letter)) {
            return true;
        }
        let name = match pattern.split_once('/') {
            Some((group, _)) if group != group_of(&self.binary_id()) => return false,
            Some((_, name)) => name,
            None => pattern,
        };
        name.split(':').all(|part| self.declared.contains(part))
    }
}

fn is_in_name(letter: char) -> bool {
    letter.is_alphanumeric() || letter == '_'
}

fn declarations(source: &str) -> impl Iterator<Item = &str> {
    let rests = ["fn ", "mod ", " as "].into_iter().flat_map(|keyword| source.split(keyword).skip(1));
    rests.filter_map(|rest| rest.split(|letter| !is_in_name(letter)).next())
}

#[derive(Deserialize)]
struct Metadata {
    packages: Vec<Package>,
}

#[derive(Deserialize)]
struct Package {
    name: String,
    targets: Vec<CargoTarget>,
}

#[derive(Deserialize)]
struct CargoTarget {
    name: String,
    kind: [Kind; 1],
    src_path: PathBuf,
    test: bool,
}

pub(crate) fn read() -> Result<Vec<Target>> {
    let mut command = Command::new("cargo");
    command.args(["metadata", "--no-deps", "--format-version=1"]).stderr(Stdio::inherit());
    let output = command.output().context("cannot start cargo")?;
    ensure!(output.status.success(), "cargo cannot read the workspace; see its error above");
    let metadata: Metadata =
        serde_json::from_slice(&output.stdout).context("cannot read cargo's metadata")?;
    let mut targets = Vec::new();
    for package in &metadata.packages {
        let tested = package.targets.iter().filter(|target| target.test);
        let roots = Vec::from_iter(tested.clone().filter_map(|target| target.src_path.parent()));
        for (target, root) in tested.zip(&roots) {
            targets.push(Target {
                package: package.name.clone(),
                kind: target.kind[0],
                name: target.name.clone(),
                declared: declared_below(root, &roots)
                    .with_context(|| format!("cannot read {}", root.display()))?,
            });
        }
    }
    Ok(targets)
}

/// Leaves out the subdirectories that are the `roots` of other targets.
fn declared_below(root: &Path, roots: &[&Path]) -> std::io::Result<String> {
    let mut names = BTreeSet::new();
    let mut pending = vec![root.to_owned()];
    while let Some(directory) = pending.pop() {
        for entry in directory.read_dir()? {
            let path = entry?.path();
            if path.is_dir() && !roots.contains(&path.as_path()) {
                pending.push(path);
            } else if path.is_file() && path.extension().is_some_and(|extension| extension == "rs") {
                names.extend(declarations(&fs::read_to_string(path)?).map(String::from));
            }
        }
    }
    Ok(Vec::from_iter(names).join("\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_binary_is_ruled_out_only_by_a_name_that_it_lacks() {
        // In two parts, so that this file does not declare these names.
        let source = ["pub mod", "orchard; async fn", "picks_apples() { pears() }"].join(" ");
        let declared = Vec::from_iter(declarations(&source)).join("\n");
        let target =
            Target { package: "stratavore-a-b".into(), kind: Kind::Lib, name: "a_b".into(), declared };
        for pattern in
            ["apple", " chard::picks ", "orchard::", "a-b/", "a-b/orchard::p", "test(/pears/)", "a-b/{x,o}*"]
        {
            assert!(target.can_match(pattern), "{pattern}");
        }
        for pattern in ["pears", "orchard::pears", "a-b/pears", "a/orchard", "programs/"] {
            assert!(!target.can_match(pattern), "{pattern}");
        }
    }

    #[test]
    fn every_test_is_found_by_its_name() {
        let Some(tests) = crate::record::all_tests() else { return };
        let targets = read().unwrap();
        let is_found = |test: &crate::nextest::Test| {
            targets
                .iter()
                .any(|target| target.binary_id() == test.binary && target.can_match(&test.to_string()))
        };
        let missed = Vec::from_iter(tests.iter().filter(|test| !is_found(test)).map(ToString::to_string));
        assert!(
            missed.is_empty(),
            "ONLY and AREA would miss these, whose names follow no `fn`, `mod` or `as`: {missed:#?}"
        );
    }
}
