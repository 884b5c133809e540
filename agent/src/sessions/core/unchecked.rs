//! Finds the changed files that lie in a package without a check. Documentation needs none.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use stratavore_checkpoint::FileKind;
use stratavore_settings::project::Check;

/// For each language, its manifests and the programs that check nothing else. An npm script can run anything.
const LANGUAGES: [(&[&str], &[&str]); 4] = [
    (&["package.json"], &["jest", "vitest", "eslint", "tsc"]),
    (
        &["pyproject.toml", "setup.py"],
        &["pytest", "unittest", "manage.py", "ruff", "mypy", "flake8", "black"],
    ),
    (&["Cargo.toml"], &["cargo"]),
    (&["go.mod"], &["go"]),
];
const FRONT_END_FILES: [&str; 7] = [".js", ".mjs", ".jsx", ".ts", ".tsx", ".vue", ".svelte"];
/// A manifest in one of these directories is test data.
const TEST_DIRS: [&str; 5] = ["test", "tests", "fixtures", "__fixtures__", "testdata"];

/// Whether the check is clearly about this package.
fn names(check: &Check, package: &Path) -> bool {
    let words = check.run.split(|c: char| c.is_whitespace() || "='\";&()".contains(c));
    let mut places = check.dir.iter().chain(&check.paths).map(String::as_str).chain(words);
    places.any(|place| Path::new(place.trim_start_matches("./")).starts_with(package))
}

/// Whether the check may cover a package that has manifests for the languages with these programs.
fn may_cover(check: &Check, package: &Path, own_programs: &[&str]) -> bool {
    let is_other_language = |command: &str| {
        let mut programs =
            command.split([' ', '/']).filter(|word| LANGUAGES.iter().any(|(_, all)| all.contains(word)));
        programs.next().is_some_and(|program| !own_programs.contains(&program))
    };
    let mut commands = check.run.split(['&', ';', '\n']).map(str::trim).filter(|command| {
        !command.is_empty()
            && !["cd ", "export ", "set ", ". "].iter().any(|builtin| command.starts_with(builtin))
    });
    check.dir.iter().all(|dir| package.starts_with(dir)) && !commands.all(is_other_language)
}

/// `listed` is `checks.unchecked`, and `exists` takes a path relative to the top of the tree.
pub(in crate::sessions) fn files(
    changed: &BTreeSet<String>,
    checks: &[Check],
    listed: &[String],
    exists: impl Fn(&Path) -> bool,
) -> Vec<String> {
    // `None` for a directory that is not a package.
    let lacks_check = |dir: &Path| {
        if dir.as_os_str().is_empty() {
            return None;
        } else if listed.iter().any(|name| Path::new(name) == dir) {
            return Some(!checks.iter().any(|check| names(check, dir)));
        }
        let languages =
            LANGUAGES.iter().filter(|(manifests, _)| manifests.iter().any(|name| exists(&dir.join(name))));
        let programs = Vec::from_iter(languages.flat_map(|(_, programs)| programs.iter().copied()));
        if programs.is_empty() || dir.iter().any(|part| TEST_DIRS.iter().any(|name| part == *name)) {
            None
        } else if checks.iter().any(|check| names(check, dir)) {
            Some(false)
        } else {
            // Otherwise the package around it decides.
            (!checks.iter().any(|check| may_cover(check, dir, &programs))).then_some(true)
        }
    };
    // A front end can share the top directory with the back end.
    let is_top_front_end_unchecked = exists(Path::new("package.json"))
        && !checks.iter().any(|check| may_cover(check, Path::new(""), LANGUAGES[0].1));
    let mut known = BTreeMap::new();
    let unchecked = changed.iter().filter(|&file| {
        if FileKind::of(file) == FileKind::Documentation {
            return false;
        }
        let path = Path::new(file);
        let of_package =
            path.ancestors().skip(1).find_map(|dir| *known.entry(dir).or_insert_with(|| lacks_check(dir)));
        of_package.unwrap_or_else(|| {
            is_top_front_end_unchecked && FRONT_END_FILES.iter().any(|ending| file.ends_with(ending))
        })
    });
    unchecked.cloned().collect()
}

#[cfg(test)]
mod tests {
    use stratavore_settings::project::CheckSettings;

    use super::*;

    #[test]
    fn a_front_end_can_share_the_top_directory() {
        for (check, expected) in [("cargo test", "src/a.tsx"), ("npm test", "")] {
            let changed = ["src/a.tsx", "src/main.rs"].map(String::from).into();
            assert_eq!(
                files(&changed, &[Check::plain(check)], &[], |path| path == "package.json").concat(),
                expected
            );
        }
    }

    #[test]
    fn changed_files_are_named_only_if_their_package_has_no_check() {
        let manifests = ["web/package.json", "api/pyproject.toml", "tests/app/package.json"].map(Path::new);
        let changed = [
            "README.md",
            "api/a.py",
            "ios/a.swift",
            "tests/app/a.js",
            "web/README.md",
            "web/src/a.js",
            "website/a.js",
        ];
        for (checks, expected) in [
            ("make test", ""),
            ("npm test", ""),
            (". .venv/bin/activate && python -m pytest", "web/src/a.js"),
            ("pytest && make lint", ""),
            ("[pytest, cd ./web && npm test]", ""),
            ("go test ./...", "api/a.py web/src/a.js"),
            ("[{run: npm test, dir: web}]", "api/a.py"),
            ("[{run: npm test, dir: web, paths: [web, api]}]", ""),
            ("{commands: make test, unchecked: [./web/, ios]}", "ios/a.swift web/src/a.js"),
            ("{commands: [make test, {run: npm test, dir: web}], unchecked: web}", ""),
        ] {
            let settings = CheckSettings::parse(format!("checks: {checks}").as_bytes()).unwrap();
            let all = Vec::from_iter(settings.checks());
            let found = files(&changed.map(String::from).into(), &all, &settings.unchecked, |path| {
                manifests.contains(&path)
            });
            assert_eq!(found.join(" "), expected, "{checks}");
        }
    }
}
