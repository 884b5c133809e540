//! Shows how to open a session's previews, and lists those that exist.

use serde::Serialize;
use stratavore_proto::v1::{Preview, Session, SessionPreview};

use super::json::{self, List, non_empty};
use super::table::{Cell, Table, stdout_width};
use super::time;
use crate::args::Output;
use crate::errors::Result;
use crate::suggested_commands::adapt_suggestions;

#[derive(Debug, Serialize)]
pub(super) struct PreviewJson {
    /// Both are `null` if the cluster has no preview domain.
    url: Option<String>,
    base_url: Option<String>,
}

impl From<&SessionPreview> for PreviewJson {
    fn from(preview: &SessionPreview) -> Self {
        Self { url: non_empty(&preview.url), base_url: non_empty(&preview.base_url) }
    }
}

pub(super) fn rows(session: &Session) -> Vec<(&'static str, String)> {
    let Some(preview) = &session.preview else { return Vec::new() };
    let link_or_command = |url: &str, option: &str| {
        non_empty(url)
            .unwrap_or_else(|| adapt_suggestions(&format!("stratavore preview {}{option}", session.name)))
    };
    vec![
        ("preview", link_or_command(&preview.url, "")),
        ("preview", link_or_command(&preview.base_url, " --base") + "  # before the change"),
    ]
}

#[derive(Debug, Serialize)]
struct ServerJson<'a> {
    name: Option<&'a str>,
    port: u32,
}

#[derive(Debug, Serialize)]
struct InstanceJson<'a> {
    session: &'a str,
    session_id: &'a str,
    project: &'a str,
    base: bool,
    state: &'a str,
    /// It gives up its place to a waiting runner.
    unused: bool,
    runner: &'a str,
    started_at: Option<String>,
    servers: Vec<ServerJson<'a>>,
    note: Option<&'a str>,
    message: Option<String>,
}

fn print_json(previews: &[Preview]) -> Result<()> {
    let items = previews.iter().map(|preview| InstanceJson {
        session: &preview.session_name,
        session_id: &preview.session_id,
        project: &preview.project,
        base: preview.is_base,
        state: &preview.state,
        unused: preview.is_unused,
        runner: &preview.runner,
        started_at: time::format_rfc3339(preview.started_at_unix_ms),
        servers: preview
            .servers
            .iter()
            .map(|one| ServerJson { name: one.name.as_deref(), port: one.port })
            .collect(),
        note: preview.note.as_deref(),
        message: non_empty(&preview.message),
    });
    json::print(&List::new("PreviewList", items.collect()))
}

pub(crate) fn print_list(output: Output, previews: &[Preview]) -> Result<()> {
    if output == Output::Json {
        return print_json(previews);
    }
    if previews.is_empty() {
        super::print_message(&adapt_suggestions(
            "no previews are running; start one with `stratavore preview SESSION`",
        ));
        return Ok(());
    }
    let mut table = Table::new(&["SESSION", "PROJECT", "SHOWS", "STATE", "AGE", "DETAIL"]).wrap_last_column();
    for preview in previews {
        let detail = non_empty(&preview.message).or_else(|| preview.note.clone()).unwrap_or_default();
        table.add_row(vec![
            Cell::from(preview.session_name.as_str()),
            Cell::from(preview.project.as_str()),
            Cell::from(if preview.is_base { "base" } else { "change" }),
            Cell::from(if preview.is_unused { "unused" } else { preview.state.as_str() }),
            Cell::from(time::format_age(preview.started_at_unix_ms)),
            Cell::from(detail),
        ]);
    }
    super::print(&table.render(stdout_width()))
}

pub(crate) fn print_stopped(output: Output, session: &str, previews: &[Preview]) -> Result<()> {
    match (output, previews.len()) {
        (Output::Json, _) => print_json(previews),
        (Output::Table, 0) => super::print(&format!("no preview of {session} is running\n")),
        (Output::Table, 1) if previews.iter().all(|preview| preview.is_base) => {
            super::print(&format!("stopped the preview of the base of {session}\n"))
        }
        (Output::Table, 1) => super::print(&format!("stopped the preview of {session}\n")),
        (Output::Table, _) => super::print(&format!("stopped both previews of {session}\n")),
    }
}
