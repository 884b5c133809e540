//! `stratavore acp`: speaks the Agent Client Protocol on stdin and stdout. An editor starts this command as if it were a local
//! coding agent, but the sessions run on the cluster. This file dispatches the editor's requests and tracks the sessions that it
//! has open.

mod prompt;
mod questions;
mod text;
mod view;
mod wire;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::rc::Rc;

use agent_client_protocol_schema::ProtocolVersion;
use agent_client_protocol_schema::v1::{
    AgentCapabilities, AvailableCommandsUpdate, CloseSessionRequest, Error, Implementation,
    InitializeRequest, InitializeResponse, ListSessionsResponse, LoadSessionRequest, NewSessionRequest,
    NewSessionResponse, PromptCapabilities, PromptRequest, PromptResponse, SessionCapabilities,
    SessionCloseCapabilities, SessionInfo, SessionListCapabilities, SessionNotification, SessionUpdate,
};
use clap::Args;
use futures::StreamExt;
use futures::stream::FuturesUnordered;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use stratavore_adapter::{AgentChoice, Kind};
use stratavore_proto::v1::{ListSessionsRequest, Session};
use tokio::sync::Mutex;

use self::prompt::Prompt;
use self::view::View;
use self::wire::{EditorClient, Message, MessageReader};
use super::launch::LaunchArgs;
use super::launch::session_args::SessionArgs;
use super::launch::tuning::TuningArgs;
use super::shared::chat;
use crate::app::App;
use crate::args::isolation::IsolationArgs;
use crate::args::value;
use crate::errors::{Exit, Failure, OK, Result};
use crate::{complete, filter, session};

/// At most this many requests of the editor are handled concurrently. Further ones are refused.
const REQUESTS_MAX: usize = 64;
/// The maximum number of sessions in a reply to `session/list`.
const LISTED_MAX: usize = 200;

#[derive(Debug, Clone, Args)]
pub(crate) struct AcpArgs {
    /// The project of the sessions; it is created if it does not exist.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    project: String,
    /// The kind of coding agent. By default it is inferred from COMMAND, or else taken from the project, or else claude.
    #[arg(long, value_parser = value::coding_agent_parser())]
    agent: Option<AgentChoice>,
    #[command(flatten)]
    tuning: TuningArgs,
    /// Set an environment variable; with only KEY, the value is copied from this shell.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::parse_env_var)]
    env: Vec<(String, String)>,
    /// Run sessions only on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    host: Option<String>,
    /// Run sessions only on hosts with this label.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::parse_key_value)]
    labels: Vec<(String, String)>,
    #[command(flatten)]
    isolation: IsolationArgs,
    /// The command that starts the coding agent; by default the project's command.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// A session that the editor has open.
struct OpenSession {
    /// The session's id in the cluster.
    session_id: String,
    /// What the editor has been shown of the session. A running prompt holds this lock, so a session handles one prompt at a
    /// time.
    view: Mutex<View>,
    /// The sequence number of the editor's latest cancellation. It cancels the prompts with a lower number.
    cancelled_before: Cell<u64>,
    /// Whether this editor started the session's coding agent, by creating the session or by sending a prompt while the agent was
    /// not running. Only then is the session stopped when the editor closes it.
    started_here: Cell<bool>,
}

struct Server<'a> {
    app: &'a App,
    args: AcpArgs,
    editor: EditorClient,
    /// Keyed by the id that the editor uses. For a loaded session, this is whatever text the editor gave to identify it, so it
    /// can differ from [`OpenSession::session_id`].
    open_sessions: RefCell<BTreeMap<String, Rc<OpenSession>>>,
}

