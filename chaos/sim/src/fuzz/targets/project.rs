//! Fuzzes the readers of `.stratavore.yaml`, which anybody who can commit to a repository can write.

use std::path::{Component, Path};

use stratavore_checkpoint::{CheckSettings, Settings};
use stratavore_settings::project::{NAME, PreviewSettings, ProjectFile};
use tempfile::TempDir;

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "project",
    about: ".stratavore.yaml: no path leaves the tree, no check is empty, and what is shown is printable",
    #[rustfmt::skip]
    form: Form::Text(&[
        "workspace:", "carry:", "inputs:", "setup:", "timeout:", "checks:", "commands:", "rounds:", "quotas:", "claude:", "model:",
        "  ", "\n", "\r\n", ": ", "- ", "&a ", "*a", "<<: ", "null", "-1", "1e999", "\"", "'", "|", "{", "}", "[", "]", "#", "..",
        "/", "\\e", "\\0", "\u{feff}", "99999999999999999999h", "preview:", "command:", "port:", "host:", "secrets:",
    ]),
    run,
    examples,
};

thread_local! {
    static TREE: TempDir = TempDir::new_in("/dev/shm")
        .or_else(|_| TempDir::new())
        .unwrap_or_else(|error| panic!("cannot create a temporary directory: {error}"));
}

fn run(input: &[u8]) -> u64 {
    let file = TREE.with(|tree| {
        std::fs::write(tree.path().join(NAME), input).unwrap_or_else(|error| panic!("{NAME}: {error}"));
        ProjectFile::read(tree.path())
    });
    if let Ok(file) = &file {
        for shown in file.warnings.iter().chain([&file.description, &file.model]) {
            assert!(!shown.contains(char::is_control), "{shown:?}");
        }
    }
    let workspace = Settings::parse(input);
    for pattern in workspace.iter().flat_map(|it| it.carry.iter().chain(it.inputs.iter().flatten())) {
        let stays_inside = |part| matches!(part, Component::Normal(_) | Component::CurDir);
        assert!(Path::new(pattern).components().all(stays_inside), "{pattern:?} leaves the tree");
    }
    let checks = CheckSettings::parse(input);
    for command in checks.iter().flat_map(|checks| &checks.commands) {
        assert!(!command.trim().is_empty(), "an empty check always passes");
    }
    let preview = PreviewSettings::parse(input).ok().flatten();
    if let Some(preview) = &preview {
        assert!(preview.port != 0 && !preview.command.is_empty(), "{preview:?}");
        // The host name goes into request headers.
        assert!(
            preview.host.iter().all(|host| host.bytes().all(|byte| byte.is_ascii_graphic())),
            "{preview:?}"
        );
    }
    file.map_or_else(|why| kind_of(&why), |file| file.warnings.len() as u64)
        ^ u64::from(workspace.is_ok()) << 8
        ^ u64::from(checks.is_ok()) << 9
        ^ u64::from(preview.is_some()) << 10
}

fn examples() -> Vec<Vec<u8>> {
    [
        "project:\n  name: web\n  description: The shop\nquotas:\n  max_runners: 3\nclaude:\n  model: sonnet\n  max_tokens: 4k\n",
        "workspace:\n  carry: [.env, data/*.db]\n  setup: npm ci\n  inputs:\n    - package-lock.json\n  timeout: 20m\n",
        "checks:\n  commands:\n    - make test\n    - cargo fmt --check\n  rounds: 3\n  timeout: 90s\n",
        "checks:\n  commands:\n    - {name: ui, dir: ui, run: npm test, paths: [ui], junit: '*.xml'}\n  known_failures: [a > b]\n",
        "preview:\n  command: npm run dev\n  port: 5173\n  host: shop.test\n  secrets: [KEY]\n  idle: 30m\n",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
