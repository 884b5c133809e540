//! Implements the tools of `stratavore mcp`, a Model Context Protocol server. With these tools, one coding agent (the *caller*)
//! starts other sessions, sends messages to them, reads their conversations and stops them.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use stratavore_adapter::answer::Answer;
use stratavore_adapter::{AgentChoice, Kind};
use stratavore_checkpoint::Change;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{Checks, CostLimit, ListSessionsRequest, Session, StartTaskRequest, Workspace};

use super::catalog::{WAIT_SECONDS, WAIT_SECONDS_MAX};
use crate::app::App;
use crate::cmd::launch::uncommitted::OnUncommitted;
use crate::cmd::shared::chat::{self, FIRST_MESSAGE_BYTES_MAX, Turn};
use crate::cmd::shared::task;
use crate::errors::{Exit, Failure, Result};
use crate::session;
use crate::session::content::{self, Content, TranscriptMessage};
use crate::session::tree::TempVault;
use crate::view::json::to_value;
use crate::view::session::BriefSessionJson;

/// The maximum size of an answer, a conversation or a patch in a result. More would fill the calling model's context window.
const TEXT_BYTES_MAX: usize = 32 * 1024;
/// The bounds of the poll interval while a tool waits for a session.
const POLL_MIN: Duration = Duration::from_millis(100);
const POLL_MAX: Duration = Duration::from_secs(1);

/// The files that a new session starts with: a copy of the project's directory, a copy of the caller's directory, or none.
#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Files {
    Project,
    Here,
    Empty,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StartArguments {
    prompt: String,
    project: Option<String>,
    name: Option<String>,
    files: Option<Files>,
    branch: Option<String>,
    // Which coding agent to run.
    agent: Option<String>,
    model: Option<String>,
    token_limit: Option<u64>,
    max_cost: Option<f64>,
    plan: Option<bool>,
    checks: Option<Vec<String>>,
    check_rounds: Option<u32>,
    pull_request: Option<bool>,
    include_uncommitted: Option<bool>,
    include_commits: Option<bool>,
    profile: Option<String>,
    wait_seconds: Option<u64>,
}

