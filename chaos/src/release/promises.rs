//! A release's public interface as lines of text: each line is a promise that later versions must keep.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use crate::api;
use crate::farm::{LocalFarm, text};
use crate::http;
use crate::ran::run;
use crate::services::{Postgres, Seen as Message};

use super::life::{HOSTS, Seen};
use super::shapes::{Shapes, is_kept};
use super::{doors, grammar, rpcs};

/// The lines, grouped by kind. Each kind is saved as `KIND.txt` in the release's directory.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Promises(pub BTreeMap<String, BTreeSet<String>>);

const OUTPUT: &str = "output";
/// The kinds that list the fields of JSON that was seen. Only here may lines differ, because `null` matches any type.
const SHAPES: [&str; 3] = [OUTPUT, "answers", "notifications"];

impl Promises {
    /// Collects the promises of a cluster that has run the recording scenario, from its programs, output, metrics,
    /// messages and tables.
    ///
    /// # Panics
    /// When the cluster does not answer.
    #[must_use]
    #[track_caller]
    pub fn of(farm: &LocalFarm, seen: Seen, messages: &[Message], postgres: &Postgres) -> Self {
        let context = farm.admin_context();
        let rpcs = api::runtime().block_on(rpcs::known(&context)).expect("the node's reflection");
        let columns = "SELECT table_name || '.' || column_name || ' ' || data_type FROM information_schema.columns \
                       WHERE table_schema = current_schema() AND table_name !~ '_[0-9]{4}_[0-9]{2}$'";
        let kinds = [
            ("commands", commands(farm)),
            ("rpcs", rpcs),
            ("rest", doors::rest_operations(farm)),
            ("mcp", doors::mcp_tools(farm)),
            ("configuration", configuration(farm)),
            ("messages", messages.iter().flat_map(of_message).collect()),
            ("tables", postgres.sql(columns).into_iter().collect()),
        ];
        let mut promises = Self::observed(farm, seen);
        promises.0.extend(kinds.map(|(kind, lines)| (kind.to_owned(), lines)));
        promises
    }

    /// Collects only the promises that depend on the steps of a scenario, and need neither Postgres nor a broker.
    #[must_use]
    #[track_caller]
    pub fn observed(farm: &LocalFarm, seen: Seen) -> Self {
        let kinds = [
            (OUTPUT, seen.shapes.lines().into_iter().collect()),
            ("exit-codes", seen.codes.into_iter().chain(meanings(farm)).collect()),
            ("answers", seen.answers.lines().into_iter().collect()),
            ("notifications", seen.notifications.lines().into_iter().collect()),
            ("events", farm.events().iter().map(|event| text(event, "type")).collect()),
            ("metrics", metrics(farm)),
        ];
        Self(kinds.into_iter().map(|(kind, lines)| (kind.to_owned(), lines)).collect())
    }

    /// Reads what [`Self::save`] wrote.
    ///
    /// # Panics
    /// When a file cannot be read.
    #[must_use]
    pub fn load(directory: &Path) -> Self {
        let files = std::fs::read_dir(directory).expect("list a release").flatten().map(|entry| entry.path());
        let kinds =
            files.filter(|file| file.extension().is_some_and(|extension| extension == "txt")).map(|file| {
                let lines = std::fs::read_to_string(&file).expect("read promises");
                let kind = file.file_stem().unwrap_or_default().to_string_lossy().into_owned();
                (kind, lines.lines().map(str::to_owned).collect())
            });
        Self(kinds.collect())
    }

    /// Writes a file for each kind.
    ///
    /// # Panics
    /// When a file cannot be written.
    pub fn save(&self, directory: &Path) {
        for (kind, lines) in &self.0 {
            let text: String = lines.iter().map(|line| format!("{line}\n")).collect();
            std::fs::write(directory.join(kind).with_extension("txt"), text).expect("write promises");
        }
    }

    /// The promises that `today` does not keep, with their kind.
    #[must_use]
    pub fn broken(&self, today: &Self) -> Vec<String> {
        let none = BTreeSet::new();
        let mut broken = Vec::new();
        for (kind, lines) in &self.0 {
            let now = today.0.get(kind).unwrap_or(&none);
            let fields = now.iter().filter_map(|line| line.rsplit_once(": ")).collect();
            let kept = |line: &String| {
                now.contains(line) || (SHAPES.contains(&kind.as_str()) && is_kept(line, &fields))
            };
            broken.extend(lines.iter().filter(|line| !kept(line)).map(|line| format!("{kind}: {line}")));
        }
        broken
    }
}

