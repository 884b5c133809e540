//! The trees on which a task's checks are tried.

use stratavore_checkpoint::{CheckSettings, Comparison, Sides, Variant};

use crate::world::World;

/// Writes each variant into a directory of its name, as a host does on which the session has not begun.
fn compare(base: &str, work: &str, is_published: bool) -> (World, Comparison) {
    let mut world = World::new(&format!("git init -q; {base}; save first"));
    let base_tip = is_published.then(|| world.sh("a", "git rev-parse HEAD"));
    let first = world.take("a").checkpoint;
    world.sh("a", work);
    let sides = Sides { first, last: world.take("a").checkpoint, base_tip };
    let vault = world.fetch(world.new_vault());
    let checks = CheckSettings { commands: vec!["npm test".into()], ..CheckSettings::default() };
    let comparison = vault.compare(&sides, &checks).unwrap();
    for (variant, overlay) in &comparison.overlays {
        vault
            .restore_variant(&sides.last, overlay, &(&world.at(&format!("{variant:?}"))).into(), None)
            .unwrap();
    }
    (world, comparison)
}

fn in_each(world: &World, script: &str) -> [String; 4] {
    Variant::ALL.map(|variant| world.sh(&format!("{variant:?}"), &format!("echo $({script})")))
}

#[test]
fn g8_each_variant_has_exactly_its_files_and_a_clean_status() {
    let base = "mkdir tests dir; echo old | tee app tests/a tests/gone dir/f file >/dev/null";
    let work = "rm -r dir file tests/gone; mkdir file; ln -s tests dir; echo new | tee app tests/a tests/b file/f pytest.ini; save work";
    for is_published in [false, true] {
        let (world, comparison) = compare(base, work, is_published);
        assert_eq!(
            in_each(&world, "git status -s; grep -r . --exclude-dir=.git | LC_ALL=C sort"),
            [
                "app:new file/f:new pytest.ini:new tests/a:new tests/b:new",
                "app:old dir/f:old file:old tests/a:old tests/gone:old",
                "app:old dir/f:old file:old tests/a:new tests/b:new",
                "app:new file/f:new tests/a:old tests/gone:old",
            ]
        );
        assert_eq!(
            [comparison.edited, comparison.added],
            [["tests/a", "tests/gone"], ["pytest.ini", "tests/b"]]
        );
        assert_eq!(comparison.base_tree, world.sh("a", "git rev-parse HEAD^^{tree}"));
    }
}

#[test]
fn g8_what_a_commit_lacks_is_not_tried_with_it() {
    let base = "echo 'local*' >.gitignore; echo 'workspace: {carry: [\"local*\"]}' >.stratavore.yaml; echo old | tee a b local";
    let work = "git update-index --assume-unchanged a; git update-index --skip-worktree b; echo new | tee a b c local local2; save work";
    assert_eq!(in_each(&compare(base, work, true).0, "cat *")[0], "old old new old");
}

#[test]
fn new_empty_directories_are_in_no_variant() {
    for is_published in [false, true] {
        let (world, _) = compare(
            "mkdir old; touch a",
            "mkdir -p new/deep old/deep; rm a; mkdir a; save work",
            is_published,
        );
        assert_eq!(in_each(&world, "git status -s; ls -F"), ["old/", "a old/", "a old/", "old/"]);
    }
}

#[test]
fn the_old_settings_of_a_test_runner_go_with_the_new_dependencies() {
    let files = |word: &str| {
        format!(
            r#"echo '{{"dependencies": {{"a": "{word}"}}, "scripts": {{"test": "npm run all {word}", "all": "node run.js"}}}}' >package.json
        printf '[project]\na = "{word}"\n[tool.pytest.ini_options]\nb = "{word}"\n' >pyproject.toml
        echo {word} | tee run.js requirements-test.txt; printf '#[test]\n{word}' >lib.rs; printf '>>> a\n{word}' >lib.py"#
        )
    };
    let (world, comparison) = compare(&files("old"), &files("new"), false);
    let [_, _, new_tests, old_tests] =
        in_each(&world, "grep -ohE 'old|new' package.json pyproject.toml requirements-test.txt run.js");
    assert_eq!([new_tests, old_tests], ["old old old old old old", "new old new old new old"]);
    assert_eq!(comparison.dependencies, ["package.json", "pyproject.toml", "requirements-test.txt"]);
    assert_eq!(comparison.edited_inline_tests, ["lib.py", "lib.rs"]);
}

