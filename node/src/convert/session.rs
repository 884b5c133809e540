//! Converts sessions, their specs and their summaries between API messages and the model. A session is a conversation with a coding
//! agent that can outlast the runner (the process on a host) that currently runs it.

use stratavore_model::session::{self, Origin, Point, Summary, Workspace};
use stratavore_model::{Rejected, SessionRecord, SessionSpec, State};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::convert::{id, runner};

/// Generates the conversions of a summary in both directions, since the listed fields have the same names.
macro_rules! summary {
    ($($field:ident),*) => {
        pub(crate) fn summary_of(message: v1::SessionSummary) -> Summary {
            Summary { has_side_data: message.apart, $($field: message.$field),* }
        }

        fn summary_to_proto(summary: Summary) -> v1::SessionSummary {
            v1::SessionSummary { apart: summary.has_side_data, $($field: summary.$field),* }
        }
    };
}

summary! {
    activity, detail, until_ms, own_id, title, model, turns, last_sentence, input_tokens, output_tokens,
    cache_tokens, files_changed, checkpoint, checkpoint_turn, checkpoint_bytes, checkpoint_at_ms,
    left_out, tree, port, problem, closed, attached, task
}

/// Converts a session to its API message. Its state is `found` if it exists only in the session store and not in the replicated state.
pub(crate) fn to_proto(record: &SessionRecord, state: &State) -> v1::Session {
    let live_runner = record.owner(state);
    // Without a live runner, show the host on which the session last ran.
    let host = live_runner.and_then(|live| live.host).or_else(|| record.resume_point.map(|point| point.host));
    v1::Session {
        id: record.id.to_string(),
        name: record.name.to_string(),
        project: record.project.to_string(),
        state: state.session(record.id).map_or("found", |_| record.shown_state(state)).into(),
        runner: record.runner.map(|id| id.to_string()).unwrap_or_default(),
        live: live_runner.is_some(),
        host: host.and_then(|id| state.host(id)).map(|host| host.name.to_string()).unwrap_or_default(),
        created_by: record.created_by.to_string(),
        spec: Some(runner::spec_to_proto(&record.spec)),
        summary: Some(summary_to_proto(Summary { detail: record.detail(state), ..record.summary.clone() })),
        created_at_unix_ms: id::millis(record.created_at),
        active_at_unix_ms: id::millis(record.active_at),
        excerpt: String::new(),
        parent_runner: record
            .spec
            .parent
            .as_ref()
            .map(|parent| parent.runner.to_string())
            .unwrap_or_default(),
        ancestors: record.spec.ancestors().iter().map(Uuid::to_string).collect(),
    }
}

pub(crate) fn spec_to_proto(spec: &SessionSpec) -> v1::SessionSpec {
    let workspace = match spec.workspace {
        Workspace::Auto => v1::Workspace::Unspecified,
        Workspace::Path => v1::Workspace::Path,
        Workspace::Worktree => v1::Workspace::Worktree,
        Workspace::Scratch => v1::Workspace::Scratch,
    };
    let origin =
        |Origin { scope, end, turn }| v1::SessionOrigin { scope, epoch: end.epoch, offset: end.offset, turn };
    v1::SessionSpec {
        id: spec.id.to_string(),
        agent: spec.agent.clone(),
        chat: spec.chat,
        workspace: workspace.into(),
        program: spec.needs.strip_prefix(session::PROGRAM_FEATURE).unwrap_or_default().into(),
        home: spec.home.clone(),
        message: spec.message.clone(),
        origin: spec.origin.clone().map(origin),
    }
}

/// Converts a spec from its API message. A spec with an id resumes that session; one without gets a new id.
pub(crate) fn spec_of(message: v1::SessionSpec) -> Result<Box<SessionSpec>, Rejected> {
    let workspace = match message.workspace() {
        v1::Workspace::Unspecified => Workspace::Auto,
        v1::Workspace::Path => Workspace::Path,
        v1::Workspace::Worktree => Workspace::Worktree,
        v1::Workspace::Scratch => Workspace::Scratch,
    };
    let v1::SessionSpec { id, agent, chat, program, home, message, origin, .. } = message;
    let resumes = !id.is_empty();
    let id = if resumes { id_of(&id)? } else { Uuid::new_v4() };
    // The feature that a host must offer to run this session.
    let needs = if program.is_empty() {
        session::FEATURE.into()
    } else {
        [session::PROGRAM_FEATURE, &program].concat()
    };
    let origin = origin.map(|v1::SessionOrigin { scope, epoch, offset, turn }| Origin {
        scope,
        end: Point { epoch, offset },
        turn,
    });
    Ok(Box::new(SessionSpec { id, resumes, agent, chat, workspace, needs, home, message, origin }))
}

/// Parses a session id. Text that is not an id is reported as an unknown session.
pub(crate) fn id_of(text: &str) -> Result<Uuid, Rejected> {
    text.parse().map_err(|_| session::not_found(text))
}