fn commands(farm: &LocalFarm) -> BTreeSet<String> {
    let binaries = farm.binaries();
    let programs = [
        ("stratavore", binaries.cli()),
        ("stratavored", binaries.node()),
        ("stratavore-agent", binaries.agent()),
    ];
    let lines = programs.iter().flat_map(|(name, program)| {
        grammar::typed(name, |path| run(farm.command(program).args(path).arg("--help")).ok().stdout)
    });
    lines.collect()
}

/// The codes that `help exit-codes` explains.
fn meanings(farm: &LocalFarm) -> Vec<String> {
    let table = farm.bare(&["help", "exit-codes"]).ok().stdout;
    let code = |line: &str| line.split_whitespace().next()?.parse::<u8>().ok();
    table.lines().filter_map(code).map(|code| format!("{code} has a meaning")).collect()
}

/// Lists the node's configuration keys with their defaults.
fn configuration(farm: &LocalFarm) -> BTreeSet<String> {
    let ran = run(farm.command(&farm.binaries().node()).args(["config", "show"])).ok();
    ran.stdout.lines().map(str::to_owned).collect()
}

/// Collects metric names, types and labels. It asks every node, since only the leader reports some metrics.
fn metrics(farm: &LocalFarm) -> BTreeSet<String> {
    let pages = farm.nodes.iter().map(|node| http::get(node.ports.metrics, "/metrics").expect("metrics").1);
    pages.flat_map(|page| page.lines().filter_map(of_metric).collect::<Vec<_>>()).collect()
}

fn of_metric(line: &str) -> Option<String> {
    if let Some(kind) = line.strip_prefix("# TYPE ") {
        return Some(kind.to_owned());
    }
    if line.starts_with('#') {
        return None;
    }
    let (name, labels) = line.split_once('{')?;
    let labels = labels.rsplit_once('}')?.0.split("\",").filter_map(|label| label.split_once('='));
    let mut labels: Vec<&str> = labels.map(|(label, _)| label).collect();
    labels.sort_unstable();
    Some(format!("{name} by {}", labels.join(", ")))
}

/// Describes a broker message: its routing key with placeholders for project and host names, its headers, and its body's
/// fields.
fn of_message(message: &Message) -> Vec<String> {
    let mut body = Shapes::default();
    body.add("body", &message.body).expect("a JSON body");
    let fields: serde_json::Value = serde_json::from_str(&message.body).unwrap_or_default();
    let is_host = HOSTS.iter().any(|host| message.key.ends_with(&format!(".{host}")));
    let key = match (fields["project"].as_str(), is_host) {
        (Some(project), _) => message.key.replacen(&format!(".{project}"), ".PROJECT", 1),
        (None, true) => format!("{}.HOST", message.key.rsplit_once('.').map_or("", |(kind, _)| kind)),
        (None, false) => message.key.clone(),
    };
    let kind = text(&fields, "type");
    let headers = message.attributes.iter().map(|(name, value)| {
        match value.contains(&kind) || name.contains("version") {
            true => format!("header {name} = {value}"),
            false => format!("header {name}"),
        }
    });
    let own = [format!("key {key}"), format!("persistent: {}", message.persistent)];
    own.into_iter()
        .chain(headers)
        .chain(body.lines().into_iter().filter(|line| !line.ends_with("null")))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn promises(kind: &str, lines: &[&str]) -> Promises {
        Promises(BTreeMap::from([(kind.to_owned(), lines.iter().map(|line| (*line).to_owned()).collect())]))
    }

    #[test]
    fn missing_or_changed_lines_are_reported_and_additions_are_allowed() {
        let first = promises("commands", &["tool run", "tool run --fast"]);
        assert!(
            first.broken(&promises("commands", &["tool run", "tool run --fast", "tool stop"])).is_empty()
        );
        assert_eq!(first.broken(&promises("commands", &["tool run"])), ["commands: tool run --fast"]);
        let first = promises(OUTPUT, &["run id: text", "run end: null"]);
        assert!(first.broken(&promises(OUTPUT, &["run id: text", "run end: number"])).is_empty());
        assert_eq!(
            first.broken(&promises(OUTPUT, &["run id: number"])),
            ["output: run end: null", "output: run id: text"]
        );
    }

    #[test]
    fn metrics_are_described_by_name_type_and_labels() {
        assert_eq!(of_metric("# TYPE runners gauge").as_deref(), Some("runners gauge"));
        assert_eq!(
            of_metric("runners{state=\"a,b\",host=\"x\"} 3").as_deref(),
            Some("runners by host, state")
        );
        assert_eq!((of_metric("up 1"), of_metric("# HELP up Text")), (None, None));
    }
}
