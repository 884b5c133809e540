//! `run --continue`: gives a session a message in the way that its state and its program need.

use std::time::Duration;

use stratavore_adapter::shell;
use stratavore_adapter::{ChatCommand, Kind, Mode};
use stratavore_proto::SessionState;
use stratavore_proto::v1::{
    ContinueTaskRequest, GetScreenRequest, Isolation, ListAttemptsRequest, ResolveLaunchRequest, Session,
};

use super::changes::{Changes, still_running};
use super::checks;
use super::prompt::Prompt;
use crate::app::App;
use crate::cmd::describe;
use crate::cmd::shared::chat::{self, Turn};
use crate::cmd::shared::follow::{Followed, OnInterrupt};
use crate::cmd::shared::{preflight, task};
use crate::errors::{Exit, Failure, Result};
use crate::{client, cluster_reads, session, view};

const PAUSE: Duration = Duration::from_millis(300);
const ECHO_LOOKS_MAX: usize = 30;

pub(super) async fn begin(
    app: &App,
    name: &str,
    prompt: Option<Prompt>,
    changes: &Changes,
) -> Result<Vec<Followed>> {
    if name.trim().contains(' ') {
        return Err(Failure::usage("the session is missing")
            .cause("--continue needs a session name; `stratavore sessions` lists them")
            .advise(format!("stratavore run --continue SESSION {}", shell::quote(name))));
    }
    preflight::offer_local_cluster(app).await?;
    let mut sessions = find(app, name).await?;
    let starts_again = prompt.is_some() || changes.needs_new_run();
    if changes.max_runtime.is_some() && (!starts_again || sessions.iter().any(|session| session.live)) {
        return Err(Failure::usage("cannot change the time limit")
            .cause("a task gets its time limit when it starts")
            .advise("when the task has ended, pass --max-runtime together with a message"));
    }
    if !starts_again {
        if changes.interrupt {
            Box::pin(interrupt(app, &sessions, changes)).await?;
        }
        return Box::pin(only_follow(app, sessions)).await;
    }
    if sessions.len() > 1 {
        sessions.retain(|session| session.chosen);
    }
    let mut session = sessions.pop().ok_or_else(|| {
        Failure::new(Exit::Conflict, format!("{name} has several attempts"))
            .cause("none of them is chosen")
            .advise(format!("continue one of `stratavore sessions attempts {name}`"))
    })?;
    if session::coding_agent_kind(&session) == Kind::Command {
        return Err(Failure::usage(format!("{name} takes no messages"))
            .cause("it is a plain command")
            .advise("run `stratavore send` to type into it"));
    }
    if prompt.is_none() {
        changes.check_has_purpose(&session)?;
    }
    let with_push = Box::pin(changes.with_unpushed(app, &mut session, prompt.is_some())).await?;
    let mut changes = &with_push;
    let unchanged = Changes::default();
    if session.live && changes.needs_new_run() {
        Box::pin(changes.apply_to_running(app, &session)).await?;
        session = session::get(app, &session.id).await?;
        changes = &unchanged;
        if prompt.is_none() {
            return Box::pin(only_follow(app, vec![session])).await;
        }
    }
    if session.live && has_own_screen(&session) && prompt.as_ref().is_some_and(Prompt::has_images) {
        return Err(Failure::new(Exit::Conflict, format!("{name} cannot be given an image"))
            .cause("it runs the coding agent's terminal UI")
            .advise(format!("run `stratavore kill {name}`, and then this command again")));
    }
    let mut followed = Followed::from_now_on(app, session).await?;
    if followed.session.live {
        // Not knowing who pays is no reason to hold the message back.
        followed.billing_note = Box::pin(billing_note(app, &followed.session)).await.unwrap_or_else(|_| {
            Some(
                "a live session is billed to the user who started it, whose name is not available right now"
                    .into(),
            )
        });
        followed.billing_note.iter().for_each(|note| view::print_message(&format!("note: {note}")));
    }
    let text = match prompt {
        Some(prompt) => Some(prompt.upload(app).await?),
        None => None,
    };
    followed.turn = Box::pin(deliver(app, &followed.session.id, text.as_deref(), changes)).await?;
    let now = chat::get_with_retries(app, &followed.session.id).await?;
    // It has ended meanwhile, and the message has resumed it at the caller's expense.
    followed.billing_note.take_if(|_| now.runner != followed.session.runner);
    followed.session = now;
    Box::pin(checks::warn_of_new(app, &followed.session)).await;
    Ok(vec![followed])
}

/// Of several attempts, those that have ended are left alone.
async fn interrupt(app: &App, sessions: &[Session], changes: &Changes) -> Result<()> {
    let has_live = sessions.iter().any(|session| session.live);
    for session in sessions.iter().filter(|session| session.live || !has_live) {
        Box::pin(task::send_to_running(app, session, changes.to_request(""))).await?;
    }
    Ok(())
}

async fn only_follow(app: &App, sessions: Vec<Session>) -> Result<Vec<Followed>> {
    let mut all = Vec::new();
    for session in sessions {
        let turn = (!ends_by_itself(&session)).then(Turn::default);
        let mut followed = Followed::from_now_on(app, session).await?;
        followed.turn = turn;
        all.push(followed);
    }
    Ok(all)
}

/// Says who pays for a live session, unless that is the caller.
async fn billing_note(app: &App, session: &Session) -> Result<Option<String>> {
    let payer = describe::fetch_runner(app, &session.runner).await?.runner.unwrap_or_default().created_by;
    let allow_stale = true;
    let caller = cluster_reads::fetch_status(app.client()?, allow_stale, client::READ_TIMEOUT).await?.whoami;
    let name = payer.strip_prefix("user/").unwrap_or(&payer);
    Ok((payer != caller).then(|| {
        format!("{} runs with the keys that {name} started it with, and is billed to {name}", session.name)
    }))
}

