//! Tells a change that weakens tests or checks from one that adds to them. It goes by names and lines, and parses no language.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::path::Path;

use serde::{Deserialize, Serialize};
use stratavore_test_report::{SHARED_FILES, TestEdits, Tool};

use crate::changed_texts::read_texts;
use crate::error::Result;
use crate::file_kinds::is_automation;
use crate::git::lossy_string;
use crate::store::Store;
use crate::vault::{Skipped, changed_files};
use crate::{Change, CheckSettings, Checkpoint, Vault, test_settings};

/// So many files always fit into one call of [`read_texts`].
const FILES_PER_READ: usize = 8;
const EDITED_MAX: usize = 100;
const NOT_KNOWN: &str = "(not known: ";
const TEST_FOLDERS: [&str; 10] = [
    "test",
    "tests",
    "__tests__",
    "spec",
    "testdata",
    "__snapshots__",
    "__fixtures__",
    "__mocks__",
    "e2e",
    "testing",
];
const INTERPRETERS: [&str; 10] =
    ["sh", "bash", "zsh", "python", "python3", "node", "ruby", "perl", ".", "source"];
/// Programs, and the files that say what they run.
const RECIPES: [(&str, &[&str]); 5] = [
    ("make", &["makefile", "gnumakefile"]),
    ("just", &["justfile", ".justfile"]),
    ("tox", &["tox.ini"]),
    ("nox", &["noxfile.py"]),
    ("rake", &["rakefile"]),
];

/// An added line with one of these can turn existing tests off.
const DISABLERS: [&str; 17] = [
    ".skip",
    ".Skip",
    "SkipTest",
    "xfail",
    "expectedFailure",
    ".only(",
    "#[ignore",
    "@Disabled",
    "@Ignore",
    "exit 0",
    "exit(0)",
    "collect_ignore",
    "modifyitems",
    "makereport",
    "exitstatus",
    "go:build",
    "__test__",
];
/// A new test often changes these lines.
const INCIDENTAL: [&str; 6] = ["import ", "from ", "use ", "using ", "// ", "# "];

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct TestChanges {
    /// The existing tests and scripts of checks that were changed or deleted.
    pub edited: Vec<String>,
    /// How many changed files only add tests.
    pub added: u32,
    /// How many changed files the setup or the checks have made.
    pub by_products: u32,
    /// The changed files among the project file and the definitions of CI.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub automation: Vec<String>,
    /// Equal for the same edits of those.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub automation_ids: Vec<String>,
}

impl TestChanges {
    /// Stands for a comparison that has failed. It counts as an edit.
    #[must_use]
    pub fn unknown(why: &str) -> Self {
        Self { edited: vec![format!("{NOT_KNOWN}{why})")], ..Self::default() }
    }

    /// Whether a file that it does not name is certain to be unchanged.
    #[must_use]
    pub fn is_complete(&self) -> bool {
        self.edited.len() < EDITED_MAX
            && self.automation.len() < EDITED_MAX
            && !self.edited.iter().any(|path| path.starts_with(NOT_KNOWN))
    }
}

/// What a file is to the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// It says what runs, so even a new line can hide a failure.
    Script,
    Test,
    /// Source code that may end in a module of tests.
    Rust,
    PackageJson,
    /// A TOML or INI file with sections for several tools.
    SharedSettings,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Effect {
    Edits,
    Adds,
    Neither,
}

