//! npm, pnpm, Yarn and Bun.

use serde_json::Value;

use super::{Stack, first_used, unless_installed};
use crate::ci::Words;
use crate::tree::{Dir, entries};
use crate::{Check, quote, unique};

const MANIFEST: &str = "package.json";
/// Each manager, with its lock files and its other files.
const MANAGERS: [(&str, &[&str], &[&str]); 4] = [
    ("pnpm", &["pnpm-lock.yaml"], &["pnpm-workspace.yaml"]),
    ("yarn", &["yarn.lock"], &[".yarnrc.yml"]),
    ("npm", &["package-lock.json", "npm-shrinkwrap.json"], &[]),
    ("bun", &["bun.lock", "bun.lockb"], &[]),
];
const TESTS: [&str; 7] = ["test", "test:unit", "unit", "tests-only", "test:node", "test:ci", "test-ci"];
const LINT_WORDS: [&str; 5] = ["lint", "typecheck", "types", "check", "tsc"];
const LINTS_MAX: usize = 3;

pub(super) fn detect(dir: Dir<'_>, ci: &[Words]) -> Option<Stack> {
    let package = dir.data(first_used(dir, &[MANIFEST])?);
    let pinned = package["packageManager"].as_str().and_then(|text| text.split('+').next()?.split_once('@'));
    let by_field = MANAGERS.iter().find(|(name, ..)| pinned.is_some_and(|(pinned, _)| pinned == *name));
    let by_file =
        || MANAGERS.iter().find(|(_, locks, others)| locks.iter().chain(*others).any(|file| dir.has(file)));
    let (manager, locks) =
        by_field.or_else(by_file).map_or(("npm", &[][..]), |(name, locks, _)| (*name, *locks));
    let version = pinned.map(|(_, version)| version);
    let is_modern_yarn = dir.has(".yarnrc.yml") || version.is_some_and(|version| !version.starts_with("1."));
    // Without a lock file, a new one would be part of every task's changes.
    let install = match (manager, first_used(dir, locks).is_some()) {
        ("npm", true) => "ci",
        ("npm", false) => "install --no-package-lock",
        ("yarn", true) if is_modern_yarn => "install --immutable",
        ("yarn", false) if is_modern_yarn => "install",
        ("bun", false) => "install --no-save",
        (_, true) => "install --frozen-lockfile",
        (_, false) => "install --no-lockfile",
    };
    let from_npm = |name: &str| unless_installed(manager, &format!("npm install -g {}", quote(name)));
    let tools = match (manager, version) {
        ("npm", _) => None,
        // A host's Yarn 1 would refuse the project.
        ("yarn", Some(version)) if is_modern_yarn => Some(format!(
            "yarn --version || npm install -g {}",
            quote(&format!("@yarnpkg/cli-dist@{version}"))
        )),
        ("yarn", None) if is_modern_yarn => Some(from_npm("@yarnpkg/cli-dist")),
        (_, Some(version)) => Some(from_npm(&format!("{manager}@{version}"))),
        ("pnpm", None) => Some(from_npm(pnpm_for(&dir.text("pnpm-lock.yaml")))),
        (_, None) => Some(from_npm(manager)),
    };
    let stack = Stack::new(MANIFEST, "@npm", format!("{manager} {install}"), checks(manager, &package, ci));
    Some(Stack { tools: tools.into_iter().collect(), ..stack })
}

/// pnpm refuses the lock files of its earlier versions.
fn pnpm_for(lock: &str) -> &'static str {
    match lock.lines().next().and_then(|line| line.chars().find(char::is_ascii_digit)) {
        Some('5') => "pnpm@7",
        Some('6') => "pnpm@8",
        _ => "pnpm@10",
    }
}

fn checks(manager: &str, package: &Value, ci: &[Words]) -> Vec<Check> {
    // A script that rewrites files or never ends is no check.
    let script = |name: &str| {
        let is_unfit = |word: &str| ["--fix", "--write", "--watch", "--watchAll"].contains(&word);
        package["scripts"][name]
            .as_str()
            .filter(|text| !text.contains("no test specified") && !text.split(' ').any(is_unfit))
    };
    let command = |name: &str| match name {
        "test" if script(name).is_some_and(|text| text.contains("react-scripts test")) => {
            format!("CI=true {manager} run test")
        }
        "test" if manager != "bun" => format!("{manager} test"),
        _ => format!("{manager} run {}", quote(name)),
    };
    let in_ci =
        unique(ci.iter().filter_map(|words| script_name(words)).filter(|name| script(name).is_some()));
    let mut tests = TESTS.into_iter().filter(|name| script(name).is_some());
    let main = tests.next().or_else(|| in_ci.iter().copied().find(|name| name.starts_with("test")));
    let called = Vec::from_iter(
        ["pretest", "posttest"].into_iter().chain(main).filter_map(script).flat_map(|text| text.split(' ')),
    );
    let is_lint = |name: &&str| name.split([':', '-']).any(|word| LINT_WORDS.contains(&word));
    let usual = entries(&package["scripts"])
        .map(|(name, _)| name.as_str())
        .filter(|name| in_ci.is_empty() && ["lint", "typecheck"].contains(name));
    let lints = in_ci.iter().copied().filter(is_lint).chain(usual).take(LINTS_MAX);
    // The tests may import what the build makes, so it comes first.
    let build = (in_ci.contains(&"build") || main.is_none()).then_some("build");
    let others = build
        .into_iter()
        .chain(lints)
        .filter(|name| script(name).is_some() && !called.contains(name) && Some(*name) != main);
    let test = match (main.map(command), tests.next()) {
        (Some(main), Some(simpler)) => Some(Check::test_or(Some(main), command(simpler))),
        (Some(main), None) => Some(Check::test(main)),
        (None, _) => None,
    };
    others.map(|name| Check::optional(command(name))).chain(test).collect()
}

fn script_name(words: &[String]) -> Option<&str> {
    let (program, rest) = words.split_first()?;
    let name =
        rest.iter().find(|word| !word.starts_with('-') && !["run", "run-script"].contains(&word.as_str()))?;
    MANAGERS.iter().any(|(manager, ..)| manager == program).then_some(name)
}
