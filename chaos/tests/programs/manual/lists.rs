//! Checks that the lists in `docs/` match the code exactly.

use std::collections::BTreeMap;
use std::path::Path;

use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::ran::run;
use stratavore_chaos::release::grammar;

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
        ("stratavored", "node/src/exit.rs", "enum Code {"),
        ("stratavore-agent", "agent/src/program/failure.rs", "enum Code {"),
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

/// Adds the help of a command and of those below it. The options of every command are left to the program's own help.
fn add_help(page: &mut String, farm: &LocalFarm, program: &Path, words: &[&str]) {
    let help = printed(farm, program, &[words, &["--help"]].concat());
    let name = [&[&*program.file_name().unwrap().to_string_lossy()], words].concat().join(" ");
    let mut is_global = false;
    let own = help.lines().map(str::trim_end).filter(|line| {
        if line.starts_with(char::is_alphabetic) {
            is_global = *line == "Global options:" && !words.is_empty();
        }
        !is_global
    });
    let (level, own) = (if words.is_empty() { "##" } else { "###" }, Vec::from_iter(own).join("\n"));
    *page += &format!("\n{level} {name}\n\n```text\n{}\n```\n", own.trim_end());
    for command in grammar::commands(&help).iter().filter(|command| *command != "help") {
        add_help(page, farm, program, &[words, &[command]].concat());
    }
}

/// The page is generated, apart from its introduction.
#[test]
fn commands() {
    let (farm, page) = (LocalFarm::empty(), read("docs/commands.md"));
    let mut generated = page.split("\n## ").next().unwrap().to_owned();
    let programs = farm.binaries();
    for program in [programs.cli(), programs.node(), programs.agent()] {
        add_help(&mut generated, &farm, &program, &[]);
    }
    if std::env::var_os("STRATAVORE_WRITE_MANUAL").is_some() {
        return std::fs::write(path("docs/commands.md"), generated).unwrap();
    }
    let first = page.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(page == generated, "docs/commands.md is out of date at {first:?}; next: make manual");
}
