//! The API calls that a runner may make without a login, so that a coding agent can start and direct other sessions. The runner's host
//! attests which runner calls. The runner then acts as the person who launched it, with that person's current role, but only in its own
//! project.
//!
//! A chat is a session that takes lines of text instead of a terminal. A runner may start chats, send messages to them and stop them. It
//! may not answer a session's request for permission. Nor may it choose a command, settings or variables, since those could turn such
//! requests off.

use stratavore_journal::names;
use stratavore_model::command::UseTerminal;
use stratavore_model::runner::Want;
use stratavore_model::{
    Code, Command, Epoch, HostId, Parent, ProjectRecord, Rejected, RunnerId, RunnerRecord, State, query,
    session,
};
use stratavore_proto::v1::{self, store_request::Verb};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::api::runners::launch_response;
use crate::convert::{command, isolation, runner};
use crate::identity::admission::Peer;

/// The first byte of an input line that a chat always treats as a message, and never as the answer to a question.
/// `agent/adapter/src/order.rs` parses it.
const MESSAGE_MARK: &[u8] = b"\x10";
/// The size limit for a page of sessions, so that it fits into one frame of the connection to the host.
const PAGE_BYTES_MAX: usize = 512 * 1024;

/// An authenticated runner that makes a call. It is running, and the person who launched it is a developer of the runner's project.
#[derive(Debug)]
pub(crate) struct RunnerCaller {
    /// The person who launched the runner.
    who: Authorized<Operate>,
    runner: RunnerRecord,
}

/// Builds the error for an action that needs a person's login.
pub(crate) fn needs_login(what: &str) -> Rejected {
    Rejected::new(Code::NotAllowed, format!("a runner may not {what}"), "ask a person to do it")
}

impl RunnerCaller {
    fn require_own_project(&self, project: &str) -> Result<(), Rejected> {
        let own = self.runner.project.as_str();
        if project == own { Ok(()) } else { Err(needs_login(&format!("act outside of its project {own}"))) }
    }

    /// Looks a runner up by name or id, and checks that the caller has started it, directly or through other sessions.
    fn child(&self, state: &State, name: &str) -> Result<RunnerRecord, Rejected> {
        let child = query::resolve_runner(state, name)?;
        self.require_own_project(child.project.as_str())?;
        // If another person has resumed the session, it now has that person's secrets, so the caller may no longer control it.
        if child.spec.descends_from(&self.runner) && child.created_by == self.runner.created_by {
            return Ok(child.clone());
        }
        Err(needs_login(&format!("steer {}, which it has not started", child.name)))
    }

    /// Checks the spec that the runner has requested, and returns the restricted spec that is launched instead.
    fn checked_spec(&self, state: &State, requested: v1::RunnerSpec) -> Result<v1::RunnerSpec, Rejected> {
        // `god` would exempt the launch from quotas and budgets.
        if !requested.god.is_empty() || requested.priority > 0 {
            return Err(needs_login("use --god or a priority above 0"));
        }
        let session_spec = requested.session.clone().filter(|session| session.agent != "command");
        let session_spec = session_spec.ok_or_else(|| needs_login("launch anything but an agent"))?;
        check_message(&session_spec.message)?;
        let mut spec = match session_spec.id.is_empty() {
            true => self.new_session(state, requested, session_spec)?,
            false => self.resumed_session(state, session_spec)?,
        };
        let host = self.runner.host.and_then(|host| state.host(host));
        spec.isolation = spec.isolation.max(isolation::in_effect(&self.runner.spec, host));
        spec.priority = spec.priority.min(self.runner.spec.priority).min(0);
        // Always launch a chat, since in a terminal any input could answer a question.
        (spec.tty, spec.no_stdin, spec.god) = (false, false, String::new());
        spec.session.iter_mut().for_each(|session| session.chat = true);
        Ok(spec)
    }