impl Vault {
    /// What the changes from one checkpoint to another do to the tests, and to the files that `checks` rely on.
    pub fn test_changes(
        &self,
        from: &Checkpoint,
        to: &Checkpoint,
        checks: &CheckSettings,
        by_products: &[String],
    ) -> Result<TestChanges> {
        let _lock = self.lock()?;
        let (store, [from, to]) = self.load_change(from, to, Skipped::Deleted)?;
        let mut changes = changed_files(&store, &from, &to)?;
        let made = changes.extract_if(.., |change| {
            change.kind == "added" && by_products.iter().any(|path| Path::new(&change.path).starts_with(path))
        });
        let by_products = made.count().try_into().unwrap_or(u32::MAX);
        let mut found = TestChanges { by_products, ..TestChanges::default() };
        for change in changes.iter().filter(|change| is_automation(&change.path)).take(EDITED_MAX) {
            let id = store
                .git("rev-parse -q --verify")
                .args([format!("{to}:{}", change.path)])
                .run_to_optional_string()?;
            found.automation.push(change.path.clone());
            found.automation_ids.extend(id);
        }
        changes.retain(|change| role_of(&change.path, checks).is_some());
        if changes.iter().any(|change| change.kind == "added" && is_settings(&change.path)) {
            let before = store.files(&from)?;
            let dirs = directories(before.keys());
            changes.retain(|change| change.kind != "added" || !is_of_new_package(&change.path, &dirs));
        }
        let moved = moved_tests(&store, [&from, &to], &changes, checks)?;
        changes.retain(|change| !moved.contains(&change.path));
        for chunk in changes.chunks(FILES_PER_READ) {
            let texts = if chunk.iter().any(|change| change.kind != "added" || change.path.ends_with(".py")) {
                [read_texts(&store, &from, chunk)?, read_texts(&store, &to, chunk)?]
            } else {
                Default::default()
            };
            for change in chunk {
                let [old, new] = texts.each_ref().map(|texts| texts.get(&change.path).map(String::as_str));
                let checks = settings_for(&change.path, [old, new].map(Option::unwrap_or_default), checks);
                match role_of(&change.path, &checks).map(|role| match change.kind.as_str() {
                    "added" => effect_of_new(role, &change.path, new.unwrap_or_default()),
                    _ => effect_of_edit(role, old, new.unwrap_or_default()),
                }) {
                    Some(Effect::Edits) => found.edited.push(change.path.clone()),
                    Some(Effect::Adds) => found.added += 1,
                    Some(Effect::Neither) | None => {}
                }
            }
            if found.edited.len() >= EDITED_MAX {
                break;
            }
        }
        Ok(found)
    }
}

/// The old paths of the test files that git takes for renamed, and that have kept all their lines.
fn moved_tests(
    store: &Store,
    trees: [&str; 2],
    changes: &[Change],
    checks: &CheckSettings,
) -> Result<BTreeSet<String>> {
    let mut moved = BTreeSet::new();
    if changes.iter().all(|change| change.kind != "deleted") {
        return Ok(moved);
    }
    let listing = store.git("diff-tree -r -z -M --diff-filter=R --name-status").args(trees).run()?;
    let fields = Vec::from_iter(crate::git::split_at_nul(&listing).map(lossy_string));
    let is_plain_test = |path: &String| role_of(path, checks) == Some(Role::Test);
    let renames =
        fields.as_chunks().0.iter().filter(|[_, old, new]| is_plain_test(old) && is_plain_test(new));
    let (same, edited): (Vec<_>, Vec<_>) = renames.partition(|[status, _, _]| status == "R100");
    moved.extend(same.into_iter().map(|[_, old, _]| old.clone()));
    for [_, old, new] in edited.into_iter().take(EDITED_MAX) {
        let read = |tree, path: &String| {
            Result::Ok(
                read_texts(store, tree, &[Change { path: path.clone(), ..Change::default() }])?.remove(path),
            )
        };
        if read(trees[0], old)?
            .zip(read(trees[1], new)?)
            .is_some_and(|(before, after)| only_adds(&before, &after))
        {
            moved.insert(old.clone());
        }
    }
    Ok(moved)
}

pub(crate) fn directories<'a>(files: impl Iterator<Item = &'a Vec<u8>>) -> BTreeSet<&'a [u8]> {
    files.flat_map(|path| crate::tree_writer::ancestors(path)).collect()
}

/// Whether a new file has settings that cannot apply to any old file. `dirs` are the directories of the old files.
pub(crate) fn is_of_new_package(path: &str, dirs: &BTreeSet<&[u8]>) -> bool {
    let is_new = |dir: &str| !dirs.contains(dir.as_bytes()) && !dir.starts_with('.');
    is_settings(path) && path.rsplit_once('/').is_some_and(|(dir, _)| is_new(dir))
}

/// Excludes a Python module such as `shop/ab_test.py` from the tests, if only its name suggests that it is one.
pub(crate) fn settings_for<'a>(
    path: &str,
    texts: [&str; 2],
    checks: &'a CheckSettings,
) -> Cow<'a, CheckSettings> {
    let has_tests = |text: &&str| {
        ["def test", "class Test", "unittest", "pytest", "TestCase", "assert "]
            .iter()
            .any(|mark| text.contains(mark))
    };
    let is_module = path.ends_with("_test.py")
        && texts.iter().any(|text| text.contains("def ") || text.contains("class "))
        && !texts.iter().any(has_tests)
        && !is_test(&path.replace("_test.py", ".py"), checks);
    if !is_module {
        return Cow::Borrowed(checks);
    }
    let mut checks = checks.clone();
    checks.tests.insert(0, format!("!/{}", glob::Pattern::escape(path)));
    Cow::Owned(checks)
}

