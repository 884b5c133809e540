//! Events: one line each, for people or as one JSON object.

use serde::Serialize;
use stratavore_proto::v1;

use super::fold::fold;
use super::json::{self, known};
use super::style::{BAD, CAUTION, GOOD, PLAIN, QUIET, paint};
use super::table::{self, Cell, Table};
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::filter;

/// From this width on a terminal has room for every field.
pub(super) const WIDE: usize = 180;

/// Marks events on a branch of the history that a restore has abandoned.
pub(super) const ABANDONED: &str = "[abandoned]";

/// The JSON shape of an event.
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
}

impl From<&v1::Event> for EventJson {
    fn from(event: &v1::Event) -> Self {
        let id = event.id.unwrap_or_default();
        Self {
            id: id_text(&id),
            index: id.index,
            ordinal: id.ordinal,
            time: time::rfc3339(event.time_unix_ms),
            kind: event.r#type.clone(),
            project: known(&event.project),
            runner: known(&event.runner),
            epoch: event.epoch.as_ref().map(epoch_text),
            host: known(&event.host),
            reason: known(&event.reason),
            runner_name: known(&event.runner_name),
            abandoned: event.abandoned,
        }
    }
}

/// `1.42.0`.
pub(crate) fn id_text(id: &v1::EventId) -> String {
    format!("{}.{}.{}", id.incarnation, id.index, id.ordinal)
}

/// Prints one event as it comes.
///
/// # Errors
/// When stdout is closed.
pub(crate) fn print(output: Output, event: &v1::Event) -> Result<()> {
    if output == Output::Json {
        return json::print_line(&EventJson::from(event));
    }
    if let Some(columns) = table::stdout_columns().filter(|columns| *columns < WIDE) {
        return super::print(&narrow(
            event.time_unix_ms,
            style_of(&event.r#type),
            &event.r#type,
            &summary(event),
            columns,
        ));
    }
    let id = id_text(&event.id.unwrap_or_default());
    let when = time::rfc3339(event.time_unix_ms).unwrap_or_default();
    let kind = paint(style_of(&event.r#type), &format!("{:<22}", filter::one_line(&event.r#type)));
    super::print(&format!("{when}  {id:<10}  {kind}  {}\n", filter::one_line(&subject(event))))
}

/// Time, a title and text for an ordinary terminal; text that does not fit continues below the title.
pub(super) fn narrow(unix_ms: i64, style: anstyle::Style, title: &str, text: &str, columns: usize) -> String {
    let when = jiff::Timestamp::from_millisecond(unix_ms).unwrap_or_default().strftime("%F %TZ").to_string();
    let title = format!("{:<16}", filter::one_line(title));
    let indent = when.len() + 4;
    let lines =
        fold(text, columns.saturating_sub(indent + table::width(&title)), columns.saturating_sub(indent));
    format!("{when}  {}  {}\n", paint(style, &title), lines.join(&format!("\n{:indent$}", "")))
}

/// `web-1 on alpha: exited`, and who asked for it if that was a person.
fn summary(event: &v1::Event) -> String {
    let name = [&event.runner_name, &event.runner, &event.project].into_iter().find(|name| !name.is_empty());
    let joined = |parts: &[&str], by: &str| {
        Vec::from_iter(parts.iter().copied().filter(|part| !part.is_empty())).join(by)
    };
    let about = joined(&[name.map_or("", String::as_str), &event.host], " on ");
    let person = event.actor.strip_prefix("user/").map(|name| format!("(by {name})")).unwrap_or_default();
    joined(
        &[if event.abandoned { ABANDONED } else { "" }, &joined(&[&about, &event.reason], ": "), &person],
        " ",
    )
}

/// Events beneath a runner's description.
pub(crate) fn table(events: &[v1::Event]) -> Table {
    let mut table = Table::new(&["TIME", "EVENT", "ABOUT"]);
    for event in events {
        table.row(vec![
            time::rfc3339(event.time_unix_ms).unwrap_or_default().into(),
            Cell::styled(style_of(&event.r#type), &event.r#type),
            if table::stdout_columns().is_some_and(|columns| columns < WIDE) {
                summary(event)
            } else {
                subject(event)
            }
            .into(),
        ]);
    }
    table
}

/// What it is about, in the order project, runner, host, reason, actor, the runner's name.
fn subject(event: &v1::Event) -> String {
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
    words.extend(event.abandoned.then(|| ABANDONED.to_owned()));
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

/// `1.42`.
pub(crate) fn epoch_text(epoch: &v1::Epoch) -> String {
    format!("{}.{}", epoch.incarnation, epoch.index)
}

#[cfg(test)]
mod tests {
    use super::super::json::tests::compact;
    use super::*;

    #[test]
    fn an_event_as_json() {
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
            compact(&EventJson::from(&event)),
            concat!(
                r#"{"id":"1.42.3","index":42,"ordinal":3,"time":"2023-11-14T22:13:20.000Z","type":"runner.started","#,
                r#""project":"demo","runner":"abcdefghjk","epoch":"1.40","host":"alpha","reason":null,"#,
                r#""runner_name":null,"abandoned":false}"#
            )
        );
    }

    #[test]
    fn for_people_it_says_what_it_is_about() {
        let event = v1::Event {
            project: "p".to_owned(),
            reason: "x".to_owned(),
            actor: "a".to_owned(),
            ..Default::default()
        };
        assert_eq!(subject(&event), "project=p reason=x by=a");
    }
}
