//! Finds the pushes that a running session has yet to merge. The clone knows only what it has sent, which may since have been withdrawn
//! or refused.

use stratavore_journal::push::{self, Push};
use stratavore_journal::remote;
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::{ListMessagesRequest, Session};

use crate::app::App;
use crate::client;
use crate::errors::Result;
use crate::session::content::Content;
use crate::session::store::{Operation, Store};

/// The uploads that the session's run or its queued messages name. Call it before the journal is read, to which they move.
pub(super) async fn announced(app: &App, session: &Session) -> Result<Vec<String>> {
    let list = async |whole: Option<String>| {
        let request = ListMessagesRequest { session: session.id.clone(), whole };
        let call = async |channel| client::sessions(channel).list_messages(request.clone()).await;
        app.client()?.read("list the messages", call).await.map(|listed| listed.messages)
    };
    let mut packs = Vec::new();
    let action =
        session.spec.as_ref().and_then(|spec| spec.session.as_ref()?.action.as_ref()?.action.as_ref());
    if let Some(Action::Push(pushed)) = action {
        packs.push(pushed.pack.clone());
    }
    for mut message in list(None).await? {
        if message.bytes > message.text.len() as u64 {
            let again = list(Some(message.id.clone())).await?;
            message = again.into_iter().find(|whole| whole.id == message.id).unwrap_or(message);
        }
        packs.extend(push::announced_in(&message.text).last().map(String::from));
    }
    Ok(packs)
}

/// Whether the session is going to merge `tip` without another push.
pub(super) async fn includes(
    app: &App,
    session: &Session,
    content: &Content,
    announced: &[String],
    tip: &str,
) -> Result<bool> {
    if content.pushes.values().flatten().any(|received| received == tip) {
        return Ok(true);
    }
    let store = Store::new(app, Operation::ReadSession);
    for pack in announced.iter().filter(|pack| !content.pushes.contains_key(*pack)) {
        for stored in remote::get_all(&store, &push::key(&session.id, pack)).await? {
            if serde_json::from_slice::<Push>(&stored).is_ok_and(|push| push.commit == tip) {
                return Ok(true);
            }
        }
    }
    Ok(false)
}
