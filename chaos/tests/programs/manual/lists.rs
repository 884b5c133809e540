//! Checks that the lists in `docs/` match the code exactly.

use std::collections::BTreeMap;
use std::path::Path;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;

use super::{assert_none, files, path, read, spans};

/// For each table row in `text` that begins with a code span, maps that span to the row's other cells.
fn rows(text: &str) -> BTreeMap<&str, Vec<&str>> {
    let rows = text.lines().filter(|line| line.starts_with("| `"));
    rows.map(|row| (spans(row).next().unwrap(), row.split('|').skip(2).map(str::trim).collect())).collect()
}

fn compare(page: &str, listed: &[&str], real: &[&str]) {
    assert!(real.len() > 3, "the code has only {real:?}; has it moved?");
    let missing = real.iter().filter(|name| !listed.contains(name));
    let stale = listed.iter().filter(|name| !real.contains(name));
    let mut faults: Vec<_> = missing.map(|name| format!("{page}: add the line  | `{name}` | … |")).collect();
    faults.extend(stale.map(|name| format!("{page}: remove the line of `{name}`, which the code lacks")));
    assert_none(&faults);
}

fn names<'a>(rows: &BTreeMap<&'a str, Vec<&str>>) -> Vec<&'a str> {
    rows.keys().copied().collect()
}

/// Returns the part of `text` between `start` and `end`.
#[track_caller]
fn between<'a>(text: &'a str, start: &str, end: &str) -> &'a str {
    let (_, rest) = text.split_once(start).unwrap_or_else(|| panic!("{start:?} is not found"));
    rest.split(end).next().unwrap()
}

fn printed(farm: &LocalFarm, program: &Path, arguments: &[&str]) -> String {
    run(farm.command(program).args(arguments)).ok().stdout
}

#[test]
fn events() {
    let source = read("model/src/event.rs");
    let kinds = between(&source, "\ndefine_event_kinds! {", "\n}").lines();
    let kinds: Vec<_> = kinds.filter_map(|line| line.split_once(" = \"")?.1.strip_suffix("\",")).collect();
    compare("docs/events.md", &names(&rows(&read("docs/events.md"))), &kinds);
}

/// The metric names come from the sources, since a node exports some only as the leader, with Postgres or RabbitMQ, or
/// after a first sample.
#[test]
fn metrics() {
    let sources = files("node/src", ".rs").into_iter().filter(|file| !file.contains("test"));
    let sources: Vec<_> =
        sources.map(|file| read(&file)).filter(|text| text.contains("prometheus::")).collect();
    let code = sources.iter().map(|text| text.split("#[cfg(test)]").next().unwrap());
    let is_name = |text: &&str| text.starts_with("stratavore_") && !text.contains([' ', ':', '{']);
    let metrics: Vec<_> = code.flat_map(|code| code.split('"')).filter(is_name).collect();
    compare("docs/metrics.md", &names(&rows(&read("docs/metrics.md"))), &metrics);
}

#[test]
fn configuration_keys_and_their_defaults() {
    let (farm, example) = (LocalFarm::empty(), "deploy/config/stratavore.yaml");
    let file = path(example).canonicalize().unwrap();
    // Another test checks the example against the defaults; the example names the ports, which are absent without a file.
    let mut show = farm.command(&farm.binaries().node());
    show.env_remove("STRATAVORE_RAFT__HEARTBEAT_MS").args(["config", "show", "--config"]).arg(file);
    let shown = run(&mut show).ok().stdout;
    let mut real: BTreeMap<_, _> = shown
        .lines()
        .filter_map(|line| line.split_once(" = "))
        .map(|(key, value)| (key.to_owned(), value))
        .collect();

    // The agent has no `config show`, so take its keys from the source and their defaults from the example file.
    let (source, example) = (read("settings/src/agent.rs"), read(example));
    let fields = between(&source, "pub struct AgentSection {", "\n}").lines();
    for (field, _) in fields.filter_map(|line| line.trim().strip_prefix("pub ")?.split_once(':')) {
        let line = between(between(&example, "\nagent:", "\n\n"), &format!("\n  {field}: "), "\n");
        real.insert(format!("agent.{field}"), line.split('#').next().unwrap().trim());
    }

    let page = read("docs/configuration.md");
    let listed = rows(between(&page, "\n## Keys", "\n## "));
    compare("docs/configuration.md", &names(&listed), &Vec::from_iter(real.keys().map(String::as_str)));
    for (key, value) in &real {
        let value = if *value == "null" { "" } else { value.trim_matches('"') };
        assert_eq!(
            listed[key.as_str()][0].trim_matches('`'),
            value,
            "docs/configuration.md: the default of {key}"
        );
    }
}

#[test]
fn exit_codes() {
    let page = read("docs/exit-codes.md");
    for (program, file, start) in [
        ("stratavore", "cli/src/errors.rs", "enum Exit {"),
        ("stratavored", "node/src/program/exit.rs", "enum Code {"),
        ("stratavore-agent", "agent/src/failure.rs", "enum Code {"),
    ] {
        let source = read(file);
        let variants = between(&source, start, "\n}").lines();
        let codes = variants.filter_map(|line| line.split_once(" = ")?.1.strip_suffix(','));
        let listed = rows(between(&page, &format!("\n## {program}\n"), "\n## "));
        compare(
            &format!("docs/exit-codes.md, {program}"),
            &names(&listed),
            &Vec::from_iter(codes.chain(["0"])),
        );
    }
}

pub(super) fn commands_in(help: &str) -> Vec<&str> {
    let lines = between(help, "Commands:\n", "\n\n").lines().filter(|line| !line.starts_with("   "));
    lines.filter_map(|line| line.split_whitespace().next()).collect()
}

#[test]
fn commands() {
    let (farm, page) = (LocalFarm::empty(), read("docs/commands.md"));
    let programs = farm.binaries();
    for program in [programs.cli(), programs.node(), programs.agent()] {
        let (name, help) = (program.file_name().unwrap().display(), printed(&farm, &program, &["--help"]));
        let listed = rows(between(&page, &format!("\n## {name}\n"), "\n## "));
        compare(&format!("docs/commands.md, {name}"), &names(&listed), &commands_in(&help));
    }
}