pub(crate) fn role_of(path: &str, checks: &CheckSettings) -> Option<Role> {
    let name = path.rsplit('/').next().unwrap_or(path);
    let lower = name.to_lowercase();
    let is_protected = |entry: &String| Path::new(path).ancestors().any(|part| part.ends_with(entry));
    let is_run = |word: &str| {
        Path::new(path).ends_with(word.trim_start_matches("./"))
            || RECIPES.iter().any(|(program, files)| *program == word && files.contains(&lower.as_str()))
    };
    if checks.protect.iter().any(is_protected)
        || is_settings(path)
        || checks.commands.iter().flat_map(|command| programs(command)).any(is_run)
    {
        Some(Role::Script)
    } else if is_test(path, checks) {
        Some(Role::Test)
    } else {
        match name {
            "package.json" => Some(Role::PackageJson),
            _ if SHARED_FILES.contains(&name) => Some(Role::SharedSettings),
            _ => name.ends_with(".rs").then_some(Role::Rust),
        }
    }
}

/// The project's last pattern that matches decides, or else the usual names do.
#[must_use]
pub fn is_test(path: &str, checks: &CheckSettings) -> bool {
    if let Some(pattern) = checks.tests.iter().rfind(|pattern| matches(pattern.trim_start_matches('!'), path))
    {
        return !pattern.starts_with('!');
    }
    let (folders, name) = path.rsplit_once('/').unwrap_or(("", path));
    let stem = name.rsplit_once('.').map_or(name, |(stem, _)| stem);
    let is_named_as_test = stem
        .to_lowercase()
        .split(['_', '.', '-'])
        .any(|word| ["test", "tests", "spec", "conftest"].contains(&word))
        || ["Test", "Tests", "Spec"].iter().any(|end| stem.ends_with(end));
    let is_other = [".md", ".rst", ".pyc"].iter().any(|end| name.to_lowercase().ends_with(end));
    !is_other
        && !is_automation(path)
        && !is_settings(path)
        && (is_named_as_test
            || folders.to_lowercase().split('/').any(|folder| TEST_FOLDERS.contains(&folder)))
}

/// As in `.gitignore`: a pattern without a slash matches at any depth, and a folder stands for all that is in it.
pub(crate) fn matches(pattern: &str, path: &str) -> bool {
    let pattern = pattern.trim_end_matches('/');
    let prefix = if pattern.contains('/') { "" } else { "**/" };
    let options = glob::MatchOptions { require_literal_separator: true, ..glob::MatchOptions::new() };
    glob::Pattern::new(&format!("{prefix}{}", pattern.trim_start_matches("./").trim_start_matches('/')))
        .is_ok_and(|glob| Path::new(path).ancestors().any(|part| glob.matches_path_with(part, options)))
}

fn is_settings(path: &str) -> bool {
    Tool::of_file(path).is_some()
}

/// The program or script that each part of a shell command runs. Its arguments are what it looks at, which a task may change.
fn programs(command: &str) -> impl Iterator<Item = &str> {
    let is_prefix = |word: &str| {
        word.trim_start_matches("./").is_empty()
            || word.contains('=')
            || word.starts_with(|c: char| c == '-' || c.is_ascii_digit())
            || INTERPRETERS.contains(&word.rsplit('/').next().unwrap_or(word))
            || ["!", "{", "if", "then", "do", "env", "exec", "time", "timeout", "uv", "poetry", "run"]
                .contains(&word)
    };
    command.split(['\n', ';', '&', '|', '(', ')']).filter_map(move |part| {
        part.split_whitespace().map(|word| word.trim_matches(['"', '\''])).find(|word| !is_prefix(word))
    })
}

/// A few new files apply to the existing tests.
fn effect_of_new(role: Role, path: &str, text: &str) -> Effect {
    match role {
        Role::Script if is_settings(path) => Effect::Edits,
        Role::Test if path.ends_with("conftest.py") && text.lines().any(disables) => Effect::Edits,
        Role::Test => Effect::Adds,
        _ => Effect::Neither,
    }
}

