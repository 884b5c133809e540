//! Code that the CLI's session commands share. This file reads sessions from the cluster's replicated state. The submodules
//! read a session's stored content, transfer its files, and connect to its host.
//!
//! The nodes keep the content of sessions in the session store, apart from the replicated state. A session has the state
//! `found` if it exists only in that store, for example after an import or a restore.

pub(crate) mod content;
pub(crate) mod store;
pub(crate) mod tree;
pub(crate) mod tunnel;

use stratavore_adapter::Kind;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{
    AcceptTaskRequest, AdoptSessionRequest, DeleteSessionRequest, GetSessionRequest, ListAttemptsRequest,
    ListAttemptsResponse, ListSessionsRequest, Session, SessionSpec, SessionSummary,
};

use crate::app::App;
use crate::errors::{Exit, Failure, Result};
use crate::{client, view};

/// Looks up a session by name, id or unique id prefix.
pub(crate) async fn get(app: &App, name: &str) -> Result<Session> {
    fetch(app, GetSessionRequest { session: name.into(), ..Default::default() }).await
}

/// Like [`get`], for commands that only read. A task's name stands for one of its attempts even before one is chosen.
pub(crate) async fn get_to_read(app: &App, name: &str) -> Result<Session> {
    let session =
        fetch(app, GetSessionRequest { session: name.into(), session_or_task: name.into() }).await?;
    if !session.chosen {
        Box::pin(announce_attempt(app, name, &session.name)).await;
    }
    Ok(session)
}

async fn fetch(app: &App, request: GetSessionRequest) -> Result<Session> {
    let call = async |channel| client::sessions(channel).get_session(request.clone()).await;
    let operation = format!("find session {}", request.session);
    Ok(Box::pin(app.client()?.read(&operation, call)).await?.session.unwrap_or_default())
}

/// Tells the person if the cluster has answered for the task `asked` with its attempt `shown`.
pub(crate) async fn announce_attempt(app: &App, asked: &str, shown: &str) {
    if !shown.starts_with(&format!("{}-", asked.to_ascii_lowercase())) {
        return;
    }
    let request = ListAttemptsRequest { session: asked.into(), count_lines: false };
    if let Ok(task) = attempts(app, request).await {
        view::print_message(&format!(
            "this is {shown}, one of {} attempts; `stratavore sessions attempts {}` compares them",
            task.attempts.len(),
            task.name
        ));
    }
}

/// Like [`get`], but if the session is `found`, also *adopts* it: the cluster adds it to the replicated state.
pub(crate) async fn get_or_adopt(app: &App, name: &str) -> Result<Session> {
    let session = get(app, name).await?;
    if session.state() != SessionState::Found {
        return Ok(session);
    }
    let call = async |channel, request_id| {
        client::sessions(channel)
            .adopt_session(AdoptSessionRequest { request_id, session_id: session.id.clone() })
            .await
    };
    Ok(Box::pin(app.client()?.mutate(&format!("adopt session {name}"), None, call))
        .await?
        .session
        .unwrap_or_default())
}

/// The most sessions that `newest` of a [`ListSessionsRequest`] can ask for.
pub(crate) const NEWEST_MAX: u32 = 500;

/// Returns all matching sessions, the most recently active first. Sessions in the state `found` are listed only if the request
/// asks for them. The returned number says how many `found` sessions were left out.
pub(crate) async fn list(app: &App, mut request: ListSessionsRequest) -> Result<(Vec<Session>, u32)> {
    let mut all: Vec<Session> = Vec::new();
    loop {
        let call = async |channel| client::sessions(channel).list_sessions(request.clone()).await;
        let page = app.client()?.read("list the sessions", call).await?;
        // A node of release 0.6.0 ignores these filters, and `sessions delete` selects with them.
        all.extend(page.sessions.into_iter().filter(|session| {
            (request.stages.is_empty() || request.stages.contains(&session.stage))
                && request.active_since_unix_ms.is_none_or(|since| session.active_at_unix_ms >= since)
                && request.active_before_unix_ms.is_none_or(|before| session.active_at_unix_ms < before)
        }));
        if page.next_page_token.is_empty() {
            all.sort_by_key(|session| std::cmp::Reverse(session.active_at_unix_ms));
            return Ok((all, page.more_found));
        }
        request.page_token = page.next_page_token;
    }
}

pub(crate) async fn attempts(app: &App, request: ListAttemptsRequest) -> Result<ListAttemptsResponse> {
    let call = async |channel| client::workflows(channel).list_attempts(request.clone()).await;
    Box::pin(app.client()?.read(&format!("list the attempts at {}", request.session), call)).await
}

/// Lets a task count as if it had succeeded.
pub(crate) async fn accept(app: &App, session: &Session, reason: Option<&str>) -> Result<()> {
    let call = async |channel, request_id| {
        let reason = reason.unwrap_or_default().into();
        client::workflows(channel)
            .accept_task(AcceptTaskRequest {
                request_id,
                session: session.id.clone(),
                reason,
                warnings: Vec::new(),
            })
            .await
    };
    Box::pin(app.client()?.mutate(&format!("accept {}", session.name), None, call)).await.map(drop)
}

pub(crate) async fn dismiss_warnings(app: &App, session: &Session, ids: &[String]) -> Result<()> {
    let call = async |channel, request_id| {
        let request = AcceptTaskRequest {
            request_id,
            session: session.id.clone(),
            reason: String::new(),
            warnings: ids.to_vec(),
        };
        client::workflows(channel).accept_task(request).await
    };
    Box::pin(app.client()?.mutate(&format!("dismiss the warnings of {}", session.name), None, call))
        .await
        .map(drop)
}

pub(crate) async fn delete(app: &App, session: &Session) -> Result<()> {
    let call = async |channel, request_id| {
        client::sessions(channel)
            .delete_session(DeleteSessionRequest {
                request_id,
                session_id: session.id.clone(),
                abandon_pull_request: false,
            })
            .await
    };
    Box::pin(app.client()?.mutate(&format!("delete session {}", session.name), None, call)).await.map(drop)
}

/// Returns the session-specific part of the settings with which the session was launched.
pub(crate) fn session_launch_settings(session: &Session) -> SessionSpec {
    session.spec.as_ref().and_then(|spec| spec.session.clone()).unwrap_or_default()
}

/// Returns what the session's host last reported about the session, such as its title and its number of turns.
pub(crate) fn latest_report(session: &Session) -> SessionSummary {
    session.summary.clone().unwrap_or_default()
}

/// Returns which coding agent the session runs. If the coding agent's name is not recognized, the result is `Kind::Command`,
/// which stands for a program that is not a coding agent.
pub(crate) fn coding_agent_kind(session: &Session) -> Kind {
    Kind::parse(&session_launch_settings(session).agent).unwrap_or(Kind::Command)
}

/// Returns a function for `map_err`. It converts an error into a [`Failure`] with the message "cannot {action}", and with the
/// error as its cause.
pub(crate) fn failed_to<E: std::fmt::Display>(action: impl std::fmt::Display) -> impl Fn(E) -> Failure {
    move |error| Failure::new(Exit::Generic, format!("cannot {action}")).cause(error.to_string())
}

/// Reads an environment variable. An empty value counts as unset.
pub(crate) fn env_variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
