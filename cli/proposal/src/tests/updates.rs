use stratavore_settings::project::Sources;

use super::*;

const CI: &str = "on: pull_request
jobs:
  test:
    steps:
      - uses: actions/setup-node@v4
        with: {node-version: 20}
      - run: npm ci
      - run: npx eslint .
      - run: npm test
";
const CONTRACT: &str = "  contract: {steps: [{run: npm ci}, {run: npx mocha contract}]}\n";
const E2E: &str = "  e2e: {steps: [{run: docker compose up --exit-code-from api}]}\n";

fn with_ci(ci: &str) -> Proposal {
    of(&[PACKAGE, (WORKFLOW, ci)])
}

pub(super) fn differences(file: &str, files: Files<'_>) -> String {
    let files = BTreeMap::from_iter(files.iter().copied());
    let paths = files.keys().map(ToString::to_string).collect();
    outdated(file.as_bytes(), &paths, &|path| Ok(files[path].into())).join("; ")
}

/// Also checks that the result is current and stays as it is. See [`assert_shows`] for `expected`.
#[track_caller]
fn assert_updates(file: &str, files: Files<'_>, expected: &[&str]) -> String {
    let proposal = of(files);
    let Update { text, changes } = proposal.update(file).expect(file);
    assert_eq!(differences(&text, files), "", "{text}");
    assert!(Sources::parse(text.as_bytes()).unwrap().is_some(), "{text}");
    assert_eq!(proposal.update(&text), Ok(Update { text: text.clone(), changes: Vec::new() }));
    let shown = format!("{}changes: {changes:?}", text.split("sources:").next().unwrap());
    let flat = Vec::from_iter(shown.split_whitespace()).join(" ");
    for part in expected {
        assert_eq!(flat.contains(part.trim_start_matches('!')), !part.starts_with('!'), "{part}\n{shown}");
    }
    text
}

#[test]
fn a_further_database_and_a_new_hook_are_noticed() {
    let matrix =
        |all: &str| job(&format!("strategy: {{matrix: {{db: [{all}]}}}}, steps: [{{run: npm test}}]"));
    let (one, two) = (matrix("sqlite"), matrix("sqlite, mysql"));
    let file = with_ci(&one).update("").unwrap().text;
    let file =
        assert_updates(&file, &[PACKAGE, (WORKFLOW, &two)], &["suite: ci.yml, job test (tests with mysql)"]);
    assert_updates(&file, &[PACKAGE, (WORKFLOW, &one)], &["!suite:", "- npm test"]);

    let (path, hooks) =
        (".pre-commit-config.yaml", "ci: {}\nrepos: [{repo: a, rev: v1, hooks: [{id: typos}]}]");
    let file = of(&[PACKAGE, (path, hooks)]).update("").unwrap().text;
    assert_eq!(differences(&file, &[PACKAGE, (path, &hooks.replace("v1", "v2"))]), "");
    let more = hooks.replace("{id: typos}", "{id: typos}, {id: actionlint}");
    assert_updates(
        &file,
        &[PACKAGE, (path, &more)],
        &["suite: the hooks of pre-commit.ci", "yaml has changed"],
    );
    assert_updates(&file, &[PACKAGE], &["!suite:"]);
}

