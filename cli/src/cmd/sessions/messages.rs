//! `stratavore sessions messages`: lists and withdraws the messages that wait for a chat or task.

use clap::Args;
use serde::Serialize;
use stratavore_proto::v1::{ListMessagesRequest, WaitingMessage, WithdrawMessageRequest};

use crate::app::App;
use crate::errors::Result;
use crate::view::table::Table;
use crate::view::time;
use crate::{client, complete, session, view};

#[derive(Debug, Clone, Args)]
pub(super) struct MessagesArgs {
    /// Name, id or unique id prefix.
    #[arg(value_name = "SESSION", add = complete::sessions())]
    session: String,
    /// Remove this message, so that the model never receives it. A unique prefix of its id is enough.
    #[arg(long, value_name = "MESSAGE")]
    withdraw: Vec<String>,
}

#[derive(Debug, Serialize)]
struct MessageJson {
    id: String,
    state: String,
    sender: String,
    text: String,
    bytes: u64,
    sent_at: Option<String>,
}

pub(super) async fn run(app: &App, args: MessagesArgs) -> Result<()> {
    let session = session::get(app, &args.session).await?;
    for id in &args.withdraw {
        let call = async |channel, request_id| {
            let request =
                WithdrawMessageRequest { request_id, session_id: session.id.clone(), message_id: id.clone() };
            client::sessions(channel).withdraw_message(request).await
        };
        app.client()?.mutate(&format!("withdraw message {id}"), None, call).await?;
    }
    let call = async |channel| {
        client::sessions(channel)
            .list_messages(ListMessagesRequest { session: session.id.clone(), whole: None })
            .await
    };
    let messages = app.client()?.read("list the messages", call).await?.messages;
    let to_json = |message: &WaitingMessage| MessageJson {
        id: message.id.clone(),
        state: message.state.clone(),
        sender: message.sender.clone(),
        text: message.text.clone(),
        bytes: message.bytes,
        sent_at: time::format_rfc3339(message.sent_at_unix_ms),
    };
    view::print_list(app.output(), "MessageList", messages.iter().map(to_json).collect(), || {
        let mut table = Table::new(&["ID", "STATE", "SENT", "BY", "TEXT"]);
        for message in &messages {
            let age = time::format_age(message.sent_at_unix_ms);
            table.add_row(
                [&message.id, &message.state, &age, &message.sender, &message.text]
                    .map(|text| text.as_str().into())
                    .into(),
            );
        }
        table
    })
}
