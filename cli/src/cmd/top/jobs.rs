//! Runs the API calls that keys in the `top` dashboard request. Each call runs concurrently with the dashboard, and sends its result back
//! as a `Message`.

use std::cell::RefCell;
use std::time::Duration;

use stratavore_proto::v1::{
    AnswerQuestionRequest, GetQuestionRequest, KillRunnersRequest, LaunchRunnersRequest, ReadLogsRequest,
};

use super::feed::{Feed, is_permanent_refusal};
use super::message::{Content, Effect, Launch, LaunchFailure, Launched, Message};
use crate::cmd::{chat, explain, launch, relocate};
use crate::errors::{Exit, Failure, Result};
use crate::filter::LogFilter;
use crate::session::{self, content};
use crate::{client, read, view};

const LOG_LINES: u64 = 1000;
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// Makes the call that `effect` requests. `feed` provides the client, and the channel to the dashboard.
pub(super) async fn run(feed: Feed<'_>, effect: Effect) {
    let describe = |failure: Failure| failure.render_one_line();
    let message = match effect {
        Effect::Show { pager, content, id } => {
            let text = match content {
                Content::Explanation => explanation(feed, &id).await,
                Content::Conversation => Box::pin(conversation(feed, &id)).await,
                Content::Logs => Box::pin(logs(feed, pager, &id)).await,
            };
            // The log is already in the pager, so its closing line is appended.
            let replaces = content != Content::Logs || text.is_err();
            Message::Text { pager, replaces, text: text.unwrap_or_else(|failure| failure.render()) }
        }
        Effect::ReadQuestion(id) => {
            let call = async |channel| {
                client::inbox(channel).get_question(GetQuestionRequest { question: id.clone() }).await
            };
            let response = async { feed.app.client()?.read("read the question", call).await };
            let response = Box::pin(response).await.map(Box::new).map_err(describe);
            Message::Question { id, response }
        }
        Effect::Answer { id, choice, text } => Message::Answered {
            outcome: Box::pin(answer(feed, &id, choice, text)).await.map_err(describe),
            id,
        },
        Effect::Kill { runner, name } => Message::Done(kill(feed, runner, &name).await.map_err(describe)),
        Effect::Move { session, host, now } => {
            let show_progress = |text: &str| drop(feed.sender.try_send(Message::Done(Ok(text.to_owned()))));
            let moved =
                Box::pin(relocate::move_session(feed.app, &session, &host, now, &show_progress)).await;
            Message::Done(
                moved.map(|moved| format!("{} has moved to {}", moved.name, moved.host)).map_err(describe),
            )
        }
        Effect::ReadProjects => {
            let stale = false;
            Message::Projects(Box::pin(read::projects(feed.app, feed.project, stale)).await.map_err(describe))
        }
        Effect::Launch(values) => Message::Launched(match Box::pin(launch_request(feed, *values)).await {
            Ok(request) => Box::pin(send_launch(feed, request)).await,
            Err(failure) => Err(LaunchFailure { problem: failure.render_one_line(), unconfirmed: None }),
        }),
        Effect::RepeatLaunch(request) => Message::Launched(Box::pin(send_launch(feed, *request)).await),
        Effect::Quit | Effect::Redraw | Effect::Command(_) => return,
    };
    feed.send(message).await;
}

async fn explanation(feed: Feed<'_>, runner: &str) -> Result<String> {
    Ok(view::session::sanitized(explain::text(&explain::get(feed.app, runner).await?).as_bytes()))
}

async fn conversation(feed: Feed<'_>, id: &str) -> Result<String> {
    let session = session::get(feed.app, id).await?;
    let (with_files, with_turns) = (false, true);
    let messages = content::read(feed.app, &session, with_files).await?.messages;
    Ok(if messages.is_empty() {
        "no messages yet".into()
    } else {
        view::session::transcript(&messages, with_turns)
    })
}

/// Streams a runner's log into the pager until the command ends, and returns a closing line for the pager. After a lost connection it
/// reads the last lines again.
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
        let keep_colour = false;
        let mut filter = LogFilter::new(keep_colour);
        let status = loop {
            // The filter removes escape sequences, which would act on the user's terminal.
            let mut safe = Vec::new();
            match stream.message().await {
                Ok(Some(chunk)) => filter.push(&chunk.data, &mut safe),
                Ok(None) => return Ok("\n(this start has ended)".into()),
                Err(status) => break status,
            }
            feed.send(Message::Text { pager, replaces: false, text: String::from_utf8_lossy(&safe).into() })
                .await;
        };
        if is_permanent_refusal(&status) {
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
    let answer = if request.choice.is_empty() { &request.text } else { &request.choice };
    Ok(format!("answered {}: {answer}", question.session_name))
}

async fn kill(feed: Feed<'_>, runner: String, name: &str) -> Result<String> {
    let call = async |channel, request_id| {
        let request = KillRunnersRequest { request_id, runners: vec![runner.clone()], ..Default::default() };
        client::runners(channel).kill_runners(request).await
    };
    feed.app.client()?.mutate(&format!("kill {name}"), None, call).await?;
    Ok(format!("{name} was told to stop"))
}

/// Builds the request that `stratavore launch --detach` would send for these values, and uploads the user's agent settings for it.
async fn launch_request(feed: Feed<'_>, values: Launch) -> Result<LaunchRunnersRequest> {
    let mut args = chat::launch_args(&values.project, &[])?;
    // The session gets a terminal with the agent program's own interface instead of a chat, so that the user can attach to it.
    (args.session.chat, args.no_tty) = (false, false);
    (args.session.agent, args.session.workspace) = (Some(values.program), values.workspace);
    args.command = values.command;
    let mut request = Box::pin(launch::request(feed.app, &args)).await?;
    if let Some(session) = request.spec.as_mut().and_then(|spec| spec.session.as_mut()) {
        session.message = values.message;
    }
    Ok(request)
}

/// Sends a launch. A request that already has a request id is the repetition of an unconfirmed one.
async fn send_launch(
    feed: Feed<'_>,
    request: LaunchRunnersRequest,
) -> std::result::Result<Launched, LaunchFailure> {
    let (earlier_id, doing) = (request.request_id.parse().ok(), format!("launch in {}", request.project));
    // The request is kept with the id under which it was sent, so that repeating it cannot launch a second session.
    let sent = RefCell::new(request);
    let call = async |channel, request_id| {
        sent.borrow_mut().request_id = request_id;
        let request = sent.borrow().clone();
        client::runners(channel).launch_runners(request).await
    };
    let response = Box::pin(async { feed.app.client()?.mutate(&doing, earlier_id, call).await }).await;
    let response = response.map_err(|failure| {
        let was_sent = !sent.borrow().request_id.is_empty();
        if was_sent && matches!(failure.exit(), Exit::Timeout | Exit::Unreachable) {
            let problem = "The cluster has not confirmed the launch, so the session may or may not exist.";
            return LaunchFailure { problem: problem.into(), unconfirmed: Some(Box::new(sent.take())) };
        }
        LaunchFailure { problem: failure.render_one_line(), unconfirmed: None }
    })?;
    let runner = response.runners.into_iter().next().unwrap_or_default();
    let state = if response.queued_reason.is_empty() { "is launched" } else { "is queued; e explains why" };
    let notice = [vec![format!("{} {state}", runner.name)], response.notes].concat().join("; ");
    let session = runner.spec.and_then(|spec| spec.session);
    Ok(Launched { row_key: session.map_or(runner.id, |session| session.id), notice })
}