/// Handles the editor's messages until stdin is closed.
pub(crate) async fn run(app: &App, args: AcpArgs) -> Result<ExitCode> {
    // Refuse the global flag `--god`, which would exempt the sessions from quotas and budgets.
    chat::refuse_god_flag(app)?;
    args.tuning.check()?;
    let server = Server { app, args, editor: EditorClient::default(), open_sessions: RefCell::default() };
    let (mut input, mut requests) = (MessageReader::new(), FuturesUnordered::new());
    // `sequence` orders the editor's messages, so that a cancellation affects only earlier prompts.
    for sequence in 1.. {
        let message = tokio::select! {
            biased;
            Some(()) = requests.next() => continue,
            message = input.next() => message,
        };
        match message {
            None => break,
            Some(Message::Request { id, .. }) if requests.len() >= REQUESTS_MAX => {
                wire::send_response(
                    &id,
                    Err(Error::internal_error().data(json!("too many requests at a time"))),
                );
            }
            Some(Message::Request { id, method, params }) => {
                requests.push(server.handle_request(sequence, id, method, params))
            }
            Some(Message::Notification { method, params }) if method == "session/cancel" => {
                server.cancel(params["sessionId"].as_str().unwrap_or_default(), sequence);
            }
            Some(Message::Notification { .. }) => {}
            Some(Message::Response { id, result }) => server.editor.receive_response(&id, result),
            Some(Message::Invalid(error)) => wire::send_response(&Value::Null, Err(error)),
        }
    }
    // Sessions with a prompt in progress keep running; only idle ones are stopped. A session is idle if its `view` is not locked.
    // Check that before dropping the requests, because dropping them unlocks every `view`.
    let idle: Vec<_> =
        server.open_sessions.borrow().values().filter(|open| open.view.try_lock().is_ok()).cloned().collect();
    drop(requests);
    for open in idle {
        Box::pin(server.stop_if_unneeded(&open)).await?;
    }
    OK
}

fn parse<T: DeserializeOwned>(params: Value) -> Result<T> {
    serde_json::from_value(params).map_err(|error| {
        Failure::usage("the request's parameters are not valid for its method")
            .cause(error.to_string().chars().take(300).collect::<String>())
            .advise("use version 1 of the Agent Client Protocol")
    })
}

fn initialize_response(_: &InitializeRequest) -> Value {
    let sessions = SessionCapabilities::new()
        .list(SessionListCapabilities::new())
        .close(SessionCloseCapabilities::new());
    let capabilities = AgentCapabilities::new()
        .load_session(true)
        .prompt_capabilities(PromptCapabilities::new().embedded_context(true))
        .session_capabilities(sessions);
    let about = Implementation::new("stratavore", env!("CARGO_PKG_VERSION"));
    json!(InitializeResponse::new(ProtocolVersion::V1).agent_capabilities(capabilities).agent_info(about))
}

fn check_cwd(cwd: &Path) -> Result<()> {
    if cwd.is_absolute() {
        return Ok(());
    }
    Err(Failure::usage("cannot open a session")
        .cause("cwd is not an absolute path")
        .advise("send the absolute path of the editor's directory as cwd"))
}