/// The session, or all attempts at the task of that name.
async fn find(app: &App, name: &str) -> Result<Vec<Session>> {
    let task = session::attempts(app, ListAttemptsRequest { session: name.into(), count_lines: false }).await;
    let Some(task) =
        task.ok().filter(|task| task.name.eq_ignore_ascii_case(name) && !task.attempts.is_empty())
    else {
        return Ok(vec![session::get_or_adopt(app, name).await?]);
    };
    let mut all = Vec::new();
    for attempt in &task.attempts {
        all.push(session::get(app, &attempt.session).await?);
    }
    Ok(all)
}

fn mode_of(session: &Session) -> Option<Mode> {
    session.spec.as_ref().map(stratavore_launch::mode_of)
}

pub(crate) fn ends_by_itself(session: &Session) -> bool {
    session::latest_report(session).task
        || (mode_of(session) == Some(Mode::Task) && !session::session_launch_settings(session).chat)
}

fn has_own_screen(session: &Session) -> bool {
    mode_of(session) == Some(Mode::Terminal) && !session::latest_report(session).takes_messages
}

/// Returns the turn to wait for, unless the session ends when it is done. Without a `message`, the task is told to continue.
async fn deliver(app: &App, id: &str, message: Option<&str>, changes: &Changes) -> Result<Option<Turn>> {
    let mut waiting = None;
    let text = message.unwrap_or_default();
    loop {
        let session = chat::get_with_retries(app, id).await?;
        if session.live && changes.needs_new_run() {
            return Err(still_running(&session));
        }
        let is_queued_task = ends_by_itself(&session) && session.state() == SessionState::Pending;
        let has_mailbox = is_queued_task || session::latest_report(&session).takes_messages;
        // On a program's own screen, Enter would answer a question that comes up at that moment.
        if session.live && chat::is_busy(&session) && !has_mailbox {
            // The node says why it cannot be interrupted.
            if changes.interrupt && !ends_by_itself(&session) && session.state() == SessionState::Working {
                return Box::pin(task::send_to_running(app, &session, changes.to_request(text)))
                    .await
                    .map(|_| None);
            }
            waiting.get_or_insert_with(|| {
                view::print_message(&format!(
                    "{} is {}, and gets the message when it is ready",
                    session.name, session.state
                ));
                OnInterrupt::say("the message was not sent".into())
            });
            tokio::time::sleep(PAUSE).await;
            continue;
        }
        waiting.take().into_iter().for_each(OnInterrupt::cancel);
        let sent = match session.live {
            false => Box::pin(resume(app, &session, changes.to_request(text))).await.map(drop),
            true if has_mailbox => {
                Box::pin(task::send_to_running(app, &session, changes.to_request(text))).await.map(drop)
            }
            true if has_own_screen(&session) => paste(app, &session, text).await,
            true => chat::type_text(app, &session, &ChatCommand::Say(text.into()).encode()).await,
        };
        match sent {
            // It has ended or begun meanwhile, and so has refused the message.
            Err(failure) if ["ended", "runner_ended", "session_owned"].contains(&failure.reason()) => {
                tokio::time::sleep(PAUSE).await
            }
            sent => {
                return sent.map(|()| {
                    (session.live && !ends_by_itself(&session)).then(|| Turn::started_by(&session, text))
                });
            }
        }
    }
}

/// Starts the session's next run, unless that has an obstacle. Returns the session as it is then.
pub(super) async fn resume(app: &App, session: &Session, request: ContinueTaskRequest) -> Result<Session> {
    let spec = session.spec.clone().unwrap_or_default();
    let question = ResolveLaunchRequest {
        project: session.project.clone(),
        agent: session::coding_agent_kind(session).name().into(),
        isolation: spec.isolation().max(Isolation::Process).into(),
        variables: spec.env.into_iter().map(|var| var.name).collect(),
        command: spec.command,
        host: spec.host,
        ..Default::default()
    };
    preflight::check(app, &question).await?;
    Ok(task::resume(app, session, request, None).await?.task.unwrap_or_default())
}

/// Returns whether the session was resumed. After a failure its messages wait for the person, who is told so.
pub(super) async fn resume_for_waiting(app: &App, session: &Session) -> Result<bool> {
    if session.live || session.waiting_messages == 0 {
        return Ok(false);
    }
    if session.result.as_ref().is_some_and(|result| result.succeeded) {
        return Box::pin(resume(app, session, ContinueTaskRequest::default())).await.map(|_| true);
    }
    view::print_message(&format!(
        "a message has not reached the model, and waits until {} continues",
        session.name
    ));
    Ok(false)
}

/// An Enter that comes before the program shows a paste counts as a part of it.
async fn paste(app: &App, session: &Session, text: &str) -> Result<()> {
    let screen = async || {
        let call = async |channel| {
            client::terminal(channel).get_screen(GetScreenRequest { runner: session.runner.clone() }).await
        };
        Result::Ok(Box::pin(app.client()?.read("read the screen", call)).await?.rows)
    };
    let before = screen().await?;
    let plain = text.replace(|c: char| c.is_control() && !"\n\t".contains(c), "");
    chat::type_text(app, session, &format!("\x1b[200~{plain}\x1b[201~")).await?;
    for _ in 0..ECHO_LOOKS_MAX {
        let is_shown = screen().await? != before;
        tokio::time::sleep(PAUSE).await;
        if is_shown {
            break;
        }
    }
    chat::type_text(app, session, "\r").await
}
