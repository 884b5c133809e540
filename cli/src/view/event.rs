//! Prints the cluster's events, each as a line of text or as one JSON object.
//!
//! An event's id has three parts: the cluster's incarnation, the Raft log index, and the event's ordinal within that log entry.

use serde::Serialize;
use stratavore_proto::v1;

use super::fold::wrap_text;
use super::json::{self, non_empty};
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET, paint};
use super::table::{self, Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter;

/// In a terminal with fewer columns than this, events are summarised instead of being printed with all their fields.
pub(super) const WIDE_TERMINAL_COLUMNS: usize = 180;

/// The label for an event that was undone when the cluster was restored from an older backup.
pub(super) const ABANDONED_LABEL: &str = "[abandoned]";

/// The JSON form of an event.
#[derive(Debug, Serialize)]
pub(crate) struct EventJson {
    id: String,
    index: u64,
    ordinal: u32,
    time: Option<String>,
    #[serde(rename = "type")]
    kind: String,
    project: Option<String>,
    runner: Option<String>,
    epoch: Option<String>,
    host: Option<String>,
    reason: Option<String>,
    runner_name: Option<String>,
    abandoned: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    exit_code: Option<i32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    signal: Option<i32>,
}

impl From<&v1::Event> for EventJson {
    fn from(event: &v1::Event) -> Self {
        let id = event.id.unwrap_or_default();
        Self {
            id: id_text(&id),
            index: id.index,
            ordinal: id.ordinal,
            time: time::format_rfc3339(event.time_unix_ms),
            kind: event.r#type.clone(),
            project: non_empty(&event.project),
            runner: non_empty(&event.runner),
            epoch: event.epoch.as_ref().map(epoch_text),
            host: non_empty(&event.host),
            reason: non_empty(&event.reason),
            runner_name: non_empty(&event.runner_name),
            abandoned: event.abandoned,
            exit_code: event.exit_code,
            signal: event.signal,
        }
    }
}

/// Formats an event id, as in `1.42.0`.
pub(crate) fn id_text(id: &v1::EventId) -> String {
    format!("{}.{}.{}", id.incarnation, id.index, id.ordinal)
}

/// Prints one event.
pub(crate) fn print(output: Output, event: &v1::Event) -> Result<()> {
    if output == Output::Json {
        return json::print_line(&EventJson::from(event));
    }
    if let Some(columns) = table::stdout_width().filter(|columns| *columns < WIDE_TERMINAL_COLUMNS) {
        return super::print(&format_narrow(
            event.time_unix_ms,
            style_of(&event.r#type),
            &event.r#type,
            &summary(event),
            columns,
        ));
    }
    let id = id_text(&event.id.unwrap_or_default());
    let timestamp = time::format_rfc3339(event.time_unix_ms).unwrap_or_default();
    let kind = paint(style_of(&event.r#type), &format!("{:<22}", filter::one_line(&event.r#type)));
    super::print(&format!("{timestamp}  {id:<10}  {kind}  {}\n", filter::one_line(&key_value_text(event))))
}

/// Formats a time, a title and a text for a terminal narrower than [`WIDE_TERMINAL_COLUMNS`]. Text that does not fit continues on
/// indented lines.
pub(super) fn format_narrow(
    unix_ms: i64,
    style: anstyle::Style,
    title: &str,
    text: &str,
    columns: usize,
) -> String {
    let timestamp =
        jiff::Timestamp::from_millisecond(unix_ms).unwrap_or_default().strftime("%F %TZ").to_string();
    let title = format!("{:<16}", filter::one_line(title));
    let indent = timestamp.len() + 4;
    // The first line has less room than the others, because it follows the title.
    let lines = wrap_text(
        text,
        columns.saturating_sub(indent + table::display_width(&title)),
        columns.saturating_sub(indent),
    );
    format!("{timestamp}  {}  {}\n", paint(style, &title), lines.join(&format!("\n{:indent$}", "")))
}

/// Summarises an event, as in `web-1 on alpha: exited`. If a person caused the event, the person's name is added.
fn summary(event: &v1::Event) -> String {
    let name = [&event.runner_name, &event.runner, &event.project].into_iter().find(|name| !name.is_empty());
    let join_non_empty = |parts: &[&str], separator: &str| {
        Vec::from_iter(parts.iter().copied().filter(|part| !part.is_empty())).join(separator)
    };
    let subject = join_non_empty(&[name.map_or("", String::as_str), &event.host], " on ");
    let person = event.actor.strip_prefix("user/").map(|name| format!("(by {name})")).unwrap_or_default();
    let abandoned_label = if event.abandoned { ABANDONED_LABEL } else { "" };
    join_non_empty(&[abandoned_label, &join_non_empty(&[&subject, &event.reason], ": "), &person], " ")
}

/// Builds the table of events that the `describe` command prints below a runner's details.
pub(crate) fn table(events: &[v1::Event]) -> Table {
    let mut table = Table::new(&["TIME", "EVENT", "ABOUT"]);
    for event in events {
        table.add_row(vec![
            time::format_rfc3339(event.time_unix_ms).unwrap_or_default().into(),
            Cell::styled(style_of(&event.r#type), &event.r#type),
            if table::stdout_width().is_some_and(|columns| columns < WIDE_TERMINAL_COLUMNS) {
                summary(event)
            } else {
                key_value_text(event)
            }
            .into(),
        ]);
    }
    table
}

/// Formats the event's non-empty fields as `key=value` pairs.
fn key_value_text(event: &v1::Event) -> String {
    let mut words = Vec::new();
    for (label, value) in [("project", &event.project), ("runner", &event.runner), ("host", &event.host)] {
        if !value.is_empty() {
            words.push(format!("{label}={value}"));
        }
    }
    if let Some(epoch) = &event.epoch {
        words.push(format!("epoch={}", epoch_text(epoch)));
    }
    for (label, value) in [("reason", &event.reason), ("by", &event.actor), ("name", &event.runner_name)] {
        if !value.is_empty() {
            words.push(format!("{label}={value}"));
        }
    }
    words.extend(event.abandoned.then(|| ABANDONED_LABEL.to_owned()));
    words.join(" ")
}

fn style_of(kind: &str) -> anstyle::Style {
    match kind {
        "runner.started" | "runner.recovered" | "host.ready" => GOOD,
        "runner.failed" | "runner.lost" | "host.unreachable" | "system.alert" => BAD,
        "runner.queued" | "runner.stop_requested" | "host.cordoned" | "host.removed" => CAUTION,
        "runner.stopped" => QUIET,
        _ => PLAIN,
    }
}

/// Formats an epoch, as in `1.42`: the incarnation, and the index of the Raft log entry that gave the runner a host.
pub(crate) fn epoch_text(epoch: &v1::Epoch) -> String {
    format!("{}.{}", epoch.incarnation, epoch.index)
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::to_compact_json;
    use super::*;

    #[test]
    fn the_json_form_has_all_fields_and_null_for_empty_ones() {
        let event = v1::Event {
            id: Some(v1::EventId { incarnation: 1, index: 42, ordinal: 3 }),
            time_unix_ms: 1_700_000_000_000,
            r#type: "runner.started".to_owned(),
            project: "demo".to_owned(),
            runner: "abcdefghjk".to_owned(),
            epoch: Some(v1::Epoch { incarnation: 1, index: 40 }),
            host: "alpha".to_owned(),
            ..Default::default()
        };
        assert_eq!(
            to_compact_json(&EventJson::from(&event)),
            concat!(
                r#"{"id":"1.42.3","index":42,"ordinal":3,"time":"2023-11-14T22:13:20.000Z","type":"runner.started","#,
                r#""project":"demo","runner":"abcdefghjk","epoch":"1.40","host":"alpha","reason":null,"#,
                r#""runner_name":null,"abandoned":false}"#
            )
        );
    }

    #[test]
    fn the_text_form_lists_the_non_empty_fields() {
        let event = v1::Event {
            project: "p".to_owned(),
            reason: "x".to_owned(),
            actor: "a".to_owned(),
            ..Default::default()
        };
        insta::assert_snapshot!(key_value_text(&event), @"project=p reason=x by=a");
    }
}
