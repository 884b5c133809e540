//! Code that the session commands share. This file reads sessions from the cluster's state. The submodules read a session's stored
//! content, transfer its files, and connect to its host.

pub(crate) mod content;
pub(crate) mod store;
pub(crate) mod tree;
pub(crate) mod tunnel;

use stratavore_adapter::Kind;
use stratavore_proto::v1::{
    AdoptSessionRequest, GetSessionRequest, ListSessionsRequest, Session, SessionSpec, SessionSummary,
};

use crate::app::App;
use crate::client;
use crate::errors::{Exit, Failure, Result};

/// Looks up a session by name, id or unique id prefix.
pub(crate) async fn get(app: &App, name: &str) -> Result<Session> {
    let call = async |channel| {
        client::sessions(channel).get_session(GetSessionRequest { session: name.into() }).await
    };
    Ok(Box::pin(app.client()?.read(&format!("find session {name}"), call)).await?.session.unwrap_or_default())
}

/// Like [`get`], but if the session's state is `found`, this also registers it with the cluster. Such a session exists only as files in
/// the session store, for example after an import or a restore.
pub(crate) async fn get_or_adopt(app: &App, name: &str) -> Result<Session> {
    let session = get(app, name).await?;
    if session.state != "found" {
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

/// Returns all matching sessions, the most recently active first. Also returns how many sessions in the state `found` were left out.
pub(crate) async fn list(app: &App, mut request: ListSessionsRequest) -> Result<(Vec<Session>, u32)> {
    let mut all: Vec<Session> = Vec::new();
    loop {
        let call = async |channel| client::sessions(channel).list_sessions(request.clone()).await;
        let page = app.client()?.read("list the sessions", call).await?;
        all.extend(page.sessions);
        if page.next_page_token.is_empty() {
            all.sort_by_key(|session| std::cmp::Reverse(session.active_at_unix_ms));
            return Ok((all, page.more_found));
        }
        request.page_token = page.next_page_token;
    }
}

/// The part of the launch settings that is specific to sessions.
pub(crate) fn spec(session: &Session) -> SessionSpec {
    session.spec.as_ref().and_then(|spec| spec.session.clone()).unwrap_or_default()
}

pub(crate) fn summary(session: &Session) -> SessionSummary {
    session.summary.clone().unwrap_or_default()
}

/// Which agent program the session runs. An unknown one counts as a plain command.
pub(crate) fn kind(session: &Session) -> Kind {
    Kind::parse(&spec(session).agent).unwrap_or(Kind::Command)
}

/// Returns a function that converts a local error into the failure "cannot WHAT", with the error as its cause.
pub(crate) fn cannot<E: std::fmt::Display>(what: impl std::fmt::Display) -> impl Fn(E) -> Failure {
    move |error| Failure::new(Exit::Generic, format!("cannot {what}")).cause(error.to_string())
}

/// Reads an environment variable. An empty value counts as unset.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
