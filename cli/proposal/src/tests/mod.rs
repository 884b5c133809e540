mod bad_input;
mod inputs;
mod previews;
mod reports;
mod revisions;
mod services;
mod suites;
mod translation;
mod updates;

use stratavore_settings::project::{CheckSettings, PreviewSettings, Settings};

use super::*;

const PACKAGE: (&str, &str) = ("package.json", r#"{"scripts": {"test": "jest"}}"#);
const PYTEST: (&str, &str) = ("tests/test_a.py", "def test_a(): pass");
const UNITTEST: &str = "class A(unittest.TestCase): pass";
const PROJECT: (&str, &str) = ("pyproject.toml", "[project]\nname = 'a'");
const WORKFLOW: &str = ".github/workflows/ci.yml";

type Files<'a> = &'a [(&'a str, &'a str)];

fn saved_as(files: Files<'_>, save: impl Fn(&str) -> Vec<u8>) -> Proposal {
    let files = BTreeMap::from_iter(files.iter().copied());
    let proposal =
        Proposal::of(&files.keys().map(ToString::to_string).collect(), &|path| Ok(save(files[path])));
    assert_is_read_back(&proposal);
    assert_is_read_back(&Proposal { port: Some(false), ..proposal.clone() });
    proposal
}

fn assert_is_read_back(proposal: &Proposal) {
    let text = proposal.render("");
    let workspace = Settings::parse(text.as_bytes()).expect(&text);
    let checks = CheckSettings::parse(text.as_bytes()).expect(&text);
    assert!(text.len() < 64 << 10);
    let preview = PreviewSettings::parse(text.as_bytes()).expect(&text);
    assert_eq!(preview.is_some(), !proposal.usable_preview().is_empty(), "{text}");
    assert_eq!(checks.commands, proposal.check_commands(), "{text}");
    let has_inputs = !proposal.inputs.is_empty();
    assert_eq!(workspace.inputs, has_inputs.then(|| Vec::from_iter(proposal.inputs.clone())), "{text}");
    assert_eq!(workspace.env, proposal.shared_variables(), "{text}");
    assert!(
        checks.commands.is_empty() || with_known_failures(&text, &["a".into()].into()).is_some(),
        "{text}"
    );
    assert!(workspace.servers.iter().eq(proposal.servers()), "{text}");
    assert_eq!(checks.not_run, proposal.unrun_suites(), "{text}");
    assert!(
        workspace.setup_commands().iter().map(|step| step.trim()).eq(proposal.setup_commands()),
        "{text}"
    );
}

/// Looks for each text in the file, its Compose file and the notes, with all white space collapsed. `!` negates.
#[track_caller]
fn assert_shows(proposal: &Proposal, expected: &[&str]) {
    let compose = proposal.compose().and_then(|services| services.new_content.clone()).unwrap_or_default();
    let text = format!("{}{compose}notes: {:?}", proposal.render(""), proposal.notes);
    let flat = Vec::from_iter(text.split_whitespace()).join(" ");
    for part in expected {
        assert_eq!(flat.contains(part.trim_start_matches('!')), !part.starts_with('!'), "{part}\n{text}");
    }
}

/// A workflow with one job, from the entries of a YAML mapping in braces.
fn job(entries: &str) -> String {
    format!("on: pull_request\njobs:\n  test: {{{entries}}}\n")
}

/// Also checks that the way in which the files are saved changes nothing.
fn of(files: Files<'_>) -> Proposal {
    let clean = saved_as(files, |text| text.into());
    let recorded = clean.update("").unwrap().text;
    assert_eq!(updates::differences(&recorded, files), "", "{recorded}");
    let windows = |text: &str| format!("\u{feff}{}\r\n\r\n", text.replace('\n', "\r\n"));
    assert_eq!(saved_as(files, |text| windows(text).into()), clean);
    assert_eq!(
        saved_as(files, |text| windows(text).encode_utf16().flat_map(u16::to_le_bytes).collect()),
        clean
    );
    clean
}

fn workflow(commands: &[&str]) -> String {
    let steps = String::from_iter(
        commands.iter().map(|command| format!("      - run: {}\n", serde_json::json!(command))),
    );
    format!("on: [push]\njobs:\n  test:\n    steps:\n{steps}")
}

#[test]
fn the_lock_file_chooses_the_package_manager() {
    let pinned = ("package.json", r#"{"packageManager": "pnpm@9.1.0+sha", "scripts": {"test": "x"}}"#);
    let cases: [(Files<'_>, &str, &str); 13] = [
        (&[PACKAGE], "npm install --no-package-lock", "npm test"),
        (&[PACKAGE, ("package-lock.json", "")], "npm ci", "npm test"),
        (&[PACKAGE, ("yarn.lock", "")], "yarn install --frozen-lockfile", "yarn test"),
        (&[PACKAGE, ("yarn.lock", ""), (".yarnrc.yml", "")], "yarn install --immutable", "yarn test"),
        (
            &[PACKAGE, ("pnpm-lock.yaml", "lockfileVersion: '6.0'")],
            "pnpm@8\npnpm install --frozen-lockfile",
            "pnpm test",
        ),
        (&[pinned, ("package-lock.json", "")], "pnpm@9.1.0\npnpm install --no-lockfile", "pnpm test"),
        (&[PACKAGE, ("bun.lock", "")], "bun install --frozen-lockfile", "bun run test"),
        (&[PROJECT, PYTEST, ("uv.lock", "pytest")], "uv sync --frozen", "uv run --frozen python -m pytest"),
        (&[PROJECT, PYTEST, ("poetry.lock", "")], "poetry install", "poetry run python -m pytest"),
        (
            &[("Cargo.toml", "[workspace]"), ("Cargo.lock", "")],
            "cargo fetch --locked",
            "cargo test --workspace --no-fail-fast",
        ),
        (&[("go.mod", "require a"), ("go.sum", "")], "go mod download", "go test ./..."),
        (
            &[("my app/go.mod", ""), ("docs/package.json", "")],
            "cd 'my app' && go mod download",
            "cd 'my app' && go test ./...",
        ),
        (&[("package.json", "{}"), ("Makefile", "test: all")], "--no-package-lock", "make test"),
    ];
    for (files, setup, test) in cases {
        let proposal = of(files);
        assert!(proposal.setup_commands().join("\n").ends_with(setup), "{files:?}: {proposal:?}");
        assert_eq!(proposal.check_commands(), [test], "{files:?}");
    }
}

#[test]
fn the_needs_of_python_tests_are_found_wherever_they_are_declared() {
    for (file, arguments) in [
        (PROJECT, "-e . pytest"),
        (("pyproject.toml", "[project.optional-dependencies]\ntest = ['pytest']\ndev = []"), "-e '.[test]'"),
        (("pyproject.toml", "[project]\n[dependency-groups]\ndev = ['pytest']"), "-e . --group dev"),
        (
            ("pyproject.toml", "[project]\n[tool.hatch.envs.test]\ndependencies = ['pytest>7']"),
            "-e . 'pytest>7'",
        ),
        (("setup.py", "setup(extras_require={'docs': [], 'tests': []})"), "-e '.[tests]' pytest"),
        (("setup.cfg", "[options.extras_require]\ntesting =\n  mock"), "-e '.[testing]' pytest"),
        (("tox.ini", "[testenv]\ndeps =\n  pytest # new\n  py27: mock\nextras = a, b"), "-e '.[a,b]' pytest"),
        (("requirements/test.txt", "pytest"), "-e . -r requirements/test.txt"),
        (("pytest.ini", "addopts = --cov"), "-e . pytest pytest-cov"),
    ] {
        let setup = of(&[PROJECT, PYTEST, file]).setup_commands();
        assert_eq!(setup.last().unwrap(), &format!(".venv/bin/pip install {arguments}"), "{file:?}");
    }
}

#[test]
fn unittest_is_chosen_only_where_it_finds_every_test() {
    let cases: [(Files<'_>, &str); 6] = [
        (&[("test_a.py", UNITTEST)], "unittest"),
        (&[("tests/test_a.py", UNITTEST)], "unittest discover -s tests"),
        (&[("tests/test_b.py", UNITTEST), PYTEST], "pytest"),
        (&[("a_test.py", UNITTEST)], "pytest"),
        (&[("a/test_a.py", UNITTEST), ("b/test_b.py", UNITTEST)], "pytest"),
        (&[("tests.py", PYTEST.1)], "pytest tests.py"),
    ];
    for (files, runner) in cases {
        assert_eq!(
            of(&[files, &[PROJECT]].concat()).check_commands(),
            [format!(".venv/bin/python -m {runner}")]
        );
    }
}

#[test]
fn destinations_are_the_sources_of_packages_without_their_logins() {
    let lock = "\"resolved\": \"git+ssh://git@github.com/a/b\"\n\"url\": \"https://sponsor.example/\"\n\"resolved\": \"https://*.com/\"";
    let proposal = of(&[
        PACKAGE,
        ("package-lock.json", lock),
        (".npmrc", "@a:registry=https://me:secret@NPM.example:8443/"),
    ]);
    assert_eq!(Vec::from_iter(proposal.destinations.keys()), ["@github", "@npm", "npm.example:8443"]);
    let project = "[project]\nurls.Home = 'https://home.example'\n[[tool.uv.index]]\nurl = 'https://index.example/simple'";
    assert!(of(&[("pyproject.toml", project)]).destinations.keys().eq(["@pypi", "index.example"]));
}

#[test]
fn an_existing_file_keeps_every_line_and_gets_the_sections_that_it_lacks() {
    let proposal = of(&[PACKAGE, ("package-lock.json", "")]);
    for (existing, added) in [
        ("", "workspace:\n  setup: npm ci\nchecks:\n  - npm test\n"),
        ("# ours\nChecks: make", "\nworkspace:\n  setup: npm ci\n"),
        ("workspace:\r\n  setup: make\r\n", "checks:\r\n  - npm test\r\n"),
        ("{workspace: {}, checks: make}", ""),
    ] {
        assert_eq!(proposal.render(existing), [existing, added].concat());
    }
}

#[test]
fn a_file_that_cannot_be_read_is_named() {
    let deep = "[".repeat(100_000);
    for name in ["package.json", "pyproject.toml", "compose.yaml", WORKFLOW, ".devcontainer.json"] {
        for content in ["{ \"a\": [", &deep, &"#".repeat(2 << 20)] {
            let notes = saved_as(&[(name, content)], |text| text.into()).notes;
            assert!(
                notes.iter().any(|note| note.starts_with(&format!("{name} cannot be read"))),
                "{name}: {notes:?}"
            );
        }
    }
}