#[test]
fn only_a_change_of_gates_or_versions_makes_a_file_outdated() {
    let file = with_ci(CI).update("").unwrap().text;
    let edited = |old, new| CI.replace(old, new);
    let other = ".github/workflows/other.yml";
    let on_pull = |steps: &str| format!("on: pull_request\njobs: {{chore: {{steps: [{steps}]}}}}");
    for (path, content, expected) in [
        (WORKFLOW, format!("# why\n{CI}").replace('\n', "\r\n"), ""),
        (WORKFLOW, edited("@v4", "@v5"), ""),
        (WORKFLOW, edited("  test:", "  verify:"), ""),
        (WORKFLOW, edited("npm ci", "npm ci --no-audit"), ""),
        (WORKFLOW, edited("run: npm test", "{name: Tests, run: 'npm  test # all'}"), ""),
        ("package.json", r#"{"scripts": {"test": "jest"}, "dependencies": {"left": "2"}}"#.into(), ""),
        ("package-lock.json", "{}".into(), ""),
        (other, on_pull("{uses: actions/labeler@v5}"), ""),
        (other, on_pull("{run: gh pr merge --auto}"), ""),
        (
            other,
            "on: {schedule: [cron: '0 0 * * *']}\njobs: {test: {steps: [run: npx mocha slow]}}".into(),
            "",
        ),
        (other, "on: {push: {tags: [v*]}}\njobs: {ship: {steps: [run: npm publish]}}".into(), ""),
        (WORKFLOW, [CI, CONTRACT].concat(), "ci.yml now runs `npx mocha contract`"),
        (WORKFLOW, [CI, E2E].concat(), "ci.yml now runs the job e2e"),
        (other, on_pull("{run: npx tsc --noEmit}"), "other.yml now runs `npx tsc --noEmit`"),
        (WORKFLOW, edited("version: 20", "version: 22"), ".github/workflows/ci.yml now asks for node 22"),
        (
            WORKFLOW,
            edited("npm ci", "npm ci --force"),
            "CI now installs with `npm ci --force`; CI no longer installs with `npm ci`",
        ),
        (".nvmrc", "20.3.1".into(), ".nvmrc now asks for node 20.3.1"),
        (WORKFLOW, edited("      - run: npx eslint .\n", ""), "ci.yml no longer runs `npx eslint .`"),
        (
            WORKFLOW,
            edited("eslint .", "eslint src"),
            "ci.yml now runs `npx eslint src`; ci.yml no longer runs `npx eslint .`",
        ),
    ] {
        assert_eq!(differences(&file, &[PACKAGE, (WORKFLOW, CI), (path, &content)]), expected, "{content}");
    }
    assert_eq!(differences(&file, &[PACKAGE, (other, CI)]), "");
    assert_eq!(differences("checks: make", &[PACKAGE, (WORKFLOW, CI)]), "");
    assert!(differences("sources: {gates: [a]}", &[]).starts_with("line 1: sources.gates is invalid"));
}

#[test]
fn a_workflow_that_cannot_be_read_removes_no_check() {
    let file = with_ci(CI).update("").unwrap().text;
    assert!(
        differences(&file, &[PACKAGE, (WORKFLOW, "jobs: [")])
            .starts_with(&format!("{WORKFLOW} cannot be read"))
    );
    assert!(matches!(with_ci("jobs: [").update(&file), Err(UpdateError::Unreadable(_))));
}

#[test]
fn a_change_of_another_ci_system_asks_for_a_new_repair() {
    let file = of(&[PACKAGE, ("Jenkinsfile", "sh 'a'")]).with_record("checks: repaired").unwrap();
    assert_eq!(differences(&file, &[PACKAGE, ("Jenkinsfile", "// why\n\n  sh 'a'")]), "");
    let changed = [PACKAGE, ("Jenkinsfile", "sh 'b'")];
    assert_eq!(differences(&file, &changed), "Jenkinsfile has changed");
    assert_updates(&file, &changed, &["- repaired not_run: - suite: the tests of Jenkinsfile"]);
}

#[test]
fn an_update_changes_only_what_ci_has_changed() {
    let first = with_ci(CI).update("").unwrap().text;
    let repaired = first.replacen("- npm test", "- TZ=UTC npx jest -i # repaired", 1);
    let without_lint = first.replacen("  - npx eslint .\n", "", 1);
    let own_version = first.replacen("node: \"20\"", "node: \"21\"", 1);
    let with_e2e = with_ci(&[CI, E2E].concat()).update("").unwrap().text;
    let python = "  api: {steps: [{run: pip install tool}, {run: pytest api}]}\n";
    let cases: [(&str, String, &[&str]); 10] = [
        (
            &first,
            [CI, CONTRACT].concat(),
            &["- npm test - npx mocha contract", "it is added as a check", "setup: npm ci checks"],
        ),
        (&repaired, [CI, CONTRACT].concat(), &["-i # repaired - npx mocha contract", "!npm test"]),
        (&without_lint, [CI, CONTRACT].concat(), &["- npx mocha contract", "!eslint"]),
        (&first, [CI, E2E].concat(), &["not_run: - suite: ci.yml, job e2e reason: needs Docker"]),
        (&with_e2e, CI.into(), &["- npm test # Left out", "!suite:", "under not_run is removed"]),
        (
            &first,
            [CI, python].concat(),
            &["setup: - npm ci - pip install tool", "python: \"3\"", "- pytest api"],
        ),
        (&first, CI.replace("eslint .", "eslint src"), &["- npm test - npx eslint src changes"]),
        (
            &repaired,
            CI.replace("npm test", "npx jest all"),
            &["# repaired - npx jest all", "remove its check yourself"],
        ),
        (
            &first,
            CI.replace("version: 20", "version: 22"),
            &["node: \"22\" # .github", "the version is updated"],
        ),
        (
            &own_version,
            CI.replace("version: 20", "version: 22"),
            &["node: \"21\"", "stays unless you change it"],
        ),
    ];
    for (file, ci, expected) in cases {
        assert_updates(file, &[PACKAGE, (WORKFLOW, &ci)], expected);
    }
}

#[test]
fn the_version_of_a_database_is_followed() {
    for keys in ["", ", env: {POSTGRES_USER: app}"] {
        let ci = |tag| {
            job(&format!("services: {{db: {{image: 'postgres:{tag}'{keys}}}}}, steps: [{{run: npm test}}]"))
        };
        let file = with_ci(&ci(15)).update("").unwrap().text;
        assert_updates(
            &file,
            &[PACKAGE, (WORKFLOW, &ci(16))],
            &[": \"16\"", "!15", "now asks for postgres 16"],
        );
    }
}

#[test]
fn each_layout_keeps_its_comments_and_its_meaning() {
    let ci = [CI, CONTRACT, E2E].concat().replace("version: 20", "version: 22");
    for checks in [
        "checks: npm test # ours",
        "Checks: [npm test, 'echo \"a, # b\"', \"it's\"] # ours",
        "checks:\n  [\n    npm test, # ours\n    {run: a, paths: [b, c]},\n  ]",
        "checks:\n- npm test\n# ours\n- run: a\n  dir: b",
        "checks: | # ours\n  a\n\n  npm test",
        "checks: {commands: npm test, not_run: [old], rounds: 2} # ours",
        "checks:\n    not-run: []\n    commands:\n    - npm test\n    # ours\n    waived: [x]",
        "checks:\n  not_run:\n    - old\n  commands: [npm test] # ours",
    ] {
        for line_end in ["\n", "\r\n"] {
            let own = format!(
                "---\nworkspace: {{tools: {{node: 20, python: 3.10}}}}\n\n{checks}\n\n# limits\nquotas: {{}}"
            );
            let file = with_ci(CI).with_record(&own.replace('\n', line_end)).expect(&own);
            let expected = [
                "CI=true npx mocha contract",
                "suite: ci.yml, job e2e",
                "node: \"22\"",
                "python: 3.10",
                "# ours",
                "# limits quotas: {}",
            ];
            let text = assert_updates(&file, &[PACKAGE, (WORKFLOW, &ci)], &expected);
            assert_eq!(text.matches(line_end).count(), text.matches('\n').count());
            let [old, new] = [&file, &text].map(|text| CheckSettings::parse(text.as_bytes()).unwrap());
            assert!(
                new.commands.starts_with(&old.commands) && new.not_run.starts_with(&old.not_run),
                "{text}"
            );
        }
    }
    let file = with_ci(CI).with_record("x: &all [a]\nworkspace: {}\nchecks: {<<: {commands: *all}}").unwrap();
    let Err(error) = with_ci(&ci).update(&file) else { panic!("{:?}", with_ci(&ci).update(&file)) };
    assert!(error.to_string().contains("npx mocha contract"), "{error}");
}

#[test]
fn a_file_without_a_record_is_compared_itself_and_gets_one() {
    let ci = CI.replace("node-version: 20", "node-version-file: .nvmrc");
    let old = "workspace:\n  tools:\n    node: \"20\" # .nvmrc\n  env: {CI: 'true'}\n  setup: npm ci\nchecks:\n  - npx eslint .\n  - npm test\n";
    let with_contract = [&ci, CONTRACT].concat();
    let named = old.replace("- npm test", "- {name: 'ci.yml, job test', run: npx jest}");
    let cases: [(&str, &str, &str, &[&str]); 7] = [
        (old, &ci, "20", &["node: .nvmrc", "- npm test changes", "no valid record", "!now runs"]),
        (
            old,
            &with_contract,
            "22",
            &["node: .nvmrc", "- npm test - npx mocha contract", ".nvmrc now asks for node 22"],
        ),
        (&old.replace(" # .nvmrc", ""), &ci, "22", &["node: \"20\"", "stays unless you change it"]),
        (&old.replace("- npx eslint", "# - npx eslint"), &ci, "20", &["- npm test - npx eslint ."]),
        (&old.replace("npm test", "TZ=UTC npm test -- -i"), &ci, "20", &["!now runs"]),
        (&named, &ci, "20", &["!npm test"]),
        (&format!("{old}sources: nonsense\n"), &with_contract, "20", &["- npx mocha contract"]),
    ];
    for (file, ci, version, expected) in cases {
        assert_updates(file, &[PACKAGE, (WORKFLOW, ci), (".nvmrc", version)], expected);
    }
}

#[test]
fn a_new_gate_that_fails_or_does_not_fit_is_listed_and_the_old_checks_stay() {
    let mut proposal = with_ci(&job("steps: [{run: npx mocha api}]"));
    proposal.extends_checks = true;
    let own = "workspace: {setup: make}\nchecks: make test\n";
    let tried = CheckSettings::parse(proposal.update(own).unwrap().text.as_bytes()).unwrap().commands;
    assert_eq!(tried, ["make test", "CI=true npx mocha api"]);
    let smaller = proposal.without(&proposal.own_commands(&tried[1..], &Variables::new())).unwrap();
    let full = format!("checks: [{}]", ["a"; CHECKS_MAX].join(", "));
    for (update, count) in [(smaller.update(own), 1), (proposal.update(&full), CHECKS_MAX)] {
        let checks = CheckSettings::parse(update.unwrap().text.as_bytes()).unwrap();
        assert_eq!((checks.commands.len(), &checks.not_run[0].suite[..]), (count, "ci.yml, job test"));
    }
}

#[test]
fn a_version_file_is_read_as_people_save_it_or_its_fault_is_named() {
    let cases: [(Tool, &str, &[u8], &str, &str); 20] = [
        (Tool::Node, ".nvmrc", b"22", "22", ""),
        (Tool::Node, "./web/.nvmrc", b"\xef\xbb\xbfv22.14.0\r\n", "22.14.0", ""),
        (Tool::Node, "web\\.node-version", b"\xff\xfe2\x002\x00\r\x00\n\x00", "22", ""),
        (Tool::Node, ".nvmrc", b"# caf\xe9\n\n  V22 # for groupBy\n", "22", ""),
        (Tool::Node, ".nvmrc", b"lts/*\n", ">=22", ""),
        (Tool::Node, ".nvmrc", b"lts/Iron", "20", ""),
        (Tool::Node, "package.json", br#"{"engines": {"node": "^20 || ^22"}}"#, "^20 || ^22", ""),
        (Tool::Node, ".tool-versions", b"python 3.12.1\r\nnodejs\t22.1.0 20.0.0 # both\r\n", "22.1.0", ""),
        (Tool::Python, ".python-version", b"3.10\n3.9\n", "3.10", ""),
        (Tool::Python, "mise.toml", b"[tools]\npython = {version = '3.13'}", "3.13", ""),
        (Tool::Ruby, ".ruby-version", b"ruby-3.3.4\n", "3.3.4", ""),
        (Tool::Java, ".tool-versions", b"java temurin-21.0.2+13", "21", ""),
        (Tool::Rust, "rust-toolchain.toml", b"[toolchain]\nchannel = \"stable\"", "*", ""),
        (Tool::Node, ".nvmrc", b"lts/-1", "*", ".nvmrc: cannot use `lts/-1`"),
        (Tool::Node, ".nvmrc", b"<<<<<<< HEAD\n20", "*", ".nvmrc: cannot use `<<<<<<< head`"),
        (Tool::Node, ".nvmrc", b"# later\n", "*", ".nvmrc names no version of node"),
        (Tool::Node, "package.json", b"{\"engines\": ", "*", "package.json cannot be read"),
        (Tool::Go, ".tool-versions", b"nodejs 22", "*", ".tool-versions names no version of go"),
        (Tool::Python, ".python-version", b"pypy3.10", "*", ".python-version: cannot use `pypy3.10`"),
        (Tool::Python, "gone/.python-version", b"3.12", "*", "gone/.python-version cannot be read"),
    ];
    for (tool, path, content, version, cause) in cases {
        let mut settings =
            Settings::parse(format!("workspace: {{tools: {{{}: '{path}'}}}}", tool.key()).as_bytes())
                .unwrap();
        let read = |path: &str| {
            if path.starts_with("gone") {
                Err(std::io::ErrorKind::NotFound.into())
            } else {
                Ok(content.into())
            }
        };
        read_version_files(&mut settings, &read);
        let problem = settings.version_files[&tool].problem.clone().unwrap_or_default();
        assert_eq!(
            (settings.tools[&tool].to_string(), problem.is_empty()),
            (version.into(), cause.is_empty()),
            "{path}: {problem}"
        );
        assert!(problem.starts_with(cause), "{problem}");
    }
    for (path, cause) in
        [("../.nvmrc", "inside the tree"), ("/.nvmrc", "inside the tree"), (".nvmr", "these files: .nvmrc,")]
    {
        let error =
            Settings::parse(format!("workspace: {{tools: {{node: {path}}}}}").as_bytes()).unwrap_err();
        assert!(error.why.contains(cause), "{error}");
    }
}

#[test]
fn an_update_follows_the_installation_steps_of_ci_and_keeps_other_steps() {
    let first = with_ci(CI).update("").unwrap().text;
    let with_own_step = first.replacen("setup: npm ci", "setup:\n    - npm ci\n    - ./mine", 1);
    let edited = first.replacen("setup: npm ci", "setup: npm ci --mine", 1);
    let forced = CI.replace("npm ci", "npm ci --force");
    let generating = CI.replace("- run: npm ci", "- run: npm ci\n      - run: npm install -g left-pad");
    for (file, ci, expected) in [
        (&first, &forced, &["setup: - npm ci --force", "!- npm ci -  ", "its step is removed"][..]),
        (&with_own_step, &forced, &["setup: - npm ci --force - ./mine"]),
        (&with_own_step, &generating, &["- npm ci", "left-pad", "- ./mine", "it is added to the setup"]),
        (&edited, &forced, &["- npm ci --force - npm ci --mine", "remove its step yourself"]),
    ] {
        assert_updates(file, &[PACKAGE, (WORKFLOW, ci)], expected);
    }
}

#[test]
fn a_file_of_a_project_without_tests_is_outdated_once_it_has_some() {
    let file = of(&[("README.md", "")]).with_record("").unwrap();
    assert_eq!(differences(&file, &[("README.md", "")]), "");
    assert_eq!(differences(&file, &[PACKAGE]), "the repository now has tests");
    assert!(assert_updates(&file, &[PACKAGE], &[]).contains("npm test"));
}

#[test]
fn what_ci_only_repeats_is_not_added() {
    let own = [(".nvmrc", "20"), ("web/package.json", r#"{"scripts": {"build": "vite build"}}"#), PACKAGE];
    let before = "on: pull_request\njobs: {test: {steps: [run: npm ci, run: npm test]}}";
    let file = of(&[&own[..], &[(WORKFLOW, before)]].concat()).update("").unwrap().text;
    let after = CI.replace("npx eslint .", "npm --prefix web run build");
    let files = [&own[..], &[(WORKFLOW, after.as_str())]].concat();
    assert_updates(&file, &files, &["node: .nvmrc", "run: npm run build", "!- npm --prefix web run build"]);
}
