//! Generates the schema and the reference page of `.stratavore.yaml`, and checks that the schema agrees with the parser.

use std::process::Command;

use serde_json::{Value, json};
use stratavore_chaos::ran::run;
use stratavore_needs as needs;
use stratavore_settings::project::{CheckSettings, ProjectFile, Settings, schema};

use super::{edit, is_writing, read};

/// All keys below `schema`, each with its path. `[]` stands for an item of a list.
fn keys(path: &str, schema: &Value) -> Vec<(String, Value)> {
    let mut all = Vec::new();
    // The other forms are abbreviations.
    let full = schema["anyOf"].as_array().and_then(|forms| forms.last());
    all.extend(full.into_iter().flat_map(|form| keys(path, form)));
    all.extend(schema.get("items").into_iter().flat_map(|item| keys(&format!("{path}[]"), item)));
    for (name, key) in schema["properties"]
        .as_object()
        .into_iter()
        .flatten()
        .filter(|(_, key)| key["description"].is_string())
    {
        all.push((format!("{path}.{name}"), key.clone()));
        all.extend(keys(&format!("{path}.{name}"), key));
    }
    all
}

/// A value that has the example of every key.
fn example(schema: &Value) -> Option<Value> {
    let of_keys = || {
        schema["properties"]
            .as_object()?
            .iter()
            .map(|(name, key)| Some((name, example(key)?)))
            .collect::<Option<Value>>()
    };
    of_keys()
        .or_else(|| example(schema["anyOf"].as_array()?.last()?))
        .or_else(|| Some(json!([example(schema.get("items")?)?])))
        .or_else(|| schema["examples"].get(0).cloned())
}

#[test]
fn the_page_and_the_schema_are_current() {
    let page = "docs/reference/project-file.md";
    let mut text = read(page).split("\n## `").next().unwrap().to_owned();
    for (section, content) in schema()["properties"].as_object().unwrap() {
        text += &format!("\n## `{section}`\n\n| key | meaning | example |\n|---|---|---|\n");
        // The other servers have the keys of the first.
        let is_repeat =
            |path: &str| ["mysql.", "redis.", "valkey."].iter().any(|server| path.contains(server));
        for (path, key) in keys("", content).into_iter().filter(|(path, _)| !is_repeat(path)) {
            let example = key["examples"].get(0).map(|value| {
                format!("`{}` ", value.to_string().replace("\":", "\": ").replace("\",", "\", "))
            });
            text += &format!(
                "| `{}` | {} | {}|\n",
                &path[1..],
                key["description"].as_str().unwrap(),
                example.unwrap_or_default()
            );
        }
    }
    for (file, generated) in
        [(page, text), ("docs/reference/project-file.schema.json", format!("{:#}\n", schema()))]
    {
        if is_writing() {
            edit(file, |text| *text = generated);
        } else {
            assert!(read(file) == generated, "{file} is out of date; next: make manual");
        }
    }
}

#[test]
fn a_validator_and_the_parser_accept_the_same_files() {
    // The servers share one schema, and each refuses the keys that mean nothing to it.
    let mut full = example(&schema()).unwrap();
    let services = &mut full["workspace"]["services"];
    services["postgres"].as_object_mut().unwrap().remove("root_password");
    services["mysql"].as_object_mut().unwrap().remove("extensions");
    services["mysql"].as_object_mut().unwrap().remove("init_options");
    services["redis"] = json!(7);
    services["valkey"] = json!({"port": 6380});
    // `servers` replaces the keys of a single server.
    let servers = full["preview"].as_object_mut().unwrap().remove("servers");
    let cases = [
        (full, true),
        (json!({"preview": {"servers": servers}}), true),
        (json!({"preview": {"servers": {"web": {"command": "a", "port": 80, "cwd": "b"}}}}), false),
        (json!({"workspace": {"services": {"postgres": {"image": "postgres"}}}}), false),
        (json!({"checks": "ls", "workspace": {"setup": ["a", "b"], "services": "a.yml"}}), true),
        (
            json!({"checks": ["ls", {"run": "ls"}], "workspace": {"tools": {"node": 22}, "env": {"CI": true}}}),
            true,
        ),
        (json!({"checks": [{"dir": "web"}]}), false),
        (json!({"checks": {"rounds": 21}}), false),
        (json!({"checks": {"details": []}}), false),
        (json!({"workspace": {"steps": ["ls"]}}), false),
        (json!({"workspace": {"tools": {"cobol": "85"}}}), false),
        (json!({"workspace": {"registries": [{"type": "npm"}]}}), false),
        (json!({"quotas": {"max_runner": 1}}), false),
        (json!({"check": "ls"}), false),
    ];
    let python =
        needs::require(needs::tool("schemathesis", "schemathesis/installed")).with_file_name("bin/python");
    let script = "import json, sys, jsonschema_rs\nschema, cases = json.loads(sys.argv[1])\n\
        for case, is_valid in cases: assert jsonschema_rs.is_valid(schema, case) == is_valid, case";
    run(Command::new(python).args(["-c", script, &json!([schema(), cases]).to_string()])).ok();
    for (case, is_valid) in cases {
        let text = case.to_string();
        let is_accepted = ProjectFile::parse(&text).is_ok_and(|file| file.warnings.is_empty())
            && Settings::parse(text.as_bytes()).is_ok()
            && CheckSettings::parse(text.as_bytes()).is_ok();
        assert_eq!(is_accepted, is_valid, "{text}");
    }
}