impl Server<'_> {
    async fn handle_request(&self, sequence: u64, id: Value, method: String, params: Value) {
        let requested_id = params["sessionId"].clone();
        let Some(outcome) = Box::pin(self.dispatch(sequence, &method, params)).await.transpose() else {
            return wire::send_response(&id, Err(Error::method_not_found()));
        };
        let opened_session_id = match (method.as_str(), &outcome) {
            ("session/new", Ok(result)) => result["sessionId"].clone(),
            ("session/load", Ok(_)) => requested_id,
            _ => Value::Null,
        };
        wire::send_response(&id, outcome.map_err(|failure| wire::to_rpc_error(&failure)));
        // Announce the commands that the user can type after a slash. This must follow the reply, which tells the editor the
        // session's id.
        if let Value::String(session) = opened_session_id {
            let update = SessionUpdate::AvailableCommandsUpdate(AvailableCommandsUpdate::new(
                prompt::slash_commands(),
            ));
            wire::send_notification("session/update", SessionNotification::new(session, update));
        }
    }

    /// Calls the handler for `method`. Returns `None` for an unknown method.
    async fn dispatch(&self, sequence: u64, method: &str, params: Value) -> Result<Option<Value>> {
        Ok(Some(match method {
            "initialize" => initialize_response(&parse(params)?),
            "session/new" => Box::pin(self.new_session(parse(params)?)).await?,
            "session/load" => Box::pin(self.load(parse(params)?)).await?,
            "session/list" => Box::pin(self.list(params["cwd"].as_str(), params["cursor"].as_str())).await?,
            "session/prompt" => Box::pin(self.prompt(sequence, parse(params)?)).await?,
            "session/close" => Box::pin(self.close(sequence, parse(params)?)).await?,
            _ => return Ok(None),
        }))
    }

    async fn new_session(&self, request: NewSessionRequest) -> Result<Value> {
        check_cwd(&request.cwd)?;
        if !request.mcp_servers.is_empty() {
            crate::view::print_message(
                "the editor's MCP servers are on this machine, so the session does not get them",
            );
        }
        let AcpArgs { project, agent, tuning, env, host, labels, isolation, command } = self.args.clone();
        let session = SessionArgs { agent, from: Some(request.cwd.clone()), ..SessionArgs::default() };
        let args = LaunchArgs {
            project,
            session,
            tuning,
            env,
            host,
            labels,
            isolation,
            command,
            ..LaunchArgs::default()
        };
        let started_here = true;
        let session = Box::pin(chat::start(self.app, args)).await?;
        self.add_open_session(&session, View::new(session.id.clone(), request.cwd), started_here);
        Ok(json!(NewSessionResponse::new(session.id)))
    }

    /// Replays a session's conversation to the editor. If the session's coding agent is not running, this does not start it; the
    /// next prompt does.
    async fn load(&self, request: LoadSessionRequest) -> Result<Value> {
        check_cwd(&request.cwd)?;
        let id = request.session_id.to_string();
        let session = session::get(self.app, &id).await?;
        if session.project != self.args.project {
            return Err(Failure::new(Exit::NotFound, format!("cannot load {}", session.name))
                .cause(format!("it belongs to project {}", session.project))
                .advise(format!("configure the editor to run `stratavore acp {}`", session.project)));
        }
        let already_open = self.find_open(&id).ok();
        if already_open.as_ref().is_some_and(|open| open.view.try_lock().is_err()) {
            return Err(prompt_in_progress());
        }
        let mut view = View::new(id, request.cwd);
        // The view is new, so this sends the whole recorded conversation.
        Box::pin(view.show_new_records(self.app, &session)).await?;
        let since_session_start = true;
        if let Err(failure) = Box::pin(view.show_file_changes(self.app, &session, since_session_start)).await
        {
            view.show_note(&failure.render());
        }
        self.add_open_session(&session, view, already_open.is_some_and(|open| open.started_here.get()));
        Ok(json!({}))
    }

    fn add_open_session(&self, session: &Session, view: View, started_here: bool) {
        let id = view.id.clone();
        let open = OpenSession {
            session_id: session.id.clone(),
            view: view.into(),
            cancelled_before: 0.into(),
            started_here: started_here.into(),
        };
        self.open_sessions.borrow_mut().insert(id, Rc::new(open));
    }

    /// Lists the project's sessions. They have no directory on this machine, so each is reported with the directory that the
    /// editor asks about.
    async fn list(&self, cwd: Option<&str>, cursor: Option<&str>) -> Result<Value> {
        let cwd = cwd.map_or_else(|| std::env::current_dir().unwrap_or_default(), PathBuf::from);
        let skipped = cursor.and_then(|cursor| cursor.parse().ok()).unwrap_or(0);
        let has_coding_agent = |session: &&Session| session::coding_agent_kind(session) != Kind::Command;
        let request = ListSessionsRequest { project: self.args.project.clone(), ..Default::default() };
        let newest = ListSessionsRequest { newest: session::NEWEST_MAX, ..request.clone() };
        let (mut all, _) = session::list(self.app, newest).await?;
        let fills_page = all.iter().filter(has_coding_agent).skip(skipped).count() > LISTED_MAX;
        if !fills_page && all.len() >= session::NEWEST_MAX as usize {
            (all, _) = session::list(self.app, request).await?;
        }
        let info = |session: &Session| {
            let title =
                format!("{}: {}", session.name, filter::one_line(&session::latest_report(session).title));
            let updated_at = crate::view::time::format_rfc3339(session.active_at_unix_ms);
            SessionInfo::new(session.id.clone(), cwd.clone()).title(title).updated_at(updated_at)
        };
        let mut rest = all.iter().filter(has_coding_agent).skip(skipped);
        let page = ListSessionsResponse::new(rest.by_ref().take(LISTED_MAX).map(info).collect());
        Ok(json!(page.next_cursor(rest.next().map(|_| (skipped + LISTED_MAX).to_string()))))
    }

    fn find_open(&self, id: &str) -> Result<Rc<OpenSession>> {
        self.open_sessions.borrow().get(id).cloned().ok_or_else(|| {
            Failure::new(Exit::NotFound, "this session is not open")
                .cause("the editor has neither created nor loaded it")
                .advise("call session/new or session/load first")
        })
    }

    async fn prompt(&self, sequence: u64, request: PromptRequest) -> Result<Value> {
        let open = self.find_open(&request.session_id.to_string())?;
        let mut view = open.view.try_lock().map_err(|_| prompt_in_progress())?;
        let message = text::prompt_to_message(&request.prompt, &view.cwd)?;
        let is_cancelled = || open.cancelled_before.get() > sequence;
        let prompt = Prompt {
            app: self.app,
            editor: &self.editor,
            view: &mut view,
            session: &open.session_id,
            message: &message,
            is_cancelled: &is_cancelled,
            started_here: &open.started_here,
        };
        let reason = Box::pin(prompt.run()).await?;
        Ok(json!(PromptResponse::new(reason)))
    }

    fn cancel(&self, id: &str, sequence: u64) {
        self.find_open(id).iter().for_each(|open| open.cancelled_before.set(sequence));
        // Wake the running prompts, so that they notice the cancellation at once.
        self.editor.wakeup.notify_waiters();
    }

    async fn close(&self, sequence: u64, request: CloseSessionRequest) -> Result<Value> {
        let id = request.session_id.to_string();
        let open = self.find_open(&id)?;
        self.cancel(&id, sequence);
        let _prompt_is_over = open.view.lock().await;
        self.open_sessions.borrow_mut().remove(&id);
        Box::pin(self.stop_if_unneeded(&open)).await.map(|()| json!({}))
    }

    /// Stops a session whose coding agent this editor started, so that it no longer counts against a quota. The session keeps
    /// running if somebody is attached to its terminal, or if it is busy with a message.
    async fn stop_if_unneeded(&self, open: &OpenSession) -> Result<()> {
        if !open.started_here.get() {
            return Ok(());
        }
        let session = session::get(self.app, &open.session_id).await?;
        let summary = session::latest_report(&session);
        // The coding agent chooses this id when the conversation begins. Until then it is empty.
        let conversation_id = &summary.own_id;
        let has_no_first_message = session::session_launch_settings(&session).message.is_empty();
        let has_no_conversation = conversation_id.is_empty() && has_no_first_message;
        // `is_busy` is also true while the session is starting. Without a conversation, though, a stop interrupts nothing.
        if !summary.attached && (has_no_conversation || !chat::is_busy(&session)) {
            chat::stop(self.app, &session).await
        } else {
            Ok(())
        }
    }
}

fn prompt_in_progress() -> Failure {
    Failure::new(Exit::Conflict, "the session is already working on a prompt")
        .cause("a session handles one prompt at a time")
        .advise("wait for the prompt to finish, or cancel it")
}
