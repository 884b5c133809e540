//! The calls that keys cause. Each runs beside the dashboard, and ends with a message to it.

use std::time::Duration;

use stratavore_proto::v1::{AnswerQuestionRequest, GetQuestionRequest, KillRunnersRequest, ReadLogsRequest};

use super::feed::{Feed, is_final};
use super::message::{Content, Effect, Message};
use crate::client;
use crate::cmd::{explain, relocate};
use crate::errors::{Failure, Result};
use crate::filter::LogFilter;
use crate::session::{self, content};
use crate::view;

const LOG_LINES: u64 = 1000;
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

pub(super) async fn run(feed: Feed<'_>, effect: Effect) {
    let said = |failure: Failure| failure.sentence();
    let message = match effect {
        Effect::Show { pager, content, id } => {
            let text = match content {
                Content::Explanation => explanation(feed, &id).await,
                Content::Conversation => Box::pin(conversation(feed, &id)).await,
                Content::Logs => Box::pin(logs(feed, pager, &id)).await,
            };
            let replaces = content != Content::Logs || text.is_err();
            Message::Text { pager, replaces, text: text.unwrap_or_else(|failure| failure.render()) }
        }
        Effect::ReadQuestion(id) => {
            let call = async |channel| {
                client::inbox(channel).get_question(GetQuestionRequest { question: id.clone() }).await
            };
            let whole = async { feed.app.client()?.read("read the question", call).await };
            let whole = Box::pin(whole).await.map(Box::new).map_err(said);
            Message::Question { id, whole }
        }
        Effect::Answer { id, choice, text } => {
            Message::Answered { outcome: Box::pin(answer(feed, &id, choice, text)).await.map_err(said), id }
        }
        Effect::Kill { runner, name } => Message::Done(kill(feed, runner, &name).await.map_err(said)),
        Effect::Move { session, host, now } => {
            let tell = |text: &str| drop(feed.out.try_send(Message::Done(Ok(text.to_owned()))));
            let moved = Box::pin(relocate::to(feed.app, &session, &host, now, &tell)).await;
            Message::Done(
                moved.map(|moved| format!("{} has moved to {}", moved.name, moved.host)).map_err(said),
            )
        }
        Effect::Quit | Effect::Redraw | Effect::Command(_) => return,
    };
    feed.send(message).await;
}

async fn explanation(feed: Feed<'_>, runner: &str) -> Result<String> {
    Ok(view::session::sanitized(explain::text(&explain::get(feed.app, runner).await?).as_bytes()))
}

async fn conversation(feed: Feed<'_>, id: &str) -> Result<String> {
    let session = session::get(feed.app, id).await?;
    let said = content::read(feed.app, &session, false).await?.said;
    Ok(if said.is_empty() { "nothing has been said".into() } else { view::session::transcript(&said, true) })
}

/// Follows the log; returns its closing message. After a lost connection its tail is read again.
async fn logs(feed: Feed<'_>, pager: u64, runner: &str) -> Result<String> {
    let client = feed.app.client()?;
    let request = ReadLogsRequest {
        runner: runner.into(),
        follow: true,
        tail_lines: Some(LOG_LINES),
        ..Default::default()
    };
    let mut resumed = false;
    loop {
        let call = async |channel| client::terminal(channel).read_logs(request.clone()).await;
        let mut stream = client.open("read the log", resumed, call).await?;
        feed.send(Message::Text { pager, replaces: true, text: String::new() }).await;
        let mut filter = LogFilter::new(false);
        let status = loop {
            let mut safe = Vec::new();
            match stream.message().await {
                Ok(Some(chunk)) => filter.push(&chunk.data, &mut safe),
                Ok(None) => return Ok("\n(this start has ended)".into()),
                Err(status) => break status,
            }
            feed.send(Message::Text { pager, replaces: false, text: String::from_utf8_lossy(&safe).into() })
                .await;
        };
        if is_final(&status) {
            return Err(Failure::from_status(&status, "read the log"));
        }
        feed.send(Message::Text { pager, replaces: false, text: "\n(reconnecting)".into() }).await;
        resumed = true;
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

async fn answer(feed: Feed<'_>, id: &str, choice: String, text: String) -> Result<String> {
    let request = AnswerQuestionRequest {
        question: id.into(),
        choice,
        text,
        through: "cli".into(),
        ..Default::default()
    };
    let call = async |channel, request_id| {
        client::inbox(channel).answer_question(AnswerQuestionRequest { request_id, ..request.clone() }).await
    };
    let question = feed.app.client()?.mutate("answer", None, call).await?.question.unwrap_or_default();
    let said = if request.choice.is_empty() { &request.text } else { &request.choice };
    Ok(format!("answered {}: {said}", question.session_name))
}

async fn kill(feed: Feed<'_>, runner: String, name: &str) -> Result<String> {
    let call = async |channel, request_id| {
        let request = KillRunnersRequest { request_id, runners: vec![runner.clone()], ..Default::default() };
        client::runners(channel).kill_runners(request).await
    };
    feed.app.client()?.mutate(&format!("kill {name}"), None, call).await?;
    Ok(format!("{name} is told to stop"))
}
