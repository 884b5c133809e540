//! Gives a coding agent the issues and pull requests that a person's request names. Its session is guarded from then on (rule G5).

use std::time::Duration;

use stratavore_adapter::mail::{NOTICE_MARK, is_slash_command};
use stratavore_contributions::referred::{Briefing, Occasion, Request, Threads};
use stratavore_contributions::{Contribution, Setting};
use stratavore_model::forge::ContributionState;
use stratavore_model::session::SandboxKind;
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
pub(super) const READ_TIMEOUT: Duration = Duration::from_secs(20);
/// An interrupt must not wait long for the forge.
pub(super) const URGENT_READ_TIMEOUT: Duration = Duration::from_secs(3);
/// A running session has no file with the rest of a thread.
const THREAD_BYTES_MAX_WITHIN_RUN: usize = 256 << 10;
const ONLY_SANDBOXED: &str =
    "text from a forge goes only to a session with --isolation sandbox or container; paste the text instead";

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
        Occasion::FollowUp | Occasion::WithinRun => session.message.clone(),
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
        patience: Duration,
    ) -> Result<Briefing, String> {
        let read = async { request.read(&*self.sessions.forges.client(&setting.forge)?, threads).await };
        match timeout(patience, Box::pin(read)).await {
            Ok(read) => read.map_err(|error| error.to_string()),
            Err(_) => Err("the forge does not answer".into()),
        }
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
            return Ok(withheld(&request, ONLY_SANDBOXED));
        }
        if !is_stored {
            return Ok(withheld(&request, "some nodes have not been upgraded yet"));
        }
        let unreadable = |why| {
            Rejected::bad_argument(
                "prompt",
                format!("the request names {}, which cannot be read now: {why}", request.names()),
                "try again later, or put the reference in backticks and paste its text",
            )
        };
        let briefing =
            self.read_threads(&request, &setting, &mut threads, READ_TIMEOUT).await.map_err(unreadable)?;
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

    /// Returns what a running session gets for a person's `message`, and what that person must be told. The message is never
    /// refused, since it may be a correction. A session becomes guarded only when a run begins, so any other gets no thread.
    pub(super) async fn with_threads(
        &self,
        session: Uuid,
        message: &str,
        patience: Duration,
    ) -> (String, Vec<String>) {
        let unchanged = || (message.to_owned(), Vec::new());
        let found = self.raft.read(|state| {
            let record = state.session(session)?;
            Some((setting(state, &record.project)?, record.name.clone(), record.spec.clone()))
        });
        let Some((setting, name, spec)) = found else { return unchanged() };
        let mut threads = threads_of(&spec);
        let request = Request::parse(message, &setting, Occasion::WithinRun);
        let Some(request) = request.and_then(|request| request.apart_from(&threads)) else {
            return unchanged();
        };
        let is_personal = spec.session.as_ref().is_some_and(|own| own.sandbox == SandboxKind::Personal);
        let why = if !spec.isolation.is_sandboxed() || is_personal {
            ONLY_SANDBOXED.into()
        } else if spec.is_guarded() {
            match self.read_threads(&request, &setting, &mut threads, patience).await {
                Ok(briefing) if briefing.is_empty() => return (message.into(), briefing.notes),
                Ok(briefing) => {
                    let text = briefing.text(THREAD_BYTES_MAX_WITHIN_RUN, setting.dialect());
                    return (format!("{message}\n\n{text}"), briefing.notes);
                }
                Err(why) => format!("it cannot be read now: {why}"),
            }
        } else {
            format!(
                "this run has your secrets and settings, which text from a forge must not reach; paste the text, or run \
                 `stratavore kill {name}` and send the message again"
            )
        };
        let notice =
            format!("{NOTICE_MARK}You have not been given the text of {}. Do not guess it.", request.names());
        let text = if is_slash_command(message) { message.into() } else { format!("{message}\n\n{notice}") };
        (text, withheld(&request, &why))
    }
}
