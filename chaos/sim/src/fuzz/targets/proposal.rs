//! Fuzzes what `stratavore init` reads of a repository.

use std::collections::BTreeMap;

use stratavore_checkpoint::{CheckSettings, Settings};
use stratavore_proposal::Proposal;

use crate::fuzz::{Form, Target};

pub(super) const TARGET: Target = Target {
    name: "proposal",
    about: "the files of a repository: a host reads exactly the proposed commands from the file that `init` writes",
    #[rustfmt::skip]
    form: Form::Text(&[
        "\n=== ", "package.json\n", "uv.lock\n", "yarn.lock\n", "a b/", "\n", "\r\n", "  ", ": ", " #", "- ", "&a ", "*a", "\"", "'",
        "\\n", "\\u0000", "\u{85}", "{", "}", "[", "]", "$", " && ", "cd ", "://", "@", "test", "lint", "true", "--features",
        "${{ ", " }}", "matrix.", "secrets.", "if: ", "uses: ./", "extends: ", "include: ", "export ", "<<", "(", ")", ";",
    ]),
    run,
    examples,
};

/// Each file begins with a line `=== PATH`.
fn run(input: &[u8]) -> u64 {
    let text = String::from_utf8_lossy(input);
    let files = BTreeMap::from_iter(text.split("\n=== ").filter_map(|file| file.split_once('\n')));
    let proposal =
        Proposal::of(&files.keys().map(ToString::to_string).collect(), &|path| Ok(files[path].into()));
    let written = proposal.render("");
    let commands = proposal.check_commands();
    assert_eq!(CheckSettings::parse(written.as_bytes()).map(|read| read.commands), Ok(commands), "{written}");
    let setup = Settings::parse(written.as_bytes())
        .map(|read| Vec::from_iter(read.setup_commands().iter().map(|step| step.trim().to_owned())));
    assert_eq!(setup.map_err(|error| error.to_string()), Ok(proposal.setup_commands()), "{written}");
    let recorded = proposal.update("").map(|update| update.text);
    assert!(recorded.is_ok(), "{recorded:?}\n{written}");
    let counts =
        [proposal.setup.len(), proposal.checks.len(), proposal.destinations.len(), proposal.notes.len()];
    counts.iter().fold(0, |kind, count| kind * 8 + *count as u64)
}

fn examples() -> Vec<Vec<u8>> {
    [
        r#"package.json
{"packageManager": "pnpm@9", "scripts": {"test": "jest", "lint:js": "eslint"}}
=== .npmrc
registry=https://npm.example:8443/
=== .github/workflows/ci.yml
on: push
jobs:
  test:
    env: {DB: x}
    services: {db: {image: postgres, ports: [5432], env: {A: b}, options: --health-cmd ready}}
    steps: [{run: pnpm lint:js}]"#,
        r#"pyproject.toml
[project.optional-dependencies]
test = ["pytest"]
=== tox.ini
[testenv]
deps =
  mock>1
extras = a, b
=== tests.py
=== compose.yaml
services: {app: {build: .}, db: {image: a.example/db, ports: [1]}}"#,
        r#"app/Cargo.toml
[workspace]
=== .gitlab-ci.yml
test: {script: [cd app, cargo clippy -- -D warnings, cargo test --features a]}
=== .devcontainer.json
{"features": {"a/docker-in-docker": {}}, "dockerComposeFile": "compose.yaml"}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .into()
}
