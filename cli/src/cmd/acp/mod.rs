//! `acp`: the Agent Client Protocol on stdin and stdout. To an editor this is an agent, whose sessions run on the farm.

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
use stratavore_adapter::Kind;
use stratavore_proto::v1::{ListSessionsRequest, Session};
use tokio::sync::Mutex;

use self::prompt::Prompt;
use self::view::View;
use self::wire::{Editor, Input, Message};
use super::{OK, chat, tuning};
use crate::app::App;
use crate::args::isolation::Isolation;
use crate::args::value;
use crate::errors::{Exit, Failure, Result};
use crate::{complete, filter, session};

const REQUESTS_MAX: usize = 64;
const LISTED_MAX: usize = 200;

#[derive(Debug, Clone, Args)]
pub(crate) struct AcpArgs {
    /// The project of the sessions; it is made if it is missing.
    #[arg(value_name = "PROJECT", add = complete::projects())]
    project: String,
    /// The adapter; by default the one that knows the command, else the project's, else claude.
    #[arg(long, value_parser = value::agent())]
    agent: Option<Kind>,
    #[command(flatten)]
    tuning: tuning::TuningArgs,
    /// Set an environment variable; without a value it is copied from this shell.
    #[arg(short = 'e', long = "env", value_name = "KEY=VALUE", value_parser = value::env_var)]
    env: Vec<(String, String)>,
    /// Only on this host.
    #[arg(long, value_name = "HOST", add = complete::hosts())]
    host: Option<String>,
    /// Only on hosts with this label.
    #[arg(long = "label", value_name = "KEY=VALUE", value_parser = value::pair)]
    labels: Vec<(String, String)>,
    /// `user`: under an account of your own on the host. By default what the project requires.
    #[arg(long, value_enum, ignore_case = true)]
    isolation: Option<Isolation>,
    /// The agent's command; by default the project's.
    #[arg(last = true, value_name = "COMMAND")]
    command: Vec<String>,
}

/// A session that the editor has open.
struct Thread {
    session: String,
    /// Locked by the prompt that runs.
    view: Mutex<View>,
    /// The number of the editor's message that last cancelled.
    cancelled_by: Cell<u64>,
    /// It lives because of this editor.
    is_ours: Cell<bool>,
}

struct Server<'a> {
    app: &'a App,
    args: AcpArgs,
    editor: Editor,
    threads: RefCell<BTreeMap<String, Rc<Thread>>>,
}

/// Serves until stdin ends.
pub(crate) async fn run(app: &App, args: AcpArgs) -> Result<ExitCode> {
    chat::refuse_god(app)?;
    args.tuning.check()?;
    let server = Server { app, args, editor: Editor::default(), threads: RefCell::default() };
    let (mut input, mut requests) = (Input::new(), FuturesUnordered::new());
    for number in 1.. {
        let message = tokio::select! {
            biased;
            Some(()) = requests.next() => continue,
            message = input.next() => message,
        };
        match message {
            None => break,
            Some(Message::Request { id, .. }) if requests.len() >= REQUESTS_MAX => {
                wire::reply(&id, Err(Error::internal_error().data(json!("too many requests at a time"))));
            }
            Some(Message::Request { id, method, params }) => {
                requests.push(server.serve(number, id, method, params))
            }
            Some(Message::Notification { method, params }) if method == "session/cancel" => {
                server.cancel(params["sessionId"].as_str().unwrap_or_default(), number);
            }
            Some(Message::Notification { .. }) => {}
            Some(Message::Response { id, result }) => server.editor.hear(&id, result),
            Some(Message::Invalid(error)) => wire::reply(&Value::Null, Err(error)),
        }
    }
    let unused: Vec<_> =
        server.threads.borrow().values().filter(|it| it.view.try_lock().is_ok()).cloned().collect();
    drop(requests);
    for thread in unused {
        Box::pin(server.release(&thread)).await?;
    }
    OK
}

fn parse<T: DeserializeOwned>(params: Value) -> Result<T> {
    serde_json::from_value(params).map_err(|error| {
        Failure::usage("the parameters do not fit the method")
            .cause(error.to_string().chars().take(300).collect::<String>())
            .next("use version 1 of the Agent Client Protocol")
    })
}

fn initialize(_: &InitializeRequest) -> Value {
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
        .cause("cwd is no absolute path")
        .next("give the editor's directory"))
}

