//! Builds the rows of the web page's overview: one for each session, and one for each runner that has no session. A session has
//! at most one live runner at a time.

use stratavore_model::forge::ContributionState;
use stratavore_model::session::status::{Action, Reason, Status};
use stratavore_model::spending::{self, METER_RETENTION_MS, Pricing};
use stratavore_model::{RunnerId, RunnerRecord, RunnerSpec, SessionRecord, State};
use stratavore_proto::v1::{BudgetKey, OverviewRow};
use uuid::Uuid;

use super::table::Entry;
use crate::api::prompts;
use crate::convert::status::{self, Subject};
use crate::convert::{forge, id, result};

/// The length limit of a row's title and of its detail.
const TEXT_BYTES_MAX: usize = 200;
/// The length limit of a reason. It is higher, because a reason ends with what to do next.
const REASON_BYTES_MAX: usize = 600;
/// How many words of a command line a row shows.
const COMMAND_WORDS_MAX: usize = 20;

/// Identifies the session or runner that a row shows.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Key {
    Session(Uuid),
    Runner(RunnerId),
}

impl Key {
    /// The key of the row that shows `runner`. If the runner belongs to a session, that is the session's row.
    pub(super) fn for_runner(runner: &RunnerRecord) -> Self {
        runner.spec.session.as_ref().map_or(Self::Runner(runner.id), |session| Self::Session(session.id))
    }

    /// The other rows whose status can change with this one.
    pub(super) fn relatives(self, state: &State) -> Vec<Self> {
        let Self::Session(id) = self else { return Vec::new() };
        let Some(session) = state.session(id) else { return Vec::new() };
        let checked_task = session.spec.check_run().map(|run| run.task);
        let mut ids = session.relatives(state);
        ids.extend(checked_task);
        // Only a project's newest setup task can need a person.
        if session.spec.setup_order().is_some() {
            let of_project = state.sessions().filter(|other| other.project == session.project);
            ids.extend(of_project.filter(|other| other.spec.setup_order().is_some()).map(|other| other.id));
        }
        ids.into_iter().map(Self::Session).collect()
    }

    /// Builds an [`Entry`]: the row, and the data that decides who can see it. Returns `None` if the session or runner no longer
    /// exists.
    pub(super) fn build_entry(self, state: &State) -> Option<Entry> {
        match self {
            Self::Session(id) => {
                let session = state.session(id).filter(|session| !session.deleted);
                // A preview or a check run shows its failures elsewhere, and needs a row only for a question about the network.
                let session = session.filter(|session| {
                    !session.spec.is_helper()
                        || state.pending_questions().any(|question| question.session == id)
                });
                session.map(|session| session_entry(session, state))
            }
            Self::Runner(id) => state.runner(id).map(|runner| runner_entry(runner, state)),
        }
    }
}

