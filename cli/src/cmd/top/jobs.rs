//! Makes the API calls that the user triggers by pressing keys in the `top` dashboard. Each call runs concurrently with the
//! dashboard, and sends its result back as a `Message`.
//!
//! A *pager* is a scrollable text view in the dashboard, and is identified by a number.

use std::cell::RefCell;
use std::time::Duration;

use stratavore_adapter::AgentChoice;
use stratavore_proto::v1::{
    AnswerQuestionRequest, GetQuestionRequest, KillRunnersRequest, LaunchRunnersResponse, ReadLogsRequest,
    StartTaskRequest, StartTaskResponse,
};

use super::feed::{Feed, is_permanent_refusal};
use super::message::{Effect, LaunchFailure, LaunchRequest, LaunchValues, Launched, Message, PagerContent};
use crate::cmd::launch::session_args::SessionArgs;
use crate::cmd::shared::task::{self, Files};
use crate::cmd::{explain, launch, pause, relocate};
use crate::errors::{Exit, Failure, Result};
use crate::filter::LogFilter;
use crate::session::{self, content};
use crate::{client, cluster_reads, view};

/// How many of the most recent lines of a runner's output are fetched.
const LOG_LINES: u64 = 1000;
/// The pause before a broken log stream is opened again.
const REOPEN_PAUSE: Duration = Duration::from_millis(500);

/// Makes the call that `effect` requests. `feed` provides the client, and the channel to the dashboard.
pub(super) async fn run(feed: Feed<'_>, effect: Effect) {
    let error_line = |failure: Failure| failure.render_one_line();
    let message = match effect {
        Effect::FetchPagerText { pager, content, id } => {
            let text = match content {
                PagerContent::Explanation => fetch_explanation(feed, &id).await,
                PagerContent::Conversation => Box::pin(fetch_conversation(feed, &id)).await,
                PagerContent::Logs => Box::pin(stream_logs(feed, pager, &id)).await,
            };
            // The fetched text or the error message normally replaces the pager's content. But `stream_logs` fills the pager
            // itself, and on success returns only a closing line, which is appended.
            let replaces = content != PagerContent::Logs || text.is_err();
            Message::Text { pager, replaces, text: text.unwrap_or_else(|failure| failure.render()) }
        }
        Effect::FetchQuestion(id) => {
            let call = async |channel| {
                client::inbox(channel).get_question(GetQuestionRequest { question: id.clone() }).await
            };
            let response = async { feed.app.client()?.read("read the question", call).await };
            let response = Box::pin(response).await.map(Box::new).map_err(error_line);
            Message::Question { id, response }
        }
        Effect::Answer { id, choice, text } => Message::Answered {
            outcome: Box::pin(send_answer(feed, &id, choice, text)).await.map_err(error_line),
            id,
        },
        Effect::Kill { runner, name } => Message::Notice(kill(feed, runner, &name).await.map_err(error_line)),
        Effect::SetPaused { runner, paused } => {
            let runner =
                Box::pin(pause::set_paused(feed.app, &runner, paused, None)).await.map_err(error_line);
            let outcome = if paused { "is paused; p lets it continue" } else { "continues" };
            Message::Notice(runner.map(|runner| format!("{} {outcome}", runner.name)))
        }
        Effect::Move { session, host, now: interrupt_turn } => {
            // With `interrupt_turn`, the move does not wait for the coding agent to finish its work on the current message.
            let show_progress = |text: &str| drop(feed.sender.try_send(Message::Notice(Ok(text.to_owned()))));
            let moved = Box::pin(relocate::move_session(
                feed.app,
                &session,
                &host,
                relocate::MoveOptions { interrupt_turn, accept_loss: false },
                &show_progress,
            ))
            .await;
            Message::Notice(
                moved.map(|moved| format!("{} has moved to {}", moved.name, moved.host)).map_err(error_line),
            )
        }
        Effect::FetchProjects => {
            let allow_stale = false;
            Message::Projects(
                Box::pin(cluster_reads::fetch_projects(feed.app, feed.project, allow_stale))
                    .await
                    .map_err(error_line),
            )
        }
        Effect::Launch(form) => Message::Launched(match Box::pin(build_launch_request(feed, *form)).await {
            Ok(request) => Box::pin(send_launch(feed, request)).await,
            Err(failure) => Err(LaunchFailure { problem: failure.render_one_line(), unconfirmed: None }),
        }),
        Effect::RepeatLaunch(request) => Message::Launched(Box::pin(send_launch(feed, request)).await),
        Effect::Quit | Effect::Redraw | Effect::RunCommand(_) => return,
    };
    feed.send(message).await;
}

/// Fetches the text that `stratavore explain` prints for the runner.
async fn fetch_explanation(feed: Feed<'_>, runner: &str) -> Result<String> {
    Ok(view::session::sanitized(
        explain::format_explanation(&explain::fetch_explanation(feed.app, runner).await?).as_bytes(),
    ))
}

async fn fetch_conversation(feed: Feed<'_>, id: &str) -> Result<String> {
    let session = session::get(feed.app, id).await?;
    let (with_files, with_turn_headings) = (false, true);
    let messages = content::read_current(feed.app, &session, with_files).await?.messages;
    Ok(if messages.is_empty() {
        "no messages yet".into()
    } else {
        view::session::format_transcript(&messages, with_turn_headings)
    })
}