    /// Returns the spec for a new session, which inherits the caller's variables, labels and settings.
    fn new_session(
        &self,
        state: &State,
        requested: v1::RunnerSpec,
        mut session_spec: v1::SessionSpec,
    ) -> Result<v1::RunnerSpec, Rejected> {
        let project = state.project(&self.runner.project);
        if !is_plain_agent(&requested.command, &session_spec.agent, project) {
            return Err(needs_login(
                "launch anything but the project's agent, `claude` or `codex`, without options",
            ));
        }
        if !requested.env.is_empty() || !requested.workdir.is_empty() {
            return Err(needs_login("set environment variables or a working directory"));
        }
        // `origin` is where the session's first files come from. Only a fresh upload (a seed) is allowed, not another session.
        if session_spec.origin.as_ref().is_some_and(|origin| !origin.scope.starts_with(names::SEED)) {
            return Err(needs_login("fork a session"));
        }
        let own = runner::spec_to_proto(&self.runner.spec);
        // `home` names the person's stored settings, which fit only the same agent program.
        let of_same_agent = own.session.filter(|session| session.agent == session_spec.agent);
        session_spec.home = of_same_agent.map(|session| session.home).unwrap_or_default();
        let labels = requested.labels.clone().into_iter().chain(own.labels).collect();
        Ok(v1::RunnerSpec { env: own.env, file: own.file, labels, session: Some(session_spec), ..requested })
    }

    /// Returns the spec with which the session last ran, with a new first message.
    fn resumed_session(
        &self,
        state: &State,
        session_spec: v1::SessionSpec,
    ) -> Result<v1::RunnerSpec, Rejected> {
        let row = session::resolve(state, &session_spec.id)?;
        self.require_own_project(row.project.as_str())?;
        if !row.spec.descends_from(&self.runner) || !row.spec.has_agent() {
            return Err(needs_login(&format!("steer {}, which it has not started", row.name)));
        }
        let mut spec = runner::spec_to_proto(&row.spec);
        spec.session =
            spec.session.map(|last| v1::SessionSpec { message: session_spec.message, origin: None, ..last });
        Ok(spec)
    }

    /// Whether the runner may make this request to the session store. It may read its project's sessions, use the project's shared git
    /// data, and use a seed: a temporary area for uploading the files of a new session.
    fn may_use(&self, state: &State, request: &v1::StoreRequest) -> bool {
        let Some(key) = &request.key else { return false };
        if let Some(project) = key.scope.strip_prefix(names::PROJECT) {
            let is_git_data = key.file.starts_with(names::PACK) || key.file.starts_with(names::HISTORY);
            return is_git_data && self.require_own_project(project).is_ok();
        }
        let row = key.scope.parse().ok().and_then(|id| state.session(id));
        let reads = matches!(request.verb, Some(Verb::Read(_) | Verb::List(_)));
        key.scope.starts_with(names::SEED)
            || (reads && row.is_some_and(|row| row.project == self.runner.project))
    }
}

/// Whether the command is the project's default command or a known agent program without options. A `--model=` option is allowed in both
/// cases.
fn is_plain_agent(command: &[String], agent: &str, project: Option<&ProjectRecord>) -> bool {
    let mut words = command.to_vec();
    let is_project_command = |words: &[String]| {
        project.is_some_and(|project| {
            project.command == words
                && (project.agent == agent || words.iter().any(|word| word.contains(agent)))
        })
    };
    if !is_project_command(&words) && words.get(1).is_some_and(|word| word.starts_with("--model=")) {
        words.remove(1);
    }
    // `acp` stands for any program that speaks the Agent Client Protocol, so it has no command of its own.
    let is_known = matches!(agent, "claude" | "codex" | "acp");
    is_known && !words.is_empty() && (is_project_command(&words) || (agent != "acp" && words == [agent]))
}

/// Refuses slash commands, since they can change what the agent program asks permission for.
fn check_message(text: &str) -> Result<(), Rejected> {
    match text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}').starts_with('/') {
        true => Err(needs_login("send a message that begins with a slash")),
        false => Ok(()),
    }
}

