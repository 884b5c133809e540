//! Code shared by the session commands: rows, the store, trees on this machine, and the connection to a session's host.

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

/// The session that a person has named.
pub(crate) async fn get(app: &App, name: &str) -> Result<Session> {
    let call = async |channel| {
        client::sessions(channel).get_session(GetSessionRequest { session: name.into() }).await
    };
    Ok(Box::pin(app.client()?.read(&format!("find session {name}"), call)).await?.session.unwrap_or_default())
}

/// The same, with a row if it had none.
pub(crate) async fn adopted(app: &App, name: &str) -> Result<Session> {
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

/// All pages, the most recently active session first; and how many found ones are left out.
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

pub(crate) fn spec(session: &Session) -> SessionSpec {
    session.spec.as_ref().and_then(|spec| spec.session.clone()).unwrap_or_default()
}

pub(crate) fn summary(session: &Session) -> SessionSummary {
    session.summary.clone().unwrap_or_default()
}

pub(crate) fn kind(session: &Session) -> Kind {
    Kind::parse(&spec(session).agent).unwrap_or(Kind::Command)
}

/// For what has gone wrong on this machine; the error's own text has the next step.
pub(crate) fn cannot<E: std::fmt::Display>(what: impl std::fmt::Display) -> impl Fn(E) -> Failure {
    move |error| Failure::new(Exit::Generic, format!("cannot {what}")).cause(error.to_string())
}

/// A variable of this process, as the adapters ask for them.
pub(crate) fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}
