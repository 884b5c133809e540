//! Generates the lists in `docs/`: commands, configuration keys, events, metrics and exit codes. They come from the programs
//! where those can tell, and otherwise from the declaration in the source.

use std::collections::BTreeSet;
use std::path::Path;

use serde_json::Value;
use stratavore_chaos::eventually::{SOON, eventually};
use stratavore_chaos::farm::LocalFarm;
use stratavore_chaos::http;
use stratavore_chaos::ran::run;
use stratavore_chaos::release::grammar;
use stratavore_settings::agent::AgentSection;

use super::tables::{Entries, generate};
use super::{edit, files, is_writing, path, read};

fn printed(farm: &LocalFarm, program: &Path, arguments: &[&str]) -> String {
    run(farm.command(program).args(arguments)).ok().stdout
}

/// Entries that have no generated column but their name.
fn named<'a>(names: impl Iterator<Item = &'a str>) -> Entries {
    names.map(|name| (name.to_owned(), Vec::new())).collect()
}

/// Returns the values of the lines `Variant = VALUE,` in the declaration that begins with `start`.
#[track_caller]
fn variants<'a>(source: &'a str, start: &str) -> Vec<&'a str> {
    let (_, rest) = source.split_once(start).unwrap_or_else(|| panic!("{start:?} is not found"));
    let lines = rest.lines().take_while(|line| *line != "}");
    lines.filter_map(|line| line.split_once(" = ")?.1.strip_suffix(',')).collect()
}

#[test]
fn events() {
    let source = read("model/src/event.rs");
    let kinds = variants(&source, "\ndefine_event_kinds! {");
    generate(
        "docs/reference/events.md",
        "events",
        &named(kinds.into_iter().map(|kind| kind.trim_matches('"'))),
    );
}

/// Returns the name and the type of each metric that `code` declares, as in `counter_family("stratavore_…", …)`.
fn declared_metrics(code: &str) -> Vec<(&str, &'static str)> {
    let mut metrics = Vec::new();
    for (at, _) in code.match_indices("\"stratavore_") {
        let name = code[at + 1..].split('"').next().unwrap();
        let Some(call) = code[..at].trim_end().strip_suffix('(') else { continue };
        let function = call.rsplit([' ', '(', '[']).next().unwrap().to_lowercase();
        let kind = ["counter", "gauge", "histogram"].into_iter().find(|kind| function.contains(*kind));
        metrics.extend(kind.map(|kind| (name, kind)));
    }
    metrics
}

/// Returns the names of a metric's labels, if `scraped` has a sample of it.
fn labels(scraped: &str, metric: &str) -> Option<String> {
    let mut samples = scraped.lines().filter_map(|line| line.strip_prefix(metric));
    let sample = samples.find(|rest| rest.starts_with(['{', ' ']))?;
    let names = sample.split('"').step_by(2).filter_map(|part| part.strip_suffix('='));
    let names: BTreeSet<_> = names.map(|name| format!("`{}`", name.trim_start_matches(['{', ',']))).collect();
    Some(Vec::from_iter(names).join(", "))
}

/// Names and types come from the sources, since a node exports some metrics only with Postgres or RabbitMQ, or after a first
/// sample. Labels come from a running node, for all that it exports.
#[test]
fn metrics() {
    let farm = LocalFarm::start();
    farm.project("web");
    let scraped = eventually("the metrics", SOON, || match http::get(farm.ports().metrics, "/metrics") {
        Ok((200, text)) => Ok(text),
        other => Err(format!("{other:?}")),
    });
    let mut entries = Entries::new();
    for file in files("node/src", ".rs").iter().filter(|file| !file.contains("test")) {
        let source = read(file);
        for (name, kind) in declared_metrics(source.split("#[cfg(test)]").next().unwrap()) {
            entries.insert(name.to_owned(), vec![Some(kind.to_owned()), labels(&scraped, name)]);
        }
    }
    for (name, kind) in scraped.lines().filter_map(|line| line.strip_prefix("# TYPE ")?.split_once(' ')) {
        let declared = entries.get(name).and_then(|cells| cells[0].as_deref());
        assert_eq!(declared, Some(kind), "the declaration of {name}");
    }
    generate("docs/reference/metrics.md", "metrics", &entries);
}

/// The cell for a default that is written as JSON.
fn default_cell(value: &str) -> Vec<Option<String>> {
    let is_unset = ["null", "\"\""].contains(&value);
    vec![Some(if is_unset { String::new() } else { format!("`{}`", value.trim_matches('"')) })]
}

#[test]
fn configuration_keys_and_their_defaults() {
    let farm = LocalFarm::empty();
    let example = path("deploy/config/stratavore.yaml").canonicalize().unwrap();
    // Another test checks the example against the defaults; the example names the ports, which are absent without a file.
    let mut show = farm.command(&farm.binaries().node());
    show.env_remove("STRATAVORE_RAFT__HEARTBEAT_MS").args(["config", "show", "--config"]).arg(example);
    let shown = run(&mut show).ok().stdout;
    let keys = shown.lines().filter_map(|line| line.split_once(" = "));
    let mut entries: Entries = keys.map(|(key, value)| (key.to_owned(), default_cell(value))).collect();

    // The host agent has no `config show`.
    let agent: Value = serde_json::to_value(AgentSection::default()).unwrap();
    for (key, value) in agent.as_object().unwrap() {
        entries.insert(format!("agent.{key}"), default_cell(&value.to_string()));
    }
    generate("docs/reference/configuration.md", "keys", &entries);
}

#[test]
fn exit_codes() {
    let (farm, page) = (LocalFarm::empty(), "docs/reference/exit-codes.md");
    let table = printed(&farm, &farm.binaries().cli(), &["help", "exit-codes"]);
    generate(
        page,
        "stratavore",
        &named(table.lines().skip(1).filter_map(|row| row.split_whitespace().next())),
    );
    for (program, file) in
        [("stratavored", "node/src/exit.rs"), ("stratavore-agent", "agent/src/program/failure.rs")]
    {
        let source = read(file);
        generate(page, program, &named(variants(&source, "enum Code {").into_iter().chain(["0"])));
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
    let (farm, page) = (LocalFarm::empty(), read("docs/reference/commands.md"));
    let mut generated = page.split("\n## ").next().unwrap().to_owned();
    let programs = farm.binaries();
    for program in [programs.cli(), programs.node(), programs.agent()] {
        add_help(&mut generated, &farm, &program, &[]);
    }
    if is_writing() {
        return edit("docs/reference/commands.md", |text| *text = generated);
    }
    let first = page.lines().zip(generated.lines()).find(|(old, new)| old != new);
    assert!(page == generated, "docs/reference/commands.md is out of date at {first:?}; next: make manual");
}