/// Accepts only a single line that consists of [`MESSAGE_MARK`] and a JSON string.
fn check_input(data: &[u8]) -> Result<(), Rejected> {
    let line = data.strip_prefix(MESSAGE_MARK).and_then(|rest| rest.strip_suffix(b"\n"));
    let json = line.filter(|line| !line.iter().any(u8::is_ascii_control));
    match json.and_then(|json| serde_json::from_slice::<String>(json).ok()) {
        Some(text) => check_message(&text),
        None => Err(needs_login("type into a session or answer its questions")),
    }
}

impl Api {
    /// Authenticates a runner that `host` has named as the caller. The runner must be running on that host, and `epoch` must identify its
    /// current start.
    pub(crate) async fn authenticate_runner(
        &self,
        host: HostId,
        id: &str,
        epoch: Epoch,
    ) -> Result<RunnerCaller, ApiError> {
        self.prepare_read(None).await?;
        let runs_there = |runner: &RunnerRecord| {
            runner.is_live()
                && runner.want == Want::Run
                && (runner.host, runner.epoch) == (Some(host), Some(epoch))
        };
        let found =
            id.parse::<RunnerId>().ok().and_then(|id| self.raft.read(|state| state.runner(id).cloned()));
        let runner = found.filter(runs_there).ok_or_else(|| {
            let message = "this runner has ended, is being stopped, or has been started again since";
            Rejected::new(Code::NotAllowed, message, "only a live runner may act without a login")
        })?;
        // The hash of the key (`spki`) is left zero, since none of the calls for runners uses it.
        let person = Peer { actor: runner.created_by.clone(), spki: [0; 32] };
        let who: Authorized<Operate> = self.authorize(&person, "anything from a runner").await?;
        self.raft.read(|state| who.require(state, Some(&runner.project)))?;
        Ok(RunnerCaller { who, runner })
    }

    pub(crate) async fn list_projects_for(
        &self,
        caller: RunnerCaller,
        mut request: v1::ListProjectsRequest,
    ) -> Result<v1::ListProjectsResponse, ApiError> {
        if request.name.is_empty() {
            request.name = caller.runner.project.to_string();
        }
        caller.require_own_project(&request.name)?;
        let person = Peer { actor: caller.runner.created_by, spki: [0; 32] };
        self.list_projects(self.authorize(&person, "list_projects").await?, request).await
    }

    pub(crate) async fn launch_runners_for(
        &self,
        caller: RunnerCaller,
        mut request: v1::LaunchRunnersRequest,
    ) -> Result<v1::LaunchRunnersResponse, ApiError> {
        caller.require_own_project(&request.project)?;
        let requested = request.spec.take().unwrap_or_default();
        request.spec = Some(self.raft.read(|state| caller.checked_spec(state, requested))?);
        // Fail instead of queueing. If the parent waits for its child while it holds the last place in the quota, neither would ever
        // finish.
        request.no_queue = true;
        let request_id = std::mem::take(&mut request.request_id);
        self.prepare_launch(&caller.who, &mut request).await?;
        let mut launch = command::launch_of(request)?;
        launch.spec.parent = Some(Box::new(Parent::of(&caller.runner)?));
        self.mutate(&caller.who, &request_id, Ok(Command::Launch(launch)), launch_response).await
    }

