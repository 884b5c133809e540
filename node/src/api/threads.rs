//! Gives a coding agent the issues and pull requests that a person's request names. Its session is guarded from then on (rule G5).

use std::time::Duration;

use stratavore_contributions::referred::{Briefing, Occasion, Request, Threads};
use stratavore_contributions::{Contribution, Setting};
use stratavore_model::forge::ContributionState;
use stratavore_model::{ProjectName, Rejected, SessionRecord, State};
use stratavore_proto::v1;
use tokio::time::timeout;
use uuid::Uuid;

use super::Api;
use super::caller::{Authorized, Operate};
use crate::convert::runner::is_for_model_proxy;
use crate::error::ApiError;
use crate::forges::{setting, threads_of};
use crate::persons::is_personal;

/// The first cluster version that stores a session's threads.
const THREADS_VERSION: u32 = 11;
/// A launch's message may have 16 KiB, and the approval of a plan adds to it.
const MESSAGE_BYTES_MAX: usize = 15 << 10;
const READ_TIMEOUT: Duration = Duration::from_secs(20);

/// Who has written a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Writer {
    Person,
    /// A model must not have anything fetched by writing about it, and cannot admit a reader's text (rule G4).
    Runner,
}

/// The session that a launch resumes or forks.
fn source_of<'a>(state: &'a State, session: &v1::SessionSpec) -> Option<&'a SessionRecord> {
    let forked = session.origin.as_ref().filter(|_| session.id.is_empty());
    state.session(forked.map_or(&session.id, |origin| &origin.scope).parse().ok()?)
}

/// The words that the person has given with this launch.
fn request_of(session: &v1::SessionSpec, occasion: Occasion) -> String {
    match occasion {
        Occasion::First => format!("{}\n\n{}", session.prompt, session.message),
        Occasion::FollowUp if stratavore_launch::is_continuation_prompt(&session.message) => String::new(),
        Occasion::FollowUp => session.message.clone(),
    }
}

fn withheld(request: &Request<'_>, why: &str) -> Vec<String> {
    vec![format!("warning: the agent does not get the text of {}, because {why}", request.names())]
}

fn with_briefing(message: &str, briefing: &Briefing, setting: &Setting) -> String {
    let text = briefing.text(MESSAGE_BYTES_MAX.saturating_sub(message.len()), setting.dialect());
    match (message, text.as_str()) {
        (only, "") | ("", only) => only.into(),
        _ => format!("{message}\n\n{text}"),
    }
}

/// Takes from a session that becomes guarded what it may not have. Returns what its person must be told.
fn guard(spec: &mut v1::RunnerSpec) -> Vec<String> {
    spec.session.get_or_insert_default().guarded = true;
    let is_barred =
        |var: &mut v1::EnvVar| is_personal(&var.name, &var.value) && !is_for_model_proxy(&var.name);
    // A git identity is dropped too, which the task's result says.
    let mut dropped = Vec::from_iter(spec.env.extract_if(.., is_barred).map(|var| var.name));
    dropped.retain(|name| !name.starts_with("GIT_AUTHOR_") && !name.starts_with("GIT_COMMITTER_"));
    let dropped = (!dropped.is_empty()).then(|| {
        format!(
            "warning: these variables are kept from a session that reads text from a forge: {}",
            dropped.join(", ")
        )
    });
    dropped
        .into_iter()
        .chain(["to name an issue without giving it to the agent, put it in backticks".into()])
        .collect()
}

impl Api {
    async fn read_threads(
        &self,
        request: &Request<'_>,
        setting: &Setting,
        threads: &mut Threads,
    ) -> Result<Briefing, Rejected> {
        let read = async { request.read(&*self.sessions.forges.client(&setting.forge)?, threads).await };
        let why = match timeout(READ_TIMEOUT, Box::pin(read)).await {
            Ok(Ok(briefing)) => return Ok(briefing),
            Ok(Err(error)) => error.to_string(),
            Err(_) => "the forge does not answer".into(),
        };
        Err(Rejected::bad_argument(
            "prompt",
            format!("the request names {}, which cannot be read now: {why}", request.names()),
            "try again later, or put the reference in backticks and paste its text",
        ))
    }

    /// For a launch whose isolation is chosen. Returns what the person must be told.
    pub(super) async fn add_threads(
        &self,
        caller: &Authorized<Operate>,
        writer: Writer,
        launch: &mut v1::LaunchRunnersRequest,
    ) -> Result<Vec<String>, ApiError> {
        let Some(spec) = &mut launch.spec else { return Ok(Vec::new()) };
        let is_sandboxed = matches!(spec.isolation(), v1::Isolation::Sandbox | v1::Isolation::Container);
        let (Some(session), Ok(project)) = (spec.session.as_mut(), launch.project.parse::<ProjectName>())
        else {
            return Ok(Vec::new());
        };
        let (setting, mut threads, occasion, was_guarded, is_stored) = self.raft.read(|state| {
            let source = source_of(state, session);
            let mut threads = source.map(|source| threads_of(&source.spec)).unwrap_or_default();
            if let Some(pull) = source.and_then(|source| state.contribution_of(source))
                && pull.status.state == ContributionState::Merged
                && let Ok(merged) = Contribution::of_row(pull)
            {
                threads.follow_merge(&merged);
            }
            (
                setting(state, &project).filter(|_| caller.is_allowed(state, Some(&project))),
                threads,
                if source.is_some() { Occasion::FollowUp } else { Occasion::First },
                source.is_some_and(|source| source.spec.is_guarded()),
                state.is_version_at_least(THREADS_VERSION),
            )
        });
        // Whatever a client has sent.
        session.threads = threads.to_spec();
        let Some(setting) = setting.filter(|_| writer == Writer::Person && session.agent != "command") else {
            return Ok(Vec::new());
        };
        let Some(request) = Request::parse(&request_of(session, occasion), &setting, occasion) else {
            return Ok(Vec::new());
        };
        if !is_sandboxed || session.has_personal_sandbox {
            let why = "text from a forge goes only to a session with --isolation sandbox or container; paste the text instead";
            return Ok(withheld(&request, why));
        }
        if !is_stored {
            return Ok(withheld(&request, "some nodes have not been upgraded yet"));
        }
        let briefing = self.read_threads(&request, &setting, &mut threads).await?;
        if briefing.is_empty() {
            return Ok(briefing.notes);
        }
        session.message = with_briefing(&session.message, &briefing, &setting);
        session.threads = threads.to_spec();
        let mut notes = briefing.notes;
        if !was_guarded {
            notes.extend(guard(spec));
        }
        Ok(notes)
    }

    /// What the sender of a message to a running session must be told. A session becomes guarded, and gets its copy of the forge, only
    /// when a run begins.
    pub(super) fn threads_not_given(&self, session: Uuid, message: &str) -> Vec<String> {
        let found = self.raft.read(|state| setting(state, &state.session(session)?.project));
        let request = found.as_ref().and_then(|setting| Request::parse(message, setting, Occasion::FollowUp));
        let why = "the session is running; paste the text, or name it again once the session has stopped";
        request.map(|request| withheld(&request, why)).unwrap_or_default()
    }
}
