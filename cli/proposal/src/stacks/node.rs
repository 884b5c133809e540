//! npm, pnpm, Yarn and Bun.

use super::{Stack, first_used, unless_installed};
use crate::effects::{Effects, Kind};
use crate::shell::quote;
use crate::tree::Dir;
use crate::{Check, Language, Purpose, packages};

const MANIFEST: &str = "package.json";
/// Each manager, with its lock files and its other files.
const MANAGERS: [(&str, &[&str], &[&str]); 4] = [
    ("pnpm", &["pnpm-lock.yaml"], &["pnpm-workspace.yaml"]),
    ("yarn", &["yarn.lock"], &[".yarnrc.yml"]),
    ("npm", &["package-lock.json", "npm-shrinkwrap.json"], &[]),
    ("bun", &["bun.lock", "bun.lockb"], &[]),
];
const TESTS: [&str; 9] = [
    "test",
    "test:unit",
    "unit",
    "tests-only",
    "test:node",
    "test:ci",
    "test-ci",
    "test:sqlite",
    "test-sqlite",
];
const MODERN_YARN: &str = "@yarnpkg/cli-dist";

/// The package manager of a package, or of the workspace around it.
pub(crate) struct Manager {
    pub(crate) name: &'static str,
    /// Its own package on npm.
    package: &'static str,
    pinned: Option<String>,
    /// A version that can read the lock file.
    compatible: Option<&'static str>,
    /// Where `install` runs.
    pub(crate) root: String,
    pub(crate) install: String,
}

impl Manager {
    pub(crate) fn of(dir: Dir<'_>) -> Self {
        let outer = [0].into_iter().chain(dir.path.match_indices('/').map(|(at, _)| at));
        let dir = outer
            .map(|end| dir.tree.dir(&dir.path[..end]))
            .find(|root| packages::has_member(*root, Language::Node, dir.path))
            .unwrap_or(dir);
        let manifest = dir.data(MANIFEST);
        let pinned =
            manifest["packageManager"].as_str().and_then(|text| text.split('+').next()?.split_once('@'));
        let by_field = MANAGERS.iter().find(|(name, ..)| pinned.is_some_and(|(pinned, _)| pinned == *name));
        let by_file = || {
            MANAGERS.iter().find(|(_, locks, others)| locks.iter().chain(*others).any(|file| dir.has(file)))
        };
        let (name, locks) =
            by_field.or_else(by_file).map_or(("npm", &[][..]), |(name, locks, _)| (*name, *locks));
        let pinned = pinned.map(|(_, version)| version.to_owned());
        let is_modern_yarn = name == "yarn"
            && pinned.as_ref().map_or_else(|| dir.has(".yarnrc.yml"), |version| !version.starts_with("1."));
        // Without a lock file, a new one would be part of every task's changes.
        let install = match (name, first_used(dir, locks).is_some()) {
            ("npm", true) => "ci",
            ("npm", false) => "install --no-package-lock",
            (_, true) if is_modern_yarn => "install --immutable",
            (_, false) if is_modern_yarn => "install",
            ("bun", false) => "install --no-save",
            (_, true) => "install --frozen-lockfile",
            (_, false) => "install --no-lockfile",
        };
        Self {
            name,
            package: if is_modern_yarn { MODERN_YARN } else { name },
            compatible: (name == "pnpm" && pinned.is_none()).then(|| pnpm_for(&dir.text("pnpm-lock.yaml"))),
            pinned,
            root: dir.path.into(),
            install: format!("{name} {install}"),
        }
    }

    /// The argument of `npm install -g` for a program. The manifest's version counts before that of CI.
    pub(crate) fn package_for(&self, program: &str, of_ci: Option<&str>) -> String {
        let (package, version) = if program == self.name {
            (self.package, self.pinned.as_deref().or(of_ci).or(self.compatible))
        } else {
            (program, of_ci)
        };
        version.map_or_else(|| package.into(), |version| format!("{package}@{version}"))
    }

    pub(super) fn bootstrap(&self, program: &str) -> String {
        let package = self.package_for(program, None);
        let install = format!("npm install -g {}", quote(&package));
        // A host's Yarn 1 would refuse the project.
        if package.starts_with(MODERN_YARN) && self.pinned.is_some() {
            let place =
                if self.root.is_empty() { String::new() } else { format!(" --cwd {}", quote(&self.root)) };
            return format!("yarn{place} --version || {install}");
        }
        unless_installed(program, &install)
    }
}

/// pnpm refuses the lock files of its earlier versions.
fn pnpm_for(lock: &str) -> &'static str {
    match lock.lines().next().and_then(|line| line.chars().find(char::is_ascii_digit)) {
        Some('5') => "7",
        Some('6') => "8",
        _ => "10",
    }
}

/// The option that makes a watching test runner exit.
pub(crate) fn option_against_watching(effects: &Effects) -> Option<&'static str> {
    let options = [
        ("jest|react-scripts --watchAll !--watchAll=false", "--watchAll=false"),
        ("jest|mocha --watch !--watch=false, ng test !--watch*|--no-watch", "--watch=false"),
        ("vitest --watch|watch !--run", "--run"),
    ];
    options.into_iter().find(|(patterns, _)| effects.runs(patterns)).map(|(_, option)| option)
}

pub(super) fn detect(dir: Dir<'_>) -> Option<Stack> {
    first_used(dir, &[MANIFEST])?;
    let manager = Manager::of(dir);
    Some(Stack::new(MANIFEST, manager.install, checks(dir, manager.name)))
}

/// There is none for a script that rewrites files or never ends.
fn command(dir: Dir<'_>, manager: &str, name: &str) -> Option<String> {
    let manifest = dir.data(MANIFEST);
    let script = manifest["scripts"][name].as_str().filter(|text| !text.contains("no test specified"))?;
    let effects = Effects::of(dir.tree, &[], dir.path, script);
    let command = match name {
        "test" if effects.runs("react-scripts test") => format!("CI=true {manager} run test"),
        "test" if manager != "bun" => format!("{manager} test"),
        _ => format!("{manager} run {name}"),
    };
    // Project templates come with a test script, but not always with tests.
    let lacks_tests = !dir.path.is_empty()
        && effects.runs("jest|vitest|react-scripts|ng !build|lint")
        && !dir.files().any(|path| crate::pattern::mentions(path, "test tests spec"));
    match option_against_watching(&effects) {
        _ if lacks_tests || effects.kind() == Kind::Rewrite => None,
        Some(option) => Some(format!("{command}{} {option}", if manager == "npm" { " --" } else { "" })),
        None => {
            (!script.split(' ').any(|word| ["--fix", "--write", "--watch", "--watchAll"].contains(&word)))
                .then_some(command)
        }
    }
}

fn checks(dir: Dir<'_>, manager: &str) -> Vec<Check> {
    let manifest = dir.data(MANIFEST);
    let main = TESTS.into_iter().find_map(|name| Some((name, command(dir, manager, name)?)));
    let scripts = ["pretest", "posttest"].into_iter().chain(main.as_ref().map(|(name, _)| *name));
    let called = Vec::from_iter(
        scripts.filter_map(|name| manifest["scripts"][name].as_str()).flat_map(|text| text.split(' ')),
    );
    let build = main.is_none().then_some(("build", Purpose::Build));
    let others = build.into_iter().chain([("lint", Purpose::Lint), ("typecheck", Purpose::Lint)]);
    let others = others
        .filter(|(name, _)| !called.contains(name))
        .filter_map(|(name, purpose)| Some(Check::new(command(dir, manager, name)?, purpose)));
    others.chain(main.map(|(_, run)| Check::test(run))).collect()
}