    pub(crate) async fn list_sessions_for(
        &self,
        caller: RunnerCaller,
        mut request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, ApiError> {
        if request.project.is_empty() {
            request.project = caller.runner.project.to_string();
        }
        caller.require_own_project(&request.project)?;
        let mut page = self.list_sessions(caller.who, request).await?;
        page.sessions.iter_mut().for_each(shorten);
        let mut bytes = 0;
        let first_excess = page.sessions.iter().position(|session| {
            bytes += prost::Message::encoded_len(session);
            bytes > PAGE_BYTES_MAX
        });
        if let Some(at) = first_excess {
            page.next_page_token = page.sessions.split_off(at).swap_remove(0).id;
        }
        Ok(page)
    }

    pub(crate) async fn get_session_for(
        &self,
        caller: RunnerCaller,
        request: v1::GetSessionRequest,
    ) -> Result<v1::GetSessionResponse, ApiError> {
        let mut found = self.get_session(caller.who.clone(), request).await?;
        let session = found.session.get_or_insert_default();
        caller.require_own_project(&session.project)?;
        shorten(session);
        Ok(found)
    }

    pub(crate) async fn use_store_for(
        &self,
        caller: RunnerCaller,
        request: v1::StoreRequest,
    ) -> Result<v1::StoreResponse, ApiError> {
        if !self.raft.read(|state| caller.may_use(state, &request)) {
            return Err(needs_login("use this part of the store").into());
        }
        self.use_store(caller.who, request).await
    }

    pub(crate) async fn send_input_for(
        &self,
        caller: RunnerCaller,
        request: v1::SendInputRequest,
    ) -> Result<v1::SendInputResponse, ApiError> {
        let child = self.raft.read(|state| caller.child(state, &request.runner))?;
        if child.spec.tty || !child.spec.session.as_ref().is_some_and(|session| session.chat) {
            return Err(needs_login(&format!(
                "type into {}, which a person has given a terminal",
                child.name
            ))
            .into());
        }
        // Empty input only queries how many bytes have arrived.
        if !request.data.is_empty() {
            check_input(&request.data)?;
        }
        // For a repeated request id the host types only the bytes that it has not typed yet. With different data, that remainder would
        // lack the message mark, so the id is derived from the data too.
        let request_id =
            names::by_content("", &[request.request_id.as_bytes(), b"\n", &request.data].concat());
        let request =
            v1::SendInputRequest { runner: child.id.to_string(), steal: false, request_id, ..request };
        self.send_input_as(caller.who, request, &format!("message from runner {}", caller.runner.id)).await
    }

    pub(crate) async fn kill_runners_for(
        &self,
        caller: RunnerCaller,
        request: v1::KillRunnersRequest,
    ) -> Result<v1::KillRunnersResponse, ApiError> {
        let ([name], "", false) = (&request.runners[..], request.project.as_str(), request.all) else {
            return Err(needs_login("stop more than one runner at a time").into());
        };
        let child = self.raft.read(|state| caller.child(state, name))?.id;
        // The audit entry of a kill names only the person, so record separately that a runner asked for it.
        let note = UseTerminal { runner: child, how: format!("stop from runner {}", caller.runner.id) };
        // The record needs a request id of its own, which a retry of the kill must derive again.
        let note_id = names::by_content("", request.request_id.as_bytes());
        let note_id =
            uuid::Builder::from_random_bytes(note_id.parse::<uuid::Uuid>().unwrap_or_default().into_bytes());
        self.mutate(&caller.who, &note_id.into_uuid().to_string(), Ok(Command::UseTerminal(note)), |_, _| {
            Some(())
        })
        .await?;
        let request = v1::KillRunnersRequest { runners: vec![child.to_string()], force: false, ..request };
        self.kill_runners(caller.who, request).await
    }
}

/// Removes the fields that can be long and that the calling session does not need.
fn shorten(session: &mut v1::Session) {
    if let Some(spec) = &mut session.spec {
        spec.env.clear();
        spec.command.truncate(1);
        spec.session.iter_mut().for_each(|session| session.message.clear());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_is_one_marked_message_and_no_command() {
        assert!(check_input(b"\x10\"yes\\nyes\"\n").is_ok());
        let invalid: [&[u8]; 6] = [
            b"yes\n",
            b"\x10\"a\"\nyes\n",
            b"\x10\r\"yes\"\n",
            b"\x10\"a\"",
            b"\x10cancel\n",
            b"\x10\" /config\"\n",
        ];
        for data in invalid {
            assert!(check_input(data).is_err(), "{data:?}");
        }
    }

    #[test]
    fn an_agent_has_no_options_but_its_model() {
        let is_plain = |line: &str, agent| {
            is_plain_agent(&line.split_whitespace().map(String::from).collect::<Vec<_>>(), agent, None)
        };
        assert!(is_plain("claude", "claude") && is_plain("codex --model=x", "codex"));
        for line in ["", "sh", "claude --dangerously-skip-permissions", "claude --model=x --settings={}"] {
            assert!(!is_plain(line, "claude"), "{line}");
        }
        assert!(!is_plain("sh", "sh") && !is_plain("acp", "acp"));
    }
}