/// Streams a runner's log into the pager until the runner exits, and returns a closing line for the pager. After a lost
/// connection, the pager is cleared and the last [`LOG_LINES`] lines are read again.
async fn stream_logs(feed: Feed<'_>, pager: u64, runner: &str) -> Result<String> {
    let client = feed.app.client()?;
    let request = ReadLogsRequest {
        runner: runner.into(),
        follow: true,
        tail_lines: Some(LOG_LINES),
        ..Default::default()
    };
    let mut is_reconnecting = false;
    loop {
        let call = async |channel| client::terminal(channel).read_logs(request.clone()).await;
        let mut stream = client.open_stream("read the log", is_reconnecting, call).await?;
        feed.send(Message::Text { pager, replaces: true, text: String::new() }).await;
        let keep_colour = false;
        let mut filter = LogFilter::new(keep_colour);
        let status = loop {
            // The filter removes escape sequences, which would act on the user's terminal.
            let mut filtered = Vec::new();
            match stream.message().await {
                Ok(Some(chunk)) => filter.push(&chunk.data, &mut filtered),
                Ok(None) => return Ok("\n(the command has ended)".into()),
                Err(status) => break status,
            }
            feed.send(Message::Text {
                pager,
                replaces: false,
                text: String::from_utf8_lossy(&filtered).into(),
            })
            .await;
        };
        if is_permanent_refusal(&status) {
            return Err(Failure::from_status(&status, "read the log"));
        }
        feed.send(Message::Text { pager, replaces: false, text: "\n(reconnecting)".into() }).await;
        is_reconnecting = true;
        tokio::time::sleep(REOPEN_PAUSE).await;
    }
}

async fn send_answer(feed: Feed<'_>, id: &str, choice: String, text: String) -> Result<String> {
    let request = AnswerQuestionRequest {
        question: id.into(),
        choice,
        text,
        // The interface through which the answer is given, for the audit log.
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

/// Builds the request for the values in the launch form. Also uploads the user's settings for the coding agent.
async fn build_launch_request(feed: Feed<'_>, form: LaunchValues) -> Result<LaunchRequest> {
    let LaunchValues { project, program, workspace, command, message } = form;
    let agent = AgentChoice::from(program);
    if message.is_empty() {
        let session = SessionArgs { agent: Some(agent), workspace, ..SessionArgs::default() };
        let args = launch::LaunchArgs { project, session, command, detach: true, ..Default::default() };
        return Ok(LaunchRequest::Terminal(Box::new(
            Box::pin(launch::build_request(feed.app, &args)).await?,
        )));
    }
    let mut request = StartTaskRequest {
        project,
        prompt: message,
        agent: agent.name().into(),
        command,
        ..Default::default()
    };
    if let Some(workspace) = workspace {
        request.set_workspace(workspace.to_proto());
    }
    Box::pin(task::add_uploads(feed.app, &mut request, Files::NotFromHere)).await?;
    Ok(LaunchRequest::Task(Box::new(request)))
}

/// Sends a launch request. If `request` already has a request id, this call repeats a launch that the cluster did not confirm.
async fn send_launch(feed: Feed<'_>, request: LaunchRequest) -> std::result::Result<Launched, LaunchFailure> {
    let (project, earlier_id) = match &request {
        LaunchRequest::Task(task) => (&task.project, &task.request_id),
        LaunchRequest::Terminal(launch) => (&launch.project, &launch.request_id),
    };
    let (earlier_id, operation) = (earlier_id.parse().ok(), format!("launch in {project}"));
    // The request is kept with the id under which it was sent, so that repeating it cannot launch a second session.
    let sent_request = RefCell::new(None);
    let call = async |channel, request_id| match request.clone() {
        LaunchRequest::Task(mut task) => {
            task.request_id = request_id;
            sent_request.replace(Some(LaunchRequest::Task(task.clone())));
            let reply = client::tasks(channel).start_task(*task).await;
            reply.map(|response| response.map(describe_task))
        }
        LaunchRequest::Terminal(mut launch) => {
            launch.request_id = request_id;
            sent_request.replace(Some(LaunchRequest::Terminal(launch.clone())));
            let reply = client::runners(channel).launch_runners(*launch).await;
            reply.map(|response| response.map(describe_terminal))
        }
    };
    let launched = Box::pin(async { feed.app.client()?.mutate(&operation, earlier_id, call).await }).await;
    launched.map_err(|failure| {
        let unconfirmed = sent_request.take().or_else(|| earlier_id.map(|_| request.clone()));
        if unconfirmed.is_some() && matches!(failure.exit_status(), Exit::Timeout | Exit::Unreachable) {
            let problem = "The cluster has not confirmed the launch, so the session may or may not exist.";
            return LaunchFailure { problem: problem.into(), unconfirmed };
        }
        LaunchFailure { problem: failure.render_one_line(), unconfirmed: None }
    })
}

fn describe_task(response: StartTaskResponse) -> Launched {
    let session = response.tasks.into_iter().next().unwrap_or_default();
    let mut notes = response.notes;
    notes.extend(task::sandbox_note(session.spec.as_ref().map(|spec| (session.name.as_str(), spec))));
    Launched { notice: launch_notice(&session.name, &response.queued_reason, notes), row_key: session.id }
}

fn describe_terminal(response: LaunchRunnersResponse) -> Launched {
    let runner = response.runners.into_iter().next().unwrap_or_default();
    let notice = launch_notice(&runner.name, &response.queued_reason, response.notes);
    let session = runner.spec.and_then(|spec| spec.session);
    Launched { row_key: session.map_or(runner.id, |session| session.id), notice }
}

fn launch_notice(name: &str, queued_reason: &str, notes: Vec<String>) -> String {
    let state = if queued_reason.is_empty() { "is launched" } else { "is queued; press e to see why" };
    [vec![format!("{name} {state}")], notes].concat().join("; ")
}
