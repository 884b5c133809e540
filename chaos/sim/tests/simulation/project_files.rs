//! Checks that each `.stratavore.yaml` recorded in `chaos/releases` keeps its meaning. It is here because this crate already
//! links all readers of that file for fuzzing.

use std::fs;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use stratavore_checkpoint::{CheckSettings, Settings};
use stratavore_settings::project::{NAME, PreviewSettings, ProjectFile};
use stratavore_settings::quotas::Quota;

/// Set by `make record`. A meaning that is already recorded is never replaced.
const RECORD_VARIABLE: &str = "STRATAVORE_RECORD_PROJECT_FILES";

/// The records use these names, so they stay the same when the readers' types change.
fn meaning(content: &[u8]) -> Value {
    let tree = tempfile::tempdir().unwrap();
    fs::write(tree.path().join(NAME), content).unwrap();
    let project = ProjectFile::read(tree.path()).unwrap();
    let workspace = Settings::read(tree.path()).unwrap();
    let checks = CheckSettings::parse(content).unwrap();
    let preview = PreviewSettings::parse(content).unwrap();
    let mut added = added_in_fifth_release(&project, &workspace, &checks, preview.as_ref());
    added.extend(added_in_sixth_release(&workspace, &checks, preview.as_ref()));
    let mut meaning = json!({
        "project": {"name": project.name, "description": project.description},
        "quotas": {
            "runners": project.quota(Quota::Runners), "cpu_milli": project.quota(Quota::Cpu),
            "memory_bytes": project.quota(Quota::Memory), "tokens_per_day": project.quota(Quota::TokensPerDay),
        },
        "claude": {"model": project.model, "max_tokens": project.max_tokens},
        "workspace": {
            "carry": workspace.carry, "setup": workspace.setup, "inputs": workspace.inputs, "refresh": workspace.refresh,
            "secrets": workspace.secrets, "timeout_seconds": workspace.timeout.map(|time| time.as_secs()),
            "services": workspace.services.map(|services| json!({"files": services.files, "only": services.only})),
            "devcontainer": workspace.devcontainer,
        },
        "checks": {
            "commands": checks.commands, "rounds": checks.rounds, "timeout_seconds": checks.timeout.map(|time| time.as_secs()),
            "protect": checks.protect, "tests": checks.tests,
        },
    });
    // An unused key is left out, so the earlier records stay valid, and show that their files do not set it.
    for (section, key, value) in added {
        if ![Value::Null, json!([]), json!({})].contains(&value) {
            meaning[section][key] = value;
        }
    }
    meaning
}

/// Returns the section, name and value of each key that release 0.5.0 added.
fn added_in_fifth_release(
    project: &ProjectFile,
    workspace: &Settings,
    checks: &CheckSettings,
    preview: Option<&PreviewSettings>,
) -> Vec<(&'static str, &'static str, Value)> {
    let tools = workspace.tools.iter().map(|(tool, requirement)| {
        let installs = requirement.to_install(*tool).map(|version| version.to_string());
        (tool.key(), json!({"requirement": requirement.to_string(), "installs": installs}))
    });
    let registries = workspace.registries.iter().map(|registry| {
        json!({
            "type": registry.kind, "url": registry.url, "scope": registry.scope, "secret": registry.secret, "user": registry.user,
        })
    });
    let details = checks.details.iter().map(|(index, check)| {
        json!({
            "index": index, "run": check.run, "name": check.name, "dir": check.dir, "paths": check.paths, "junit": check.junit,
        })
    });
    let mut keys = vec![
        ("quotas", "microdollars_per_task", json!(project.cost_per_task)),
        ("workspace", "steps", json!(workspace.steps)),
        ("workspace", "tools", tools.collect()),
        ("workspace", "env", json!(workspace.env)),
        ("workspace", "packages", json!(workspace.packages)),
        ("workspace", "registries", registries.collect()),
        ("workspace", "ca_file", json!(workspace.ca_file)),
        ("checks", "details", details.collect()),
        ("checks", "known_failures", json!(checks.known_failures)),
        ("checks", "unchecked", json!(checks.unchecked)),
    ];
    if let Some(preview) = preview {
        keys.extend([
            ("preview", "command", json!(preview.command)),
            ("preview", "port", json!(preview.port)),
            ("preview", "host", json!(preview.host)),
            ("preview", "secrets", json!(preview.secrets)),
            ("preview", "idle_seconds", json!(preview.idle().as_secs())),
            ("preview", "timeout_seconds", json!(preview.timeout().as_secs())),
        ]);
    }
    keys
}

/// Returns the section, name and value of each key that release 0.6.0 added.
fn added_in_sixth_release(
    workspace: &Settings,
    checks: &CheckSettings,
    preview: Option<&PreviewSettings>,
) -> Vec<(&'static str, &'static str, Value)> {
    let databases = workspace.servers.iter().map(|(&engine, server)| {
        let meaning = json!({
            "version": server.version.as_ref().map(ToString::to_string), "port": server.port(engine), "user": server.user(engine),
            "password": server.password, "root_password": server.root_password, "databases": server.databases(engine),
            "extensions": server.extensions, "options": server.options,
        });
        (engine.key(), meaning)
    });
    let not_run = checks.not_run.iter().map(|entry| json!({"suite": entry.suite, "reason": entry.reason}));
    let mut keys = vec![
        ("workspace", "databases", databases.collect()),
        ("checks", "not_run", not_run.collect()),
        ("checks", "waived", checks.waived_suites().map(|entry| entry.suite.as_str()).collect()),
        ("checks", "port", json!(checks.port)),
    ];
    if let Some(preview) = preview {
        let servers = preview.servers.iter().map(|server| {
            json!({"name": server.name, "command": server.command, "dir": server.dir, "port": server.port, "host": server.host})
        });
        keys.extend([
            ("preview", "servers", servers.collect()),
            ("preview", "prepare", json!(preview.prepare)),
            ("preview", "note", json!(preview.note)),
        ]);
    }
    keys
}

fn encodings(text: &str) -> [(&str, Vec<u8>); 5] {
    let windows = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    [
        ("UTF-8", text.into()),
        ("CRLF", text.replace('\n', "\r\n").into()),
        ("UTF-16LE", windows.encode_utf16().flat_map(u16::to_le_bytes).collect()),
        ("UTF-16BE", windows.encode_utf16().flat_map(u16::to_be_bytes).collect()),
        ("UTF-8 with a byte order mark", windows.into()),
    ]
}

fn entries(directory: &Path) -> Vec<PathBuf> {
    directory.read_dir().unwrap().map(|entry| entry.unwrap().path()).collect()
}

#[test]
fn a_project_file_of_a_release_means_the_same_in_every_encoding() {
    let releases = entries(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../releases"));
    let directories =
        releases.iter().map(|release| release.join("project-files")).filter(|path| path.exists());
    let mut files = Vec::from_iter(directories.flat_map(|directory| entries(&directory)));
    files.retain(|file| file.extension().is_some_and(|extension| extension == "yaml"));
    assert!(!files.is_empty());
    for file in files {
        let text = fs::read_to_string(&file).unwrap();
        let record = file.with_extension("json");
        eprintln!("reading {}", file.display());
        if std::env::var_os(RECORD_VARIABLE).is_some() && !record.exists() {
            fs::write(&record, format!("{:#}\n", meaning(text.as_bytes()))).unwrap();
        }
        let recorded: Value = fs::read_to_string(&record).unwrap().parse().unwrap();
        for (encoding, content) in encodings(&text) {
            assert_eq!(meaning(&content), recorded, "{} in {encoding}", file.display());
        }
    }
}