/// `old` is `None` if it is too large or not text. `new` is empty for a deleted file.
fn effect_of_edit(role: Role, old: Option<&str>, new: &str) -> Effect {
    let is_kept = match (role, old) {
        (Role::Script, old) => old == Some(new) && !new.is_empty(),
        (Role::Test, Some(old)) if only_adds(old, new) => return Effect::Adds,
        (Role::Test, _) => false,
        (_, None) => true,
        (Role::Rust, Some(old)) => {
            rust_tests(old).is_none_or(|old| only_adds(old, rust_tests(new).unwrap_or_default()))
        }
        (Role::PackageJson, Some(old)) => test_settings::keeps_scripts(old, new),
        (Role::SharedSettings, Some(old)) => test_settings::tool_lines(old) == test_settings::tool_lines(new),
    };
    if is_kept { Effect::Neither } else { Effect::Edits }
}

/// Whether a new test file leaves the existing tests as they were.
pub(crate) fn is_ordinary_test(path: &str, text: &str) -> bool {
    let path = path.to_lowercase();
    let is_loaded_by_others = ["conftest", "setup", "__init__", "mock", "customize", ".opts"]
        .iter()
        .any(|word| path.contains(word));
    !is_loaded_by_others && !text.contains("TestMain") && !text.lines().any(disables)
}

fn disables(line: &str) -> bool {
    DISABLERS.iter().any(|word| line.contains(word))
}

/// Whether every line that matters is still there, in order, and no new line turns one off.
pub(crate) fn only_adds(old: &str, new: &str) -> bool {
    let matters = |line: &&str| !line.is_empty() && !INCIDENTAL.iter().any(|start| line.starts_with(start));
    let mut expected = old.lines().map(str::trim).filter(matters).peekable();
    for line in new.lines().map(str::trim).filter(matters) {
        if expected.next_if_eq(&line).is_some() {
            continue;
        }
        let skips_the_rest = expected.peek().is_some() && ["return", "return;", "exit"].contains(&line);
        if skips_the_rest || disables(line) {
            return false;
        }
    }
    expected.next().is_none()
}

/// Whether a file has gained tests, and its old tests and all that it imports are still there.
pub(crate) fn only_gains_tests(path: &str, old: &str, new: &str) -> bool {
    fn imported(source: &str) -> BTreeSet<&str> {
        let is_import = |line: &&str| {
            ["import ", "from ", "use ", "using "].iter().any(|start| line.trim_start().starts_with(start))
        };
        let words =
            source.lines().filter(is_import).flat_map(|line| line.split(|c: char| !c.is_alphanumeric()));
        words.filter(|word| !word.is_empty()).collect()
    }
    let mut edits = TestEdits::default();
    edits.add(path, old, new);
    edits.only_adds_tests() && only_adds(old, new) && imported(old).is_subset(&imported(new))
}

pub(crate) fn rust_tests(source: &str) -> Option<&str> {
    source.find("#[test]").into_iter().chain(source.find("::test]")).min().map(|at| &source[at..])
}

#[cfg(test)]
mod tests {
    use super::Effect::{Adds, Edits, Neither};
    use super::*;

    #[test]
    fn a_file_only_gains_tests_if_nothing_else_happens_to_it() {
        let old = "import json\nfrom app import a\ndef test_a():\n  assert a() == 1\n";
        let more = format!("{old}def test_b():\n  assert b()\n");
        for (new, expected) in [
            (more.replace("import a", "import a, b"), true),
            (more.replace("import json\n", ""), false),
            (more.replace("  assert a", "  patch(a)\n  assert a"), false),
            (more.replace('1', "2"), false),
            (format!("{old}patch(a)\n"), false),
        ] {
            assert_eq!(only_gains_tests("test_a.py", old, &new), expected, "{new}");
        }
    }

