//! Computes the rows that a batch of events changes in the cluster's history database, Postgres. This module does no I/O.
//!
//! The events are used mainly to find out which projects, runners and sessions changed. The rows' values are copied from the
//! replicated state, so that the state machine's rules are not implemented a second time.

use std::collections::BTreeMap;

use stratavore_model::{
    EventId, EventKind, ProjectName, ProjectRecord, RecordedEvent, RunnerId, RunnerRecord, State,
};

use crate::history::key_queues::Message;
use crate::history::row_hmac::RowHmac;
use crate::history::sessions::SessionRows;

/// Everything that one transaction writes.
#[derive(Debug, Default)]
pub(crate) struct Batch {
    pub(crate) events: Vec<RecordedEvent>,
    /// The HMAC of each event, in the same order. Only events in the audit chain have an HMAC.
    pub(crate) hmacs: Vec<Option<Vec<u8>>>,
    pub(crate) projects: Vec<ProjectRow>,
    pub(crate) runners: Vec<RunnerRow>,
    pub(crate) sessions: SessionRows,
    /// The messages that will publish these events to the message broker RabbitMQ. Empty if no broker is configured.
    pub(crate) messages: Vec<Message>,
    /// The incarnation of the replicated state from which the rows were copied.
    pub(crate) seen_incarnation: u64,
    /// The index of the last Raft log entry that was applied to the state from which the rows were copied.
    pub(crate) seen_index: u64,
}

/// A project's row in the table `projects`. The field `max_runners` is stored in a separate table, `resource_quotas`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct ProjectRow {
    pub(crate) name: String,
    pub(crate) path: String,
    /// The project's default command, as a JSON list of words.
    pub(crate) command: String,
    pub(crate) max_runners: u32,
    pub(crate) created_at_ms: u64,
}

/// A row of the table `runners`. A field is `None` if its value is not known yet, or if the value was lost when the runner was
/// deleted from the replicated state.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct RunnerRow {
    pub(crate) id: String,
    pub(crate) project: String,
    pub(crate) name: Option<String>,
    pub(crate) state: String,
    /// Identifies the runner's latest start. Each restart gets a new epoch.
    pub(crate) epoch: Option<String>,
    pub(crate) host_id: Option<String>,
    /// The host's name.
    pub(crate) host: Option<String>,
    pub(crate) command: Option<String>,
    /// What the runner does when its host loses contact with the cluster.
    pub(crate) on_disconnect: Option<String>,
    /// The restart policy.
    pub(crate) restart: Option<String>,
    /// Why the runner is in its current state, or empty if no explanation is needed.
    pub(crate) reason: String,
    pub(crate) exit_code: Option<i32>,
    pub(crate) exit_signal: Option<i32>,
    pub(crate) exit_reason: Option<String>,
    pub(crate) restarts: u32,
    pub(crate) created_by: Option<String>,
    pub(crate) created_at_ms: Option<u64>,
    pub(crate) started_at_ms: Option<u64>,
    pub(crate) ended_at_ms: Option<u64>,
}

impl Batch {
    /// Builds the rows that `events` affect, with the values that they have in `state`. All the events must already have been
    /// applied to `state`. `seen_index` is the Raft index of `state`.
    pub(crate) fn for_events(state: &State, seen_index: u64, events: &[RecordedEvent]) -> Self {
        let mut projects: BTreeMap<ProjectName, ProjectRow> = BTreeMap::new();
        let mut runners: BTreeMap<RunnerId, RunnerRow> = BTreeMap::new();
        for event in events {
            if let Some(project) = event.project.as_ref().and_then(|name| state.project(name)) {
                projects.entry(project.name.clone()).or_insert_with(|| project_row(project));
            }
            match event.runner.map(|id| (id, state.runner(id))) {
                Some((id, Some(runner))) => {
                    runners.entry(id).or_insert_with(|| runner_row(state, runner));
                }
                // The runner has ended and was deleted from the state, so build its row from the events.
                Some((id, None)) => update_from_event(runners.entry(id).or_default(), id, event),
                None => {}
            }
        }
        Self {
            projects: projects.into_values().collect(),
            runners: runners.into_values().collect(),
            sessions: SessionRows::for_events(state, events),
            seen_incarnation: state.incarnation(),
            seen_index,
            ..Self::default()
        }
    }

    /// Adds the events, their HMACs, and a RabbitMQ message for each event whose id is greater than `messages_after`. If
    /// `messages_after` is `None`, no messages are added.
    ///
    /// This is separate from [`Self::for_events`] so that it can run without holding the lock on the replicated state.
    pub(crate) fn with_events(
        self,
        events: Vec<RecordedEvent>,
        row_hmac: &RowHmac,
        messages_after: Option<EventId>,
    ) -> Self {
        let to_publish = events.iter().filter(|event| messages_after.is_some_and(|after| event.id > after));
        let messages = to_publish.map(Message::from_event).collect();
        let hmacs = events.iter().map(|event| row_hmac.compute_for_event(event)).collect();
        Self { events, hmacs, messages, ..self }
    }

    /// Builds the rows for all projects, runners and sessions in `state`, to fill a new or rebuilt history database.
    pub(crate) fn for_whole_state(state: &State, seen_index: u64) -> Self {
        Self {
            projects: state.projects().map(project_row).collect(),
            runners: state.runners().map(|runner| runner_row(state, runner)).collect(),
            sessions: SessionRows::for_sessions(state, state.sessions()),
            seen_incarnation: state.incarnation(),
            seen_index,
            ..Self::default()
        }
    }
}