fn session_entry(record: &SessionRecord, state: &State) -> Entry {
    let (live_runner, summary) = (record.owning_runner(state), &record.summary);
    // If the session has no live runner, show the host on which it last ran. The session's `resume_point` records that host.
    let host = live_runner.map_or_else(|| record.resume_point.map(|point| point.host), |runner| runner.host);
    // `record.runner` is the session's most recent runner, even if that runner has ended.
    let exit_detail =
        record.runner.and_then(|id| state.runner(id)?.exit.as_ref()).map(|exit| exit.detail.as_str());
    // What the session is waiting for, or its error message.
    let detail = status::detail(record, state);
    let pull = state.contribution_of(record);
    let withheld = summary.describe_withheld().unwrap_or_default();
    // The row's `detail`, a short status text, is the first of these that is not empty.
    let details = [
        pull.filter(|pull| pull.status.state == ContributionState::Stuck)
            .map_or("", |pull| &pull.status.detail),
        detail.as_str(),
        &summary.problem,
        exit_detail.unwrap_or_default(),
        &summary.missing,
        &withheld,
        summary.last_sentence.as_str(),
    ];
    let command = command_line(&record.spec);
    let is_cloned = record.spec.session.as_ref().is_some_and(|spec| spec.repository.is_some());
    let row = OverviewRow {
        id: record.id.to_string(),
        session: true,
        runner: record.runner.map(|id| id.to_string()).unwrap_or_default(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: record.shown_state(state).as_str().into(),
        host: host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        title: if summary.title.is_empty() { command.clone() } else { truncate(&summary.title) },
        detail: details.into_iter().find(|text| !text.is_empty()).map(truncate).unwrap_or_default(),
        created_by: record.created_by.to_string(),
        active_at_unix_ms: id::millis_to_proto(record.active_at),
        live: live_runner.is_some(),
        priority: record.spec.priority,
        turns: summary.turns,
        files_changed: summary.files_changed,
        tokens: summary.tokens(),
        pull: pull.map(|pull| forge::pull_to_proto(pull, state)),
        checks: crate::convert::change::checks_word(record, state).into(),
        is_queued: record.is_queued(state),
        warnings: u32::try_from(record.open_warnings(state).len()).unwrap_or(u32::MAX),
        overlaps: forge::overlaps_to_proto(record, state),
        after: record.waits_for(state),
        attempt_of: record.attempt().map(|attempt| attempt.name.clone()).unwrap_or_default(),
        chosen: record.is_chosen(),
        outcome: result::outcome(record, state).unwrap_or_default().into(),
        proof: result::proof_level(record, state).into(),
        has_plan: record.waiting_plan(state).is_some(),
        edited_tests: !record.edited_tests().is_empty(),
        task_title: task_title(record, state),
        cost_micro_usd: cost(record, state),
        is_cost_estimated: spending::pricing(state, record.id) == Pricing::Extrapolated,
        is_archived: record.task.is_archived,
        target: record.target(state).map(truncate),
        base: record.base().filter(|_| is_cloned).map(String::from),
        attempt_group: record.attempt().map(|attempt| attempt.task.to_string()).unwrap_or_default(),
        stacked_on: pull
            .and_then(stratavore_contributions::Stack::parent_of)
            .and_then(|id| Some(state.contribution(&id)?.sessions.last()?.to_string())),
        builds_on: record.handed().map(|handed| handed.session.to_string()).collect(),
        parent: record.spec.ancestors().first().map(Uuid::to_string).unwrap_or_default(),
        reason: truncate_reason(
            &record.task_result(state).and_then(|result| result.reason).unwrap_or_default(),
        ),
        ..row_of_status(&record.status(state), Subject::session(record, state))
    };
    // `summary.title` comes from the conversation, which people with only the viewer role are not allowed to read. Those people
    // see the command as the title instead.
    let title = if record.spec.has_coding_agent() {
        prompts::without_prompt(&record.spec.command).join(" ")
    } else {
        command
    };
    Entry { project: record.project.clone(), row, title_for_viewers: Some(truncate(&title)) }
}

/// A row that has only the fields of its status.
fn row_of_status(status: &Status<'_>, subject: Subject<'_>) -> OverviewRow {
    let mut status_reason = subject.reason_to_proto(status);
    if let Some(reason) = &mut status_reason {
        reason.text = truncate_reason(&reason.text);
    }
    let held_by = status.reason.as_ref().and_then(Reason::holding_budget).map(|budget| BudgetKey {
        scope: budget.scope.clone(),
        period: budget.period.as_str().into(),
        unit: budget.unit.as_str().into(),
    });
    OverviewRow {
        stage: status.stage.as_str().into(),
        status_reason,
        next: status.actions.first().map(Action::kind).unwrap_or_default().into(),
        is_in_inbox: status.is_in_inbox(),
        held_by,
        ..OverviewRow::default()
    }
}

fn task_title(record: &SessionRecord, state: &State) -> Option<String> {
    let stated = record.summary.change.as_ref().and_then(|change| change.title.as_deref());
    let request = record.request().filter(|_| record.is_task()).and_then(|request| request.lines().next());
    // Work that follows a merge has no title until the agent gives it one.
    let merged =
        record.earlier_pulls(state).filter(|pull| pull.status.state == ContributionState::Merged).last();
    let mut titles = stated
        .into_iter()
        .chain(merged.map(|pull| pull.status.title.as_str()))
        .chain(request)
        .chain([record.summary.title.as_str()]);
    titles.find(|title| !title.trim().is_empty()).filter(|_| record.spec.has_coding_agent()).map(truncate)
}

/// A part of the cost would look like all of it, so there is none for a session whose first meters may be gone.
fn cost(record: &SessionRecord, state: &State) -> Option<u64> {
    let is_complete = state.now().since(record.created_at) < METER_RETENTION_MS;
    let is_known =
        is_complete && matches!(spending::pricing(state, record.id), Pricing::Listed | Pricing::Extrapolated);
    Some(spending::cost_limit::spent(state, record.id)).filter(|spent| is_known && *spent > 0)
}

fn runner_entry(record: &RunnerRecord, state: &State) -> Entry {
    let row = OverviewRow {
        id: record.id.to_string(),
        runner: record.id.to_string(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: if stratavore_model::state::query::ended_with_error(record) {
            "failed"
        } else {
            record.shown_state().as_str()
        }
        .into(),
        host: record.host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        title: command_line(&record.spec),
        detail: truncate(&record.describe_end()),
        created_by: record.created_by.to_string(),
        active_at_unix_ms: id::millis_to_proto(
            record.ended_at.or(record.started_at).unwrap_or(record.created_at),
        ),
        live: record.is_live(),
        priority: record.spec.priority,
        is_queued: record.is_queued(),
        ..row_of_status(&record.status(state), Subject::runner(record, state))
    };
    Entry { project: record.project.clone(), row, title_for_viewers: None }
}

fn command_line(spec: &RunnerSpec) -> String {
    truncate(
        &spec.command.iter().take(COMMAND_WORDS_MAX).map(|word| truncate(word)).collect::<Vec<_>>().join(" "),
    )
}

fn truncate_reason(text: &str) -> String {
    text[..text.floor_char_boundary(REASON_BYTES_MAX)].to_owned()
}

fn truncate(text: &str) -> String {
    text[..text.floor_char_boundary(TEXT_BYTES_MAX)].to_owned()
}
