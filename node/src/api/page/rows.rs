//! Builds the rows of the web page's overview: one for each session, and one for each runner that has no session.

use stratavore_model::{RunnerId, RunnerRecord, RunnerSpec, SessionRecord, State};
use stratavore_proto::v1::OverviewRow;
use uuid::Uuid;

use super::table::Entry;
use crate::convert::id;

/// The length limit of a row's title and of its detail.
const TEXT_BYTES_MAX: usize = 200;

/// Identifies the session or runner that a row shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Session(Uuid),
    Runner(RunnerId),
}

impl Key {
    /// A runner of a session is shown as that session.
    pub(super) fn of(runner: &RunnerRecord) -> Self {
        runner.spec.session.as_ref().map_or(Self::Runner(runner.id), |session| Self::Session(session.id))
    }

    /// Builds the row, or returns `None` if the session or runner no longer exists.
    pub(super) fn entry(self, state: &State) -> Option<Entry> {
        match self {
            Self::Session(id) => {
                let session = state.session(id).filter(|session| !session.deleted);
                session.map(|session| session_entry(session, state))
            }
            Self::Runner(id) => state.runner(id).map(|runner| runner_entry(runner, state)),
        }
    }
}

fn session_entry(record: &SessionRecord, state: &State) -> Entry {
    let (owner, summary) = (record.owner(state), &record.summary);
    // The owner is the session's current runner. Without one, show the host on which the session last ran.
    let host = owner.map_or_else(|| record.resume_point.map(|point| point.host), |owner| owner.host);
    let failure =
        record.runner.and_then(|id| state.runner(id)?.exit.as_ref()).map(|exit| exit.detail.as_str());
    let detail = record.detail(state);
    // The row shows the first of these that is not empty.
    let details = [detail.as_str(), failure.unwrap_or_default(), summary.last_sentence.as_str()];
    let command = command_line(&record.spec);
    let row = OverviewRow {
        id: record.id.to_string(),
        session: true,
        runner: record.runner.map(|id| id.to_string()).unwrap_or_default(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: record.shown_state(state).into(),
        host: host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        title: if summary.title.is_empty() { command.clone() } else { truncate(&summary.title) },
        detail: details.into_iter().find(|text| !text.is_empty()).map(truncate).unwrap_or_default(),
        created_by: record.created_by.to_string(),
        active_at_unix_ms: id::millis(record.active_at),
        live: owner.is_some(),
        priority: record.spec.priority,
        turns: summary.turns,
        files_changed: summary.files_changed,
        tokens: summary.tokens(),
    };
    // People with only the viewer role may not read the conversation, so they see the command as the title.
    Entry { project: record.project.clone(), row, title_for_viewers: Some(command) }
}

fn runner_entry(record: &RunnerRecord, state: &State) -> Entry {
    let exit = record.exit.as_deref().filter(|_| !record.is_live());
    let detail = match exit {
        Some(exit) if !exit.detail.is_empty() => truncate(&exit.detail),
        Some(exit) if exit.reason == "exited" => {
            format!("exited with code {}", exit.code.unwrap_or_default())
        }
        _ => truncate(&record.reason).replace('_', " "),
    };
    let row = OverviewRow {
        id: record.id.to_string(),
        runner: record.id.to_string(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: if stratavore_model::query::ended_with_error(record) {
            "failed"
        } else {
            record.shown_state().as_str()
        }
        .into(),
        host: record.host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        title: command_line(&record.spec),
        detail,
        created_by: record.created_by.to_string(),
        active_at_unix_ms: id::millis(record.ended_at.or(record.started_at).unwrap_or(record.created_at)),
        live: record.is_live(),
        priority: record.spec.priority,
        ..OverviewRow::default()
    };
    Entry { project: record.project.clone(), row, title_for_viewers: None }
}

fn command_line(spec: &RunnerSpec) -> String {
    truncate(&spec.command.iter().take(20).map(|word| truncate(word)).collect::<Vec<_>>().join(" "))
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