impl Server<'_> {
    async fn serve(&self, number: u64, id: Value, method: String, params: Value) {
        let named = params["sessionId"].clone();
        let Some(outcome) = Box::pin(self.answer(number, &method, params)).await.transpose() else {
            return wire::reply(&id, Err(Error::method_not_found()));
        };
        let opened = match (method.as_str(), &outcome) {
            ("session/new", Ok(result)) => result["sessionId"].clone(),
            ("session/load", Ok(_)) => named,
            _ => Value::Null,
        };
        wire::reply(&id, outcome.map_err(|failure| wire::error(&failure)));
        // After the reply, from which the editor learns of the session.
        if let Value::String(session) = opened {
            let update =
                SessionUpdate::AvailableCommandsUpdate(AvailableCommandsUpdate::new(prompt::commands()));
            wire::notify("session/update", SessionNotification::new(session, update));
        }
    }

    /// None for a method that it does not have.
    async fn answer(&self, number: u64, method: &str, params: Value) -> Result<Option<Value>> {
        Ok(Some(match method {
            "initialize" => initialize(&parse(params)?),
            "session/new" => Box::pin(self.begin(parse(params)?)).await?,
            "session/load" => Box::pin(self.load(parse(params)?)).await?,
            "session/list" => Box::pin(self.list(params["cwd"].as_str())).await?,
            "session/prompt" => Box::pin(self.prompt(number, parse(params)?)).await?,
            "session/close" => Box::pin(self.close(number, parse(params)?)).await?,
            _ => return Ok(None),
        }))
    }

    async fn begin(&self, request: NewSessionRequest) -> Result<Value> {
        check_cwd(&request.cwd)?;
        if !request.mcp_servers.is_empty() {
            crate::view::tell(
                "the editor's MCP servers are on this machine, so the session does not get them",
            );
        }
        let AcpArgs { project, agent, tuning, env, host, labels, isolation, command } = self.args.clone();
        let mut args = chat::launch_args(&project, &[])?;
        (args.session.agent, args.session.from, args.tuning) = (agent, Some(request.cwd.clone()), tuning);
        (args.env, args.host, args.labels, args.isolation, args.command) =
            (env, host, labels, isolation, command);
        let session = Box::pin(chat::start(self.app, args, "")).await?;
        self.keep(&session, View::new(session.id.clone(), request.cwd), true);
        Ok(json!(NewSessionResponse::new(session.id)))
    }

    /// Replays the conversation. A session that rests is resumed by the next prompt.
    async fn load(&self, request: LoadSessionRequest) -> Result<Value> {
        check_cwd(&request.cwd)?;
        let id = request.session_id.to_string();
        let session = session::get(self.app, &id).await?;
        if session.project != self.args.project {
            return Err(Failure::new(Exit::NotFound, format!("cannot load {}", session.name))
                .cause(format!("it is of project {}", session.project))
                .next(format!("let the editor start stratavore acp {}", session.project)));
        }
        let before = self.thread(&id).ok();
        if before.as_ref().is_some_and(|thread| thread.view.try_lock().is_err()) {
            return Err(occupied());
        }
        let mut view = View::new(id, request.cwd);
        Box::pin(view.follow(self.app, &session)).await?;
        if let Err(failure) = Box::pin(view.changes(self.app, &session, true)).await {
            view.note(&failure.render());
        }
        self.keep(&session, view, before.is_some_and(|thread| thread.is_ours.get()));
        Ok(json!({}))
    }

    fn keep(&self, session: &Session, view: View, is_ours: bool) {
        let id = view.id.clone();
        let thread = Thread {
            session: session.id.clone(),
            view: view.into(),
            cancelled_by: 0.into(),
            is_ours: is_ours.into(),
        };
        self.threads.borrow_mut().insert(id, Rc::new(thread));
    }

    /// The sessions of the project belong to any directory in which the editor has it open.
    async fn list(&self, cwd: Option<&str>) -> Result<Value> {
        let cwd = cwd.map_or_else(|| std::env::current_dir().unwrap_or_default(), PathBuf::from);
        let request = ListSessionsRequest { project: self.args.project.clone(), ..Default::default() };
        let (all, _) = session::list(self.app, request).await?;
        let info = |session: &Session| {
            let title = format!("{}: {}", session.name, filter::one_line(&session::summary(session).title));
            let at = crate::view::time::rfc3339(session.active_at_unix_ms);
            SessionInfo::new(session.id.clone(), cwd.clone()).title(title).updated_at(at)
        };
        let of_agents = all.iter().filter(|session| session::kind(session) != Kind::Command);
        Ok(json!(ListSessionsResponse::new(of_agents.take(LISTED_MAX).map(info).collect())))
    }

    fn thread(&self, id: &str) -> Result<Rc<Thread>> {
        self.threads.borrow().get(id).cloned().ok_or_else(|| {
            Failure::new(Exit::NotFound, "this session is not open")
                .cause("the editor has neither begun nor loaded it")
                .next("call session/new or session/load first")
        })
    }

    async fn prompt(&self, number: u64, request: PromptRequest) -> Result<Value> {
        let thread = self.thread(&request.session_id.to_string())?;
        let mut view = thread.view.try_lock().map_err(|_| occupied())?;
        let message = text::message(&request.prompt, &view.cwd)?;
        let is_cancelled = || thread.cancelled_by.get() > number;
        let prompt = Prompt {
            app: self.app,
            editor: &self.editor,
            view: &mut view,
            session: &thread.session,
            message: &message,
            is_cancelled: &is_cancelled,
            has_started: &thread.is_ours,
        };
        let reason = Box::pin(prompt.run()).await?;
        Ok(json!(PromptResponse::new(reason)))
    }

    fn cancel(&self, id: &str, number: u64) {
        self.thread(id).iter().for_each(|thread| thread.cancelled_by.set(number));
        self.editor.news.notify_waiters();
    }

    async fn close(&self, number: u64, request: CloseSessionRequest) -> Result<Value> {
        let id = request.session_id.to_string();
        let thread = self.thread(&id)?;
        self.cancel(&id, number);
        let _prompt_is_over = thread.view.lock().await;
        self.threads.borrow_mut().remove(&id);
        Box::pin(self.release(&thread)).await.map(|()| json!({}))
    }

    /// Frees the place of a session that nobody needs any more. One that is at work goes on.
    async fn release(&self, thread: &Thread) -> Result<()> {
        if !thread.is_ours.get() {
            return Ok(());
        }
        let session = session::get(self.app, &thread.session).await?;
        let told = session::summary(&session);
        let is_unused = told.own_id.is_empty() && session::spec(&session).message.is_empty();
        if !told.attached && (is_unused || !chat::is_busy(&session)) {
            chat::stop(self.app, &session).await
        } else {
            Ok(())
        }
    }
}

fn occupied() -> Failure {
    Failure::new(Exit::Conflict, "the session has a prompt already")
        .cause("it takes one at a time")
        .next("wait for its end, or cancel it")
}
