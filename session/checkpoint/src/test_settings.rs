//! Finds the settings of a test runner in files that also name dependencies, such as `package.json` and `pyproject.toml`.

use serde_json::{Map, Value};

/// The keys of `package.json` that configure a test runner.
const RUNNER_KEYS: [&str; 7] = ["jest", "mocha", "ava", "tap", "c8", "nyc", "vitest"];
const SCRIPTS: &str = "scripts";

fn parse(package: &str) -> Map<String, Value> {
    serde_json::from_str(package.trim_start_matches('\u{feff}')).unwrap_or_default()
}

/// Whether a `package.json` still runs what it did.
pub(crate) fn keeps_scripts(old: &str, new: &str) -> bool {
    let [old, new] = [old, new].map(|text| Value::from(parse(text)));
    let mut scripts = old[SCRIPTS].as_object().into_iter().flatten();
    RUNNER_KEYS.iter().all(|key| old[key] == new[key])
        && scripts.all(|(name, script)| new[SCRIPTS][name] == *script)
}

/// The `package.json` `new` with the scripts and the runner's settings of `old`. `None` if it has those already.
pub(crate) fn with_old_scripts(old: &str, new: &str) -> Option<String> {
    let before = parse(old);
    let mut mixed = parse(new);
    for key in RUNNER_KEYS.into_iter().chain([SCRIPTS]) {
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

/// The lines of pytest's sections in a TOML or INI file, and then all others. Empty lines are in neither.
fn partition(settings: &str) -> (Vec<&str>, Vec<&str>) {
    let mut is_inside = false;
    settings.lines().filter(|line| !line.trim().is_empty()).partition(|line| {
        if line.starts_with('[') {
            is_inside = line.contains("pytest");
        }
        is_inside
    })
}

pub(crate) fn pytest_lines(settings: &str) -> Vec<&str> {
    partition(settings).0
}

pub(crate) fn other_lines(settings: &str) -> Vec<&str> {
    partition(settings).1
}

/// Like [`with_old_scripts`], for the settings of pytest.
pub(crate) fn with_old_pytest(old: &str, new: &str) -> Option<String> {
    if pytest_lines(old) == pytest_lines(new) {
        None
    } else if other_lines(old) == other_lines(new) {
        Some(old.into())
    } else {
        Some([other_lines(new), pytest_lines(old)].concat().join("\n") + "\n")
    }
}