fn project_row(project: &ProjectRecord) -> ProjectRow {
    ProjectRow {
        name: project.name.to_string(),
        path: project.path.clone(),
        command: to_json_list(&project.command),
        max_runners: project.max_runners,
        created_at_ms: project.created_at.0,
    }
}

fn runner_row(state: &State, runner: &RunnerRecord) -> RunnerRow {
    let host =
        runner.host.map(|id| state.host(id).map_or_else(|| id.to_string(), |host| host.name.to_string()));
    let exit = runner.exit.as_deref();
    RunnerRow {
        id: runner.id.to_string(),
        project: runner.project.to_string(),
        name: Some(runner.name.to_string()),
        state: runner.shown_state().as_str().to_owned(),
        epoch: runner.epoch.map(|epoch| epoch.to_string()),
        host_id: runner.host.map(|id| id.to_string()),
        host,
        command: Some(to_json_list(&runner.spec.command)),
        on_disconnect: Some(format!("{:?}", runner.spec.on_disconnect).to_lowercase()),
        restart: Some(runner.spec.restart.as_str().to_owned()),
        reason: runner.reason.clone(),
        exit_code: exit.and_then(|exit| exit.code),
        exit_signal: exit.and_then(|exit| exit.signal),
        exit_reason: exit.map(|exit| exit.reason.clone()),
        restarts: runner.restarts,
        created_by: Some(runner.created_by.to_string()),
        created_at_ms: Some(runner.created_at.0),
        started_at_ms: runner.started_at.map(|at| at.0),
        ended_at_ms: runner.ended_at.map(|at| at.0),
    }
}

/// Updates the row of a deleted runner from one of its events.
fn update_from_event(row: &mut RunnerRow, id: RunnerId, event: &RecordedEvent) {
    row.id = id.to_string();
    row.project = event.project.as_ref().map_or_else(String::new, ToString::to_string);
    row.epoch = event.epoch.map(|epoch| epoch.to_string()).or_else(|| row.epoch.take());
    row.host_id = event.host.map(|host| host.to_string()).or_else(|| row.host_id.take());
    row.host = event.host_name.as_ref().map(ToString::to_string).or_else(|| row.host.take());
    row.state = if event.kind == EventKind::RunnerFailed { "failed" } else { "terminated" }.to_owned();
    row.reason.clone_from(&event.reason);
    row.ended_at_ms = Some(event.at.0);
}

fn to_json_list(words: &[String]) -> String {
    // Serializing a list of strings cannot fail. Postgres would refuse a NUL character in the JSON, but commands never contain
    // NUL.
    serde_json::to_string(words).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::sample::event;
    use stratavore_model::{Millis, Row};

    fn project(name: &str, max_runners: u32) -> Row {
        Row::from(ProjectRecord {
            name: name.parse().unwrap(),
            path: "/srv".into(),
            command: vec!["a".into(), "b c".into()],
            max_runners,
            created_at: Millis(3),
            names_given: 0,
            tells_overlaps: false,
            gathers_evidence: false,
            unsandboxed_tasks: false,
            setup: None,
            needs_test_reports: false,
            needs_check_port: false,
            needs_services: false,
            reviewer: None,
            agent: String::new(),
            weight: 0,
            isolation: stratavore_model::Isolation::Process,
            sandbox: None,
            served_at: Millis(0),
            max_cpu_milli: 0,
            max_memory_bytes: 0,
            time_zone: String::new(),
            file: None,
            repository: None,
        })
    }

    #[test]
    fn an_affected_row_is_copied_from_the_state_once() {
        let state = State::from_rows([project("web", 7), project("api", 5)]);
        let mut quota_set = event(9, EventKind::QuotaSet);
        quota_set.project = Some("web".parse().unwrap());
        let events = [quota_set.clone(), quota_set];
        let batch = Batch::for_events(&state, 12, &events).with_events(
            events.to_vec(),
            &RowHmac::from_state(&state),
            Some(EventId::default()),
        );
        assert_eq!(batch.projects.len(), 1);
        assert_eq!(
            (batch.projects[0].max_runners, batch.projects[0].command.as_str()),
            (7, r#"["a","b c"]"#)
        );
        assert_eq!((batch.events.len(), batch.messages.len(), batch.seen_index), (2, 2, 12));
        assert_eq!(Batch::for_whole_state(&state, 12).projects.len(), 2);
    }

    #[test]
    fn the_row_of_a_deleted_runner_comes_from_its_events() {
        let state = State::new();
        let id: RunnerId = "0000000000".parse().unwrap();
        let event_at = |index, kind| {
            let project = Some("web".parse().unwrap());
            RecordedEvent { runner: Some(id), project, ..event(index, kind) }
        };
        let events = vec![event_at(1, EventKind::RunnerStarted), event_at(2, EventKind::RunnerFailed)];
        let batch =
            Batch::for_events(&state, 9, &events).with_events(events, &RowHmac::from_state(&state), None);
        assert_eq!(batch.runners.len(), 1);
        let row = &batch.runners[0];
        assert_eq!((row.state.as_str(), row.ended_at_ms, row.name.clone()), ("failed", Some(2), None));
        assert!(batch.messages.is_empty());
    }
}
