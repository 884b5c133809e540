//! `stratavore sessions --like`: lists the sessions that are most like a session or a text.

use stratavore_proto::v1::ListSessionsRequest;

use crate::app::App;
use crate::errors::{Failure, Result};
use crate::filter::one_line;
use crate::{client, session, view};

/// `request` has the other filters.
pub(super) async fn run(app: &App, like: &str, mut request: ListSessionsRequest) -> Result<()> {
    let like = like.trim();
    if like.is_empty() {
        return Err(Failure::usage("--like is empty").advise("give the name of a session, or a text"));
    }
    let named = match like.contains(char::is_whitespace) {
        true => None,
        false => match session::get(app, like).await {
            Err(failure) if failure.reason() == "session_not_found" => None,
            found => Some(found?),
        },
    };
    match &named {
        Some(session) => request.like_session.clone_from(&session.id),
        None => like.clone_into(&mut request.like_text),
    }
    // The node may wait for Postgres and the embeddings endpoint.
    app.client()?.be_patient();
    let call = async |channel| client::sessions(channel).list_sessions(request.clone()).await;
    let found = app.client()?.read("find similar sessions", call).await?;
    let ranking = found.ranking.unwrap_or_default();
    view::session::print_similar(app.output(), &found.sessions, &ranking)?;
    // A mistyped name is taken as a text, so say which it was.
    let subject =
        named.map_or_else(|| format!("the text \"{like:.60}\""), |it| format!("the session {}", it.name));
    view::print_message(&one_line(&format!("compared with {subject}, by {}", ranking.by)));
    ranking.notes.iter().for_each(|note| view::print_message(&one_line(&format!("note: {note}"))));
    Ok(())
}
