//! Finds the settings of test runners and linters in files that also name dependencies, such as `package.json` and `pyproject.toml`.

use serde_json::{Map, Value};
use stratavore_test_report::Tool;

/// The tools in `pyproject.toml` that only install or package a project.
const PACKAGERS: [&str; 9] =
    ["poetry", "uv", "hatch", "pdm", "flit", "setuptools", "setuptools_scm", "maturin", "towncrier"];
const SCRIPTS: &str = "scripts";

fn parse(package: &str) -> Map<String, Value> {
    serde_json::from_str(package.trim_start_matches('\u{feff}')).unwrap_or_default()
}

/// Whether a `package.json` still runs what it did.
pub(crate) fn keeps_scripts(old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|text| Value::from(parse(text)));
    let mut scripts = old[SCRIPTS].as_object().into_iter().flatten();
    Tool::package_keys().all(|key| old[key] == new[key])
        && scripts.all(|(name, script)| new[SCRIPTS][name] == *script)
}

/// The `package.json` `new` with the scripts and the tools' settings of `old`. `None` if it has those already.
pub(crate) fn with_old_scripts(old: &str, new: &str) -> Option<String> {
    let before = parse(old);
    let mut mixed = parse(new);
    for key in Tool::package_keys().chain([SCRIPTS]) {
        mixed.remove(key);
        mixed.extend(before.get(key).map(|value| (key.into(), value.clone())));
    }
    // The same bytes find the environment that was built for them.
    (mixed != parse(new))
        .then(|| if mixed == before { old.into() } else { format!("{:#}\n", Value::from(mixed)) })
}

pub(crate) fn changes_packages(old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|text| {
        let mut package = parse(text);
        package.retain(|key, _| key.ends_with("ependencies") || key == "overrides");
        package
    });
    old != new
}

/// The scripts of a `package.json` that `commands` name, also through other scripts.
pub(crate) fn called_scripts(package: &str, commands: &[String]) -> Vec<String> {
    let mut scripts = parse(package).get(SCRIPTS).and_then(Value::as_object).cloned().unwrap_or_default();
    let mut unread = commands.to_vec();
    let mut called = Vec::new();
    while let Some(command) = unread.pop() {
        for word in command.split([' ', '\n', ';', '&', '|', '"', '\'']) {
            if let Some(Value::String(script)) = scripts.remove(word) {
                unread.push(script.clone());
                called.push(script);
            }
        }
    }
    called
}

/// The lines of the sections of a TOML or INI file whose header `is_wanted`, and then all others. Empty lines and comments are in neither.
fn partition(settings: &str, is_wanted: impl Fn(&str) -> bool) -> (Vec<&str>, Vec<&str>) {
    let mut is_inside = false;
    let lines = settings.trim_start_matches('\u{feff}').lines();
    lines.filter(|line| !line.trim().is_empty() && !line.trim_start().starts_with('#')).partition(|line| {
        if line.starts_with('[') {
            is_inside = is_wanted(line);
        }
        is_inside
    })
}

fn is_of_tool(header: &str) -> bool {
    Tool::of_section(header).is_some()
}

/// Whether the section of a tool that we do not know has changed.
pub(crate) fn changes_unknown_tool(old: &str, new: &str) -> bool {
    let is_unknown = |header: &str| {
        let name = header
            .trim_start_matches('[')
            .strip_prefix("tool.")
            .and_then(|name| name.split(['.', ']']).next());
        name.is_some_and(|name| !PACKAGERS.contains(&name)) && !is_of_tool(header)
    };
    partition(old, is_unknown).0 != partition(new, is_unknown).0
}

pub(crate) fn tool_lines(settings: &str) -> Vec<&str> {
    partition(settings, is_of_tool).0
}

pub(crate) fn other_lines(settings: &str) -> Vec<&str> {
    partition(settings, is_of_tool).1
}

/// Like [`with_old_scripts`], for the sections of a TOML or INI file.
pub(crate) fn with_old_tools(old: &str, new: &str) -> Option<String> {
    if tool_lines(old) == tool_lines(new) {
        None
    } else if other_lines(old) == other_lines(new) {
        Some(old.into())
    } else {
        Some([other_lines(new), tool_lines(old)].concat().join("\n") + "\n")
    }
}