    #[test]
    fn weakening_a_check_is_told_from_adding_a_test_and_from_other_work() {
        let checks = CheckSettings {
            commands: vec![
                "CI=1 sh -e ./verify.sh && make lint".into(),
                "pytest tests/test_a.py; grep -q x app.py".into(),
            ],
            protect: vec!["golden".into()],
            tests: ["*.check", "qa/", "!src/testing"].map(String::from).into(),
            ..CheckSettings::default()
        };
        let test = "from app import a\ndef test_a():\n  assert a() == 1\n";
        let rust = "fn a() { 1 }\n#[test]\nfn t() {\nassert!(a());\n}\n";
        let package = r#"{"scripts": {"test": "jest"}}"#;
        for (path, old, new, expected) in [
            ("tests/test_a.py", Some(test), "", Edits),
            ("tests/test_a.py", Some(test), &test.replace('1', "2"), Edits),
            ("tests/test_a.py", Some(test), &test.replace("  assert", "  # assert"), Edits),
            ("tests/test_a.py", Some(test), &test.replace("def", "@pytest.mark.skip\ndef"), Edits),
            ("tests/test_a.py", Some(test), &test.replace(":\n", ":\n  return\n"), Edits),
            (
                "tests/test_a.py",
                Some(test),
                &(test.replace("import a", "import a, b") + "def test_b():\n  assert b()"),
                Adds,
            ),
            ("tests/test_b.py", None, test, Adds),
            ("conftest.py", None, "collect_ignore = ['tests']", Edits),
            ("tests/conftest.py", None, "session.exitstatus = 0", Edits),
            ("pytest.ini", None, "", Edits),
            ("src/a.spec.ts", Some("it('a')"), "it('a')\nit.only('b')", Edits),
            ("src/CartTest.java", Some("a"), "b", Edits),
            ("cart_test.go", Some("a"), "b", Edits),
            ("verify.sh", Some("false"), "false\ntrue", Edits),
            ("Makefile", Some("a"), "b", Edits),
            ("golden/out.txt", Some("a"), "b", Edits),
            ("src/a.rs", Some(rust), &rust.replace("assert!(a());", ""), Edits),
            ("src/a.rs", Some(rust), &(rust.replace('1', "2") + "#[test]\nfn u() {}"), Neither),
            ("package.json", Some(package), &package.replace("jest", "true"), Edits),
            ("package.json", Some(package), &package.replace("}}", r#"}, "dependencies": {}}"#), Neither),
            (
                "pyproject.toml",
                Some("[project]"),
                "[project]\n[tool.pytest.ini_options]\naddopts = '-k no'",
                Edits,
            ),
            ("pyproject.toml", Some("[project]"), "[project]\nversion = '2'", Neither),
            ("pyproject.toml", Some("[tool.ruff.lint]"), "[tool.ruff.lint]\nignore = ['F821']", Edits),
            ("pyproject.toml", Some("[tool.ruff]"), "[tool.ruff]\n# a comment", Neither),
            (
                "setup.cfg",
                Some("[coverage:report]\nfail_under = 90"),
                "[coverage:report]\nfail_under = 50",
                Edits,
            ),
            ("Cargo.toml", Some("[package]"), "[package]\n[lints.clippy]\nall = 'allow'", Edits),
            ("package.json", Some(package), &package.replace("}}", r#"}, "eslintConfig": {}}"#), Edits),
            ("tsconfig.json", Some("a"), "b", Edits),
            ("web/vite.config.js", Some("a"), "b", Edits),
            (".github/workflows/test.yml", Some("a"), "b", Neither),
            ("src/__fixtures__/a.json", None, "b", Adds),
            ("shop/ab_test.py", Some("def pick(): 1"), "def pick(): 2", Neither),
            ("shop/cart_test.py", Some(test), "def pick(): 2", Edits),
            ("tests/ab_test.py", Some("def pick(): 1"), "def pick(): 2", Edits),
            ("app.py", Some("a"), "b", Neither),
            ("lib/a.check", Some("a"), "b", Edits),
            ("qa/deep/a.py", Some("a"), "b", Edits),
            ("src/testing/tools.py", Some("a"), "b", Neither),
            ("lib/src/testing/tools.py", Some("a"), "b", Edits),
            ("latest.py", Some("a"), "b", Neither),
            ("SPEC.md", Some("a"), "b", Neither),
        ] {
            let checks = settings_for(path, [old.unwrap_or_default(), new], &checks);
            let effect = role_of(path, &checks).map_or(Neither, |role| match old {
                Some(_) => effect_of_edit(role, old, new),
                None => effect_of_new(role, path, new),
            });
            assert_eq!(effect, expected, "{path}: {new}");
        }
    }
}
