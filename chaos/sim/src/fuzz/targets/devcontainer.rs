//! Fuzzes the reader of `devcontainer.json`, which may choose nothing of the host (rule X6 in docs/internals/protocol.md).

use std::path::{Component, Path};

use serde_json::Value;
use stratavore_agent::sans_io::parse_devcontainer;

use crate::fuzz::{Form, Target, kind_of};

pub(super) const TARGET: Target = Target {
    name: "devcontainer",
    about: "devcontainer.json: a build reads only the tree, and features get no variable of the host",
    #[rustfmt::skip]
    form: Form::Text(&[
        "\"image\":", "\"build\":", "\"dockerfile\":", "\"context\":", "\"features\":", "{", "}", "[", "]", ",", "\"", "//", "/*",
        "*/", "\n", "..", "/", "$", "${", "localEnv:", "${localEnv:A}", "${localWorkspaceFolder}", "\\u0024", "null", "1e999",
    ]),
    run,
    examples,
};

fn run(input: &[u8]) -> u64 {
    let files = [(".devcontainer/devcontainer.json".into(), String::from_utf8_lossy(input).into())];
    let file = match parse_devcontainer(&files.into(), Path::new("/workspace/web")) {
        Ok(file) => file,
        Err(error) => return kind_of(&error.to_string()),
    };
    for path in file.build.iter().flat_map(|build| [&build.dockerfile, &build.context]) {
        let is_inside = Path::new(path).components().all(|part| matches!(part, Component::Normal(_)));
        assert!(is_inside, "{path:?} leaves the tree");
    }
    // The program that installs features runs on the host, and replaces the variables in what it is given.
    let features = Value::Object(file.features);
    assert!(!has_variable(&features), "{features}");
    let marks = features.to_string().matches(['$', '{']).count().min(8);
    u64::from(file.build.is_some()) ^ (marks as u64) << 1
}

fn has_variable(value: &Value) -> bool {
    match value {
        Value::String(text) => text.contains("${"),
        Value::Array(items) => items.iter().any(has_variable),
        Value::Object(fields) => fields.values().any(has_variable),
        _ => false,
    }
}

fn examples() -> Vec<Vec<u8>> {
    [
        r#"{"image": "node:22", /* tools */ "features": {"ghcr.io/a/b:1": {"token": "${localEnv:TOKEN}"}},}"#,
        r#"{"build": {"dockerfile": "Dockerfile", "context": "..", "args": {"A": "${localEnv:HOME:none}"}}}"#,
        r#"{"image": "a", "remoteEnv": {"PATH": "${containerEnv:PATH}:/x"}, "postCreateCommand": {"a": ["make", "it's"]}}"#,
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