#[test]
fn inline_rust_tests_and_new_dependencies_are_tried_on_the_base() {
    let files = |word: &str| {
        format!(
            r"printf 'fn {word}() {{}}\n#[cfg(test)]\nmod tests {{\n#[test]\nfn {word}() {{}}\n}}\n' >lib.rs; echo {word} >Cargo.toml"
        )
    };
    let (world, _) = compare(&files("old"), &files("new"), false);
    assert_eq!(
        in_each(&world, "grep -ohE 'old|new' lib.rs Cargo.toml"),
        ["new new new", "old old old", "old new new", "new old new"]
    );
}

#[test]
fn only_ordinary_new_test_files_spare_the_run_of_the_old_tests() {
    for (work, is_spared) in [
        ("touch test_b.py", true),
        ("touch conftest.py", false),
        ("echo 'it.only(' >b.test.js", false),
        ("echo >>test_a.py", false),
    ] {
        let overlays = compare("touch test_a.py", work, false).1.overlays;
        assert_eq!(overlays[&Variant::OldTests] == overlays[&Variant::Change], is_spared, "{work}");
    }
}

#[test]
fn g8_uncommitted_work_is_tried_as_the_commit_that_a_pull_makes() {
    let base = "echo old | tee a gone staged; echo built >.gitignore";
    let work = "git config filter.x.clean 'touch ran'; echo 'new filter=x' >.gitattributes
        rm gone; echo new | tee a new staged built; git add staged";
    let (world, _) = compare(base, work, false);
    let [change, base, ..] =
        in_each(&world, "git -c filter.x.clean= status -s; git ls-tree --name-only HEAD; ls");
    assert_eq!(change, ".gitattributes .gitignore a new staged a new staged");
    assert_eq!(base, ".gitignore a gone staged a gone staged");
}

#[test]
fn g8_every_changed_file_is_accounted_for() {
    let base = r"mkdir web; echo old | tee tsconfig.json web/vite.config.js knip.json README.md app.py
        printf '[project]\n[tool.ruff]\n' >pyproject.toml";
    for (work, edited, unrecognised) in [
        (
            "echo new | tee README.md app.py; mkdir new; echo {} >new/tsconfig.json; echo [tool.ruff] >new/pyproject.toml",
            "",
            "",
        ),
        (
            "echo new | tee tsconfig.json web/vite.config.js web/.eslintignore",
            "tsconfig.json web/vite.config.js web/.eslintignore",
            "",
        ),
        ("echo 'ignore = 1' >>pyproject.toml", "pyproject.toml", ""),
        ("echo [tool.deptry] >>pyproject.toml; echo new >knip.json", "", "knip.json pyproject.toml"),
    ] {
        let (_, found) = compare(base, work, false);
        let is_tried = found.overlays[&Variant::OldTests] != found.overlays[&Variant::Change];
        assert_eq!(
            [[found.edited, found.added].concat().join(" "), found.unrecognised.join(" ")],
            [edited, unrecognised]
        );
        assert_eq!(is_tried, !edited.is_empty(), "{work}");
    }
}

#[test]
fn a_moved_test_is_no_edit_and_automation_is_always_named() {
    for (work, edited, automation) in [
        ("mv tests/test_a.py tests/unit", "", ""),
        ("mv tests/test_a.py tests/unit/test_b.py; echo more >>tests/unit/test_b.py", "", ""),
        ("sed 1d tests/test_a.py >tests/unit/test_a.py; rm tests/test_a.py", "tests/test_a.py", ""),
        ("mv tests/test_a.py old.py", "tests/test_a.py", ""),
        ("rm .gitlab-ci.yml; echo 'checks: x' >.stratavore.yaml", "", ".gitlab-ci.yml .stratavore.yaml"),
    ] {
        let mut world = World::new(
            "git init -q; mkdir -p tests/unit; seq 50 >tests/test_a.py; echo ci >.gitlab-ci.yml; save first",
        );
        let first = world.take("a").checkpoint;
        world.sh("a", work);
        let last = world.take("a").checkpoint;
        let found = world.vault.test_changes(&first, &last, &CheckSettings::default(), &[]).unwrap();
        assert_eq!([found.edited.join(" "), found.automation.join(" ")], [edited, automation], "{work}");
    }
}
