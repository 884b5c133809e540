//! Finds out what has become of a push. The clone knows only that it has sent it, and it may since have been withdrawn or refused.

use std::path::Path;

use stratavore_checkpoint::{PushState, ReceivedPush};
use stratavore_journal::push::{self, Push};
use stratavore_journal::remote;
use stratavore_proto::SessionState;
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::{ListMessagesRequest, Session};

use crate::app::App;
use crate::client;
use crate::errors::Result;
use crate::session::content::{self, Content};
use crate::session::store::{Operation, Store};
use crate::session::tree::TempVault;

/// The uploads that the session's run or its queued messages name. Call it before the checkpoint is taken, to which they move.
async fn announced(app: &App, session: &Session) -> Result<Vec<String>> {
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

async fn received(app: &App, session: &Session, content: &Content) -> Result<Vec<ReceivedPush>> {
    let vault = TempVault::new()?;
    // If that fails, `fetch` downloads every object.
    vault.vault.borrow_from(Path::new(".")).ok();
    let newest = content.checkpoint_of_turn(session, None)?.checkpoint.clone();
    vault.fetch(app, session, &newest).await?;
    vault.run_blocking("read the task's files", move |vault, _| vault.received_pushes(&newest)).await
}

/// Whether the session has merged `tip`, or is going to without another push. `stored` is what the store has of it.
pub(super) async fn has_or_gets(app: &App, session: &Session, stored: &Content, tip: &str) -> Result<bool> {
    let mut pushes = received(app, session, stored).await?;
    let is_merged = pushes.iter().any(|push| push.tip == tip && push.state == PushState::Merged);
    if is_merged || !session.live {
        return Ok(is_merged);
    }
    let packs = announced(app, session).await?;
    if session.state() != SessionState::Starting {
        let current = Box::pin(content::checkpoint_and_read(app, session, false)).await?;
        pushes = received(app, session, &current).await?;
    }
    let store = Store::new(app, Operation::ReadSession);
    let mut sent = Vec::new();
    for pack in &packs {
        let records = remote::get_all(&store, &push::key(&session.id, pack)).await?;
        sent.extend(records.iter().filter_map(|record| serde_json::from_slice::<Push>(record).ok()));
    }
    Ok(is_coming(tip, &sent, &pushes))
}

/// The repository's word on a push counts, since its message or its run can outlast a refusal.
fn is_coming(tip: &str, announced: &[Push], received: &[ReceivedPush]) -> bool {
    let is_received = |push: &Push| received.iter().any(|known| known.id == push.id());
    received.iter().any(|push| push.tip == tip && push.state != PushState::Refused)
        || announced.iter().any(|push| push.commit == tip && !is_received(push))
}

#[cfg(test)]
mod tests {
    use stratavore_journal::names::UPLOAD_PREFIX;

    use super::*;

    #[test]
    fn a_push_that_was_withdrawn_or_refused_is_not_coming() {
        use PushState::{Merged, Refused, Waiting};
        let announce =
            |id| Push { pack: format!("{UPLOAD_PREFIX}{id}"), commit: "tip".into(), ..Push::default() };
        for (announced, state, expected) in [
            (None, None, false),
            (Some("1"), None, true),
            (None, Some(Waiting), true),
            (None, Some(Merged), true),
            (Some("1"), Some(Refused), false),
            (Some("2"), Some(Refused), true),
        ] {
            let received = state.map(|state| ReceivedPush { id: "1".into(), tip: "tip".into(), state });
            let announced = announced.map(announce);
            let is_coming = |tip| is_coming(tip, announced.as_slice(), received.as_slice());
            assert_eq!([is_coming("tip"), is_coming("other")], [expected, false], "{announced:?} {state:?}");
        }
    }
}