impl StartArguments {
    fn into_request(self, default_project: Option<&str>) -> Result<StartTaskRequest> {
        check_message(&self.prompt)?;
        let project = self.project.or_else(|| default_project.map(String::from)).ok_or_else(|| {
            Failure::usage("cannot start a session")
                .cause("the project name is missing")
                .advise("pass the argument `project`")
        })?;
        let invalid =
            |cause: &str| Failure::usage("cannot start a session").cause(cause).advise("correct that value");
        if self.model.as_deref() == Some("") || self.token_limit == Some(0) {
            return Err(invalid("`model` cannot be empty, and `token_limit` cannot be 0"));
        }
        if let Some(name) = self.agent.as_ref().filter(|name| AgentChoice::parse(name).is_none()) {
            return Err(invalid(&format!("invalid value '{name}' for `agent`")));
        }
        let mut cost_limit = None;
        if let Some(dollars) = self.max_cost {
            let micro_usd = stratavore_settings::amount::parse_cost_limit(&format!("{dollars:.6}"))
                .map_err(|hint| invalid(&format!("invalid `max_cost`: {hint}")))?;
            cost_limit = Some(CostLimit { micro_usd, from_file: false, only_lowers: true });
        }
        let workspace = match self.files.unwrap_or(Files::Project) {
            Files::Project => Workspace::Worktree,
            Files::Here => Workspace::Unspecified,
            Files::Empty => Workspace::Scratch,
        };
        let checks = Checks { commands: self.checks.unwrap_or_default(), rounds: self.check_rounds };
        Ok(StartTaskRequest {
            project,
            prompt: self.prompt,
            name: self.name.unwrap_or_default(),
            agent: self.agent.unwrap_or_default(),
            model: self.model.unwrap_or_default(),
            profile: self.profile.unwrap_or_default(),
            branch: self.branch.unwrap_or_default(),
            checks: Some(checks).filter(|checks| *checks != Checks::default()),
            pull_request: self.pull_request == Some(true),
            include_uncommitted: self.include_uncommitted == Some(true),
            include_commits: self.include_commits == Some(true),
            plan: self.plan == Some(true),
            cost_limit,
            token_limit: self.token_limit.unwrap_or_default(),
            workspace: workspace.into(),
            chat_if_unchecked: true,
            // A full quota or a lack of hosts fails the call, so that the caller does not wait for itself.
            no_queue: true,
            ..Default::default()
        })
    }
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct AskArguments {
    session: String,
    message: String,
    #[serde(default)]
    interrupt: bool,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct WaitArguments {
    session: String,
    wait_seconds: Option<u64>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ReadArguments {
    session: String,
    // How many of the newest messages to return.
    last: Option<usize>,
    diff: Option<bool>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct ListArguments {
    project: Option<String>,
    state: Option<String>,
    stage: Option<String>,
    since: Option<String>,
    search: Option<String>,
    limit: Option<usize>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct StopArguments {
    session: String,
}

/// The result of the tools that wait for a turn.
#[derive(Debug, Serialize)]
struct TurnJson {
    session: BriefSessionJson,
    done: bool,
    answer: Option<String>,
    /// What the cluster has said about the launch or the message, such as which issues the agent gets.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    notes: Vec<String>,
}

impl TurnJson {
    fn unfinished(session: &Session) -> Self {
        Self { session: session.into(), done: false, answer: None, notes: Vec::new() }
    }
}

#[derive(Debug, Serialize)]
struct ConversationJson {
    session: BriefSessionJson,
    messages: Vec<TranscriptMessage>,
    /// How many messages are left out.
    earlier_messages: usize,
    #[serde(skip_serializing_if = "Option::is_none")]
    diff: Option<DiffJson>,
}

#[derive(Debug, Serialize)]
struct DiffJson {
    files: Vec<Change>,
    patch: String,
    /// Whether `patch` is not truncated.
    whole: bool,
}

#[derive(Debug, Serialize)]
struct SessionListJson {
    total: usize,
    /// If not, older sessions may match too.
    counted_all: bool,
    sessions: Vec<BriefSessionJson>,
}

#[derive(Debug, Serialize)]
struct StoppedJson {
    session: BriefSessionJson,
    done: bool,
}

/// A turn whose end has not been reported to the caller yet.
#[derive(Default)]
struct PendingTurn {
    turn: Turn,
    /// The blocker that was last reported to the caller. A blocker is what keeps the session from working, such as an open
    /// question. A new blocker makes [`Tools::wait`] return early; a blocker that was already reported does not.
    reported_blocker: String,
}

pub(super) struct Tools<'a> {
    app: &'a App,
    /// The project to use if a call does not specify a project.
    default_project: Option<String>,
    /// The pending turn of each session, keyed by session id.
    pending: RefCell<BTreeMap<String, PendingTurn>>,
}

impl<'a> Tools<'a> {
    pub(super) fn new(app: &'a App, default_project: Option<String>) -> Self {
        Self { app, default_project, pending: RefCell::default() }
    }

    pub(super) async fn call(&self, name: &str, arguments: Value) -> Result<Value> {
        match name {
            "start_session" => to_value(&Box::pin(self.start(parse(arguments)?)).await?),
            "ask_session" => to_value(&Box::pin(self.ask(parse(arguments)?)).await?),
            "wait_for_session" => {
                let WaitArguments { session, wait_seconds } = parse(arguments)?;
                let session = session::get(self.app, &session).await?;
                to_value(&Box::pin(self.wait(session, wait_seconds)).await?)
            }
            "read_session" => to_value(&Box::pin(self.read(parse(arguments)?)).await?),
            "list_sessions" => to_value(&Box::pin(self.list(parse(arguments)?)).await?),
            "stop_session" => to_value(&Box::pin(self.stop(parse(arguments)?)).await?),
            _ => Err(Failure::usage("there is no such tool")),
        }
    }

    async fn start(&self, arguments: StartArguments) -> Result<TurnJson> {
        let wait_seconds = arguments.wait_seconds.unwrap_or(0);
        let on_uncommitted = match arguments.include_uncommitted {
            Some(true) => OnUncommitted::Include,
            Some(false) | None => OnUncommitted::Refuse,
        };
        let files = match arguments.files {
            Some(Files::Here) => task::Files::CurrentDirectory(on_uncommitted),
            _ => task::Files::NotFromHere,
        };
        let mut request = arguments.into_request(self.default_project.as_deref())?;
        Box::pin(task::add_uploads(self.app, &mut request, files)).await.map_err(with_tool_advice)?;
        let mut started = Box::pin(task::start(self.app, &request)).await.map_err(with_tool_advice)?;
        let session = started.tasks.pop().unwrap_or_default();
        // The prompt starts the session's first turn. `Session::default()` stands for the session before the prompt, with no
        // turns.
        self.track_turn(&session, Turn::started_by(&Session::default(), &request.prompt));
        let turn = Box::pin(self.wait_after_sending(session, Some(wait_seconds))).await?;
        Ok(TurnJson { notes: started.notes, ..turn })
    }

    async fn ask(&self, arguments: AskArguments) -> Result<TurnJson> {
        check_message(&arguments.message)?;
        let (mut session, began) = (session::get(self.app, &arguments.session).await?, Instant::now());
        // After the daemon on a host has restarted, a session there has the state `running` until the daemon has inspected it.
        // That state does not say whether the coding agent is busy or idle, so wait for a more precise one. The exception is a
        // session that runs a plain command instead of a coding agent: it never gets a more precise state.
        while session.state == "running"
            && session::coding_agent_kind(&session) != Kind::Command
            && began.elapsed().as_secs() < arguments.wait_seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS)
        {
            tokio::time::sleep(POLL_MIN).await;
            session = session::get(self.app, &session.id).await?;
        }
        if !chat::may_queue_messages(&session) && (chat::is_busy(&session) || !self.is_turn_over(&session)) {
            let cause = format!("the session's last turn is not over; the session is {}", session.state);
            return Err(Failure::new(Exit::Conflict, format!("cannot ask {} now", session.name))
                .cause(cause)
                .advise("call wait_for_session first; only a person answers the session's questions"));
        }
        let sent = if arguments.interrupt && session.live {
            Box::pin(chat::interrupt(self.app, &session, &arguments.message)).await
        } else {
            Box::pin(chat::send_message(self.app, &session, &arguments.message, chat::Sender::Model)).await
        };
        let chat::Sent { turn, notes } = sent.map_err(with_tool_advice)?;
        self.track_turn(&session, turn);
        let session = Box::pin(chat::get_with_retries(self.app, &session.id)).await?;
        let turn = Box::pin(self.wait_after_sending(session, arguments.wait_seconds)).await?;
        Ok(TurnJson { notes, ..turn })
    }

    /// Like [`Self::wait`], but reports an outage of the cluster as `done: false`. The message has been delivered, and an error
    /// would make the caller send it again.
    async fn wait_after_sending(&self, session: Session, seconds: Option<u64>) -> Result<TurnJson> {
        let unfinished = TurnJson::unfinished(&session);
        match Box::pin(self.wait(session, seconds)).await {
            Err(failure) if chat::is_transient(&failure) => Ok(unfinished),
            result => result,
        }
    }

    fn track_turn(&self, session: &Session, turn: Turn) {
        self.pending.borrow_mut().insert(session.id.clone(), PendingTurn { turn, ..PendingTurn::default() });
    }

    fn is_turn_over(&self, session: &Session) -> bool {
        self.pending.borrow_mut().entry(session.id.clone()).or_default().turn.is_over(session, Instant::now())
    }

    /// Returns whether the session has a blocker that the caller has not been told about. Also records the blocker as reported. A
    /// session is blocked if it is `waiting` for a person, or is `parked`.
    fn is_newly_blocked(&self, session: &Session) -> bool {
        let is_blocked = matches!(session.state(), SessionState::Waiting | SessionState::Parked);
        let blocker = if is_blocked {
            session.state.clone() + &session::latest_report(session).detail
        } else {
            String::new()
        };
        let mut pending = self.pending.borrow_mut();
        let reported = &mut pending.entry(session.id.clone()).or_default().reported_blocker;
        let previous_blocker = std::mem::replace(reported, blocker.clone());
        is_blocked && previous_blocker != blocker
    }

    /// Waits until the session's turn is over, the session is newly blocked, or the time has run out.
    async fn wait(&self, mut session: Session, seconds: Option<u64>) -> Result<TurnJson> {
        let max_wait = Duration::from_secs(seconds.unwrap_or(WAIT_SECONDS).min(WAIT_SECONDS_MAX));
        let began = Instant::now();
        while !self.is_turn_over(&session) {
            if self.is_newly_blocked(&session) || began.elapsed() >= max_wait {
                return Ok(TurnJson::unfinished(&session));
            }
            tokio::time::sleep((began.elapsed() / 10).clamp(POLL_MIN, POLL_MAX)).await;
            match session::get(self.app, &session.id).await {
                Err(failure) if chat::is_transient(&failure) && began.elapsed() < max_wait => {}
                result => session = result?,
            }
        }
        // Read the stored conversation, but not the coding agent's own transcript files.
        let with_transcript_files = false;
        let content = Box::pin(content::read_current(self.app, &session, with_transcript_files)).await?;
        let pending = self.pending.borrow_mut().remove(&session.id).unwrap_or_default();
        // There is no answer if the coding agent never handled the message, for example because it exited first.
        let was_handled = pending.turn.was_handled(&session) && session.waiting_messages == 0;
        let answer = was_handled.then(|| last_answer(&content.messages)).flatten();
        Ok(TurnJson { session: (&session).into(), done: true, answer, notes: Vec::new() })
    }

    async fn read(&self, arguments: ReadArguments) -> Result<ConversationJson> {
        let session = session::get(self.app, &arguments.session).await?;
        let with_transcript_files = false;
        let content = Box::pin(content::read_current(self.app, &session, with_transcript_files)).await?;
        let mut bytes_left = TEXT_BYTES_MAX;
        let newest_first =
            content.messages.iter().rev().take(arguments.last.unwrap_or(20).min(1000)).map_while(|message| {
                let text = (bytes_left > 0).then(|| truncate(&message.text, bytes_left))?;
                bytes_left = bytes_left.saturating_sub(text.len());
                Some(TranscriptMessage { turn: message.turn, role: message.role.clone(), text })
            });
        let mut messages: Vec<_> = newest_first.collect();
        messages.reverse();
        let earlier_messages = content.messages.len() - messages.len();
        let diff = if arguments.diff == Some(true) {
            Some(Box::pin(self.diff(&session, &content)).await?)
        } else {
            None
        };
        Ok(ConversationJson { session: (&session).into(), messages, earlier_messages, diff })
    }

    /// The changes to the session's files, from its first checkpoint to its newest.
    async fn diff(&self, session: &Session, content: &Content) -> Result<DiffJson> {
        // Turn 0 is the start of the session.
        let first = content.checkpoint_of_turn(session, Some(0))?.checkpoint.clone();
        let newest = content.checkpoint_of_turn(session, None)?.checkpoint.clone();
        // A vault is a local store of checkpoints. If the current directory is a git repository, the vault reuses that
        // repository's objects, so that less has to be fetched.
        let temp = TempVault::new()?;
        temp.vault.borrow_from(&std::env::current_dir().unwrap_or_default()).ok();
        temp.fetch_pair(self.app, session, &first, &newest).await?;
        let comparison = temp.run_blocking("compare the checkpoints", move |vault, _| {
            let stat_only = false;
            let patches = vault.patches(&first, &newest)?;
            Ok((patches.whole(stat_only)?, patches.changed_files()?))
        });
        let (patch, mut files) = comparison.await?;
        let whole = patch.len() <= TEXT_BYTES_MAX;
        files.truncate(500);
        Ok(DiffJson { files, patch: truncate(&String::from_utf8_lossy(&patch), TEXT_BYTES_MAX), whole })
    }

    async fn list(&self, arguments: ListArguments) -> Result<SessionListJson> {
        let request = ListSessionsRequest {
            project: arguments.project.or_else(|| self.default_project.clone()).unwrap_or_default(),
            states: Vec::from_iter(arguments.state),
            stages: Vec::from_iter(arguments.stage),
            active_since_unix_ms: arguments
                .since
                .as_deref()
                .map(crate::args::value::parse_point_in_time)
                .transpose()
                .map_err(Failure::usage)?,
            search: arguments.search.unwrap_or_default(),
            newest: session::NEWEST_MAX,
            ..Default::default()
        };
        let (matching, _) = session::list(self.app, request).await?;
        let sessions: Vec<_> = matching
            .iter()
            .take(arguments.limit.unwrap_or(50).min(session::NEWEST_MAX as usize))
            .map(BriefSessionJson::from)
            .collect();
        let counted_all = matching.len() < session::NEWEST_MAX as usize;
        Ok(SessionListJson { total: matching.len(), counted_all, sessions })
    }

    /// Stops a session and waits until it has ended, so that the caller can use the freed quota immediately.
    async fn stop(&self, arguments: StopArguments) -> Result<StoppedJson> {
        let mut session = session::get(self.app, &arguments.session).await?;
        chat::stop(self.app, &session).await?;
        let began = Instant::now();
        // `live` means that the session's coding agent is still running, or about to start.
        while (session.live || chat::is_busy(&session)) && began.elapsed().as_secs() < WAIT_SECONDS {
            tokio::time::sleep(POLL_MIN * 2).await;
            session = session::get(self.app, &session.id).await?;
        }
        self.pending.borrow_mut().remove(&session.id);
        Ok(StoppedJson { session: (&session).into(), done: !session.live })
    }
}

fn parse<T: DeserializeOwned>(arguments: Value) -> Result<T> {
    serde_json::from_value(arguments).map_err(|error| {
        Failure::usage("the arguments are not valid for this tool")
            .cause(truncate(&error.to_string(), 300))
            .advise("see the tool's input schema")
    })
}

fn check_message(text: &str) -> Result<()> {
    if text.trim().is_empty() || text.len() > FIRST_MESSAGE_BYTES_MAX {
        return Err(Failure::usage("cannot send this message")
            .cause(format!("the message is blank, or is over {FIRST_MESSAGE_BYTES_MAX} bytes long"))
            .advise("put long text into a file, and start the session with `files: here`"));
    }
    Ok(())
}

/// Replaces the advice in an error (set with `Failure::advise`). The usual advice names command-line options, which the caller
/// cannot use.
fn with_tool_advice(failure: Failure) -> Failure {
    match failure.reason() {
        "quota_reached" | "no_capacity" => {
            failure.advise("call stop_session for a session that is done, or try later")
        }
        "foreign_commits" => failure.advise(
            "set `branch` to another target; or ask the person, and set `include_commits` if they agree",
        ),
        "no_host" => failure.advise(
            "ask a person: no host of the cluster has this coding agent and the isolation that it needs",
        ),
        _ if chat::is_transient(&failure) => failure.advise(
            "the call may have taken effect: check with list_sessions or read_session before you try again",
        ),
        _ => failure,
    }
}

/// Returns the coding agent's answer to the newest message that it received.
fn last_answer(messages: &[TranscriptMessage]) -> Option<String> {
    let mut answer = Answer::default();
    // An earlier answer does not belong to a command that has got none.
    let is_command = |message: &TranscriptMessage| message.role == "person" && message.text.starts_with('/');
    for message in &messages[messages.iter().rposition(is_command).unwrap_or(0)..] {
        answer.see(&message.role, &message.text);
    }
    answer.text().map(|text| truncate(text, TEXT_BYTES_MAX))
}

/// Shortens text to `bytes_max`, and says how much was removed.
fn truncate(text: &str, bytes_max: usize) -> String {
    match text.floor_char_boundary(bytes_max) {
        end if end == text.len() => text.into(),
        end => format!("{} [{} more bytes]", &text[..end], text.len() - end),
    }
}
