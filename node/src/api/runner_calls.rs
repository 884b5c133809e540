//! The API calls that a runner is allowed to make without a person's credentials. They let a coding agent inside a runner start
//! and direct other sessions. The runner's host tells the node which runner is calling. The runner then acts as the person who
//! launched it, with that person's current role, but only in the runner's own project.
//!
//! A runner is allowed to start chats, send messages to them and stop them. It must not answer a session's questions, such as
//! requests for permission to use a tool. Nor may it choose a session's command, settings or environment variables, since those
//! could stop the session from asking for permission.

use stratavore_adapter::Kind;
use stratavore_journal::names;
use stratavore_model::command::UseTerminal;
use stratavore_model::runner::Want;
use stratavore_model::state::query;
use stratavore_model::{
    Code, Command, Epoch, HostId, Parent, ProjectRecord, Rejected, RunnerId, RunnerRecord, RunnerSpec,
    SessionRecord, State, session,
};
use stratavore_proto::v1::{self, store_request::Verb};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::runners::launch_response;
use crate::convert::{command, isolation, runner};
use crate::error::ApiError;
use crate::identity::admission::Peer;
use crate::sessions::own_history;

/// A chat treats an input line that starts with this byte as a message, and never as the answer to a question.
/// `session/adapter/src/chat_command.rs` parses such lines.
const MESSAGE_MARK: &[u8] = b"\x10";
/// The size limit for a page of sessions, so that it fits into one frame of the connection to the host.
const PAGE_BYTES_MAX: usize = 512 * 1024;

/// An authenticated runner that makes a call. It is running, and the person who launched it has at least the developer role in
/// the runner's project.
#[derive(Debug, Clone)]
pub(crate) struct RunnerCaller {
    /// The person who launched the runner.
    pub(super) launcher: Authorized<Operate>,
    pub(super) runner: RunnerRecord,
}

/// Builds the error for an action that a runner is not allowed to take.
pub(crate) fn not_allowed_for_runner(action: &str) -> Rejected {
    Rejected::new(Code::NotAllowed, format!("a runner may not {action}"), "ask a person to do it")
}

impl RunnerCaller {
    /// A sandbox sees only the sessions that it has started (rule X1).
    pub(super) fn can_see(&self, state: &State, session: &str) -> bool {
        let record = session.parse().ok().and_then(|id| state.session(id));
        !self.runner.spec.isolation.is_sandboxed()
            || record.is_some_and(|record| self.can_control(&record.spec))
    }

    /// A person might have resumed a session with less isolation, and a message to it would then leave the sandbox (rule X2).
    fn can_control(&self, spec: &RunnerSpec) -> bool {
        spec.descends_from(&self.runner)
            && (spec.isolation.is_sandboxed() || !self.runner.spec.isolation.is_sandboxed())
    }

    pub(super) fn require_own_project(&self, project: &str) -> Result<(), Rejected> {
        let own_project = self.runner.project.as_str();
        if project == own_project {
            Ok(())
        } else {
            Err(not_allowed_for_runner(&format!("act outside of its project {own_project}")))
        }
    }

    /// Looks a runner up by name or id, and checks that the calling runner has started it, directly or through other sessions.
    fn find_descendant(&self, state: &State, name: &str) -> Result<RunnerRecord, Rejected> {
        let child = query::resolve_runner(state, name)?;
        self.require_own_project(child.project.as_str())?;
        // If another person has resumed the session, the session now has that person's secrets, so the caller must not control
        // it.
        if self.can_control(&child.spec) && child.created_by == self.runner.created_by {
            return Ok(child.clone());
        }
        Err(not_allowed_for_runner(&format!("control {}, which it has not started", child.name)))
    }

    /// Checks the spec that the runner has requested, and returns the restricted spec that is launched instead.
    fn restrict_spec(&self, state: &State, requested: v1::RunnerSpec) -> Result<v1::RunnerSpec, Rejected> {
        // The option `--god` would exempt the launch from quotas and budgets.
        if !requested.god.is_empty() || requested.priority > 0 {
            return Err(not_allowed_for_runner("use --god or a priority above 0"));
        }
        // The `agent` value "command" stands for an arbitrary command instead of a coding agent.
        let session_spec = requested.session.clone().filter(|session| session.agent != "command");
        let session_spec =
            session_spec.ok_or_else(|| not_allowed_for_runner("launch anything but a coding agent"))?;
        check_message(&session_spec.message)?;
        if session_spec.approves_plan.is_some() {
            return Err(not_allowed_for_runner("approve a plan"));
        }
        let mut spec = match session_spec.id.is_empty() {
            true => self.spec_for_new_session(state, requested, session_spec)?,
            false => self.next_run(state, session_spec)?,
        };
        let host = self.runner.host.and_then(|host| state.host(host));
        // The session must be isolated from the rest of its host at least as strictly as the caller. A higher value is stricter.
        spec.isolation = spec.isolation.max(isolation::effective_to_proto(&self.runner.spec, host));
        if spec.image.is_empty() && spec.isolation() == v1::Isolation::Container {
            spec.image.clone_from(&self.runner.spec.image);
        }
        spec.priority = spec.priority.min(self.runner.spec.priority).min(0);
        // Always launch a chat, since in a terminal any input could answer a question.
        (spec.tty, spec.no_stdin, spec.god) = (false, false, String::new());
        if let Some(session) = &mut spec.session {
            session.chat = true;
            // Checks run without a permission prompt, and the caller may have written them.
            session.task_if_checked = false;
            session.mode = stratavore_adapter::Mode::Chat.name().into();
            session.prompt.clear();
        }
        Ok(spec)
    }

    /// Returns the spec for a new session, which inherits the caller's environment variables, labels and settings.
    fn spec_for_new_session(
        &self,
        state: &State,
        requested: v1::RunnerSpec,
        mut session_spec: v1::SessionSpec,
    ) -> Result<v1::RunnerSpec, Rejected> {
        let project = state.project(&self.runner.project);
        if !is_allowed_command(&requested.command, &session_spec.agent, project) {
            return Err(not_allowed_for_runner(
                "launch anything but the project's coding agent, `claude` or `codex`, without options",
            ));
        }
        if !requested.env.is_empty() || !requested.workdir.is_empty() {
            return Err(not_allowed_for_runner("set environment variables or a working directory"));
        }
        if session_spec.publishing.is_some() || session_spec.checks.is_some() {
            return Err(not_allowed_for_runner("ask for checks or a pull request"));
        }
        // The session store holds the files of sessions, in areas called scopes. `origin` names the scope from which the new
        // session gets its first files. A runner may name only a temporary scope for uploads. Naming the scope of another session
        // would fork that session.
        if session_spec.origin.as_ref().is_some_and(|origin| !origin.scope.starts_with(names::UPLOAD_PREFIX))
        {
            return Err(not_allowed_for_runner("fork a session"));
        }
        let caller_spec = runner::spec_to_proto(&self.runner.spec);
        // `home` names the person's stored settings for one kind of coding agent, so it is inherited only if the kind is the
        // same.
        let caller_session = caller_spec.session.filter(|session| session.agent == session_spec.agent);
        session_spec.home = caller_session.map(|session| session.home).unwrap_or_default();
        let labels = requested.labels.clone().into_iter().chain(caller_spec.labels).collect();
        // `file` holds the settings from the project's `.stratavore.yaml`.
        // Every field is listed, so that a new one does not compile until somebody has decided whether a runner may set it.
        Ok(v1::RunnerSpec {
            env: caller_spec.env,
            file: caller_spec.file,
            labels,
            session: Some(session_spec),
            workdir: String::new(),
            tty: false,
            no_stdin: false,
            god: String::new(),
            command: requested.command,
            priority: requested.priority,
            isolation: requested.isolation,
            // An image's name would say where the host connects to.
            image: String::new(),
            unattended: self.runner.spec.unattended,
            slots: requested.slots,
            cpu_milli: requested.cpu_milli,
            memory_bytes: requested.memory_bytes,
            host: requested.host,
            constraints: requested.constraints,
            together: requested.together,
            on_disconnect: requested.on_disconnect,
            hold_ms: requested.hold_ms,
            restart: requested.restart,
            max_runtime_ms: requested.max_runtime_ms,
            token_limit: requested.token_limit,
            rows: requested.rows,
            cols: requested.cols,
        })
    }

    /// Looks a session up, and checks that it is a coding agent that the calling runner has started.
    pub(super) fn find_own_session<'a>(
        &self,
        state: &'a State,
        name: &str,
    ) -> Result<&'a SessionRecord, Rejected> {
        let record = session::resolve(state, name)?;
        self.require_own_project(record.project.as_str())?;
        if self.can_control(&record.spec) && record.spec.has_coding_agent() {
            return Ok(record);
        }
        Err(not_allowed_for_runner(&format!("control {}, which it has not started", record.name)))
    }

    /// Of the requested spec, only the session's id and the message count.
    fn next_run(&self, state: &State, requested: v1::SessionSpec) -> Result<v1::RunnerSpec, Rejected> {
        let record = self.find_own_session(state, &requested.id)?;
        let chat = v1::Interaction { style: v1::InteractionStyle::HeadlessChat.into(), ..Default::default() };
        let request = v1::ContinueTaskRequest {
            message: requested.message,
            purpose: Some(v1::continue_task_request::Purpose::Interactive(chat)),
            ..Default::default()
        };
        let session = crate::persons::session_for(self.launcher.actor(), record, state);
        let launch = stratavore_launch::next_run(&session, &request).map_err(super::launch::rejected)?;
        Ok(launch.spec.unwrap_or_default())
    }

    /// Whether the runner is allowed to make this request to the session store, which holds the files of sessions. The runner may
    /// read its project's sessions. It may read and write the project's shared git data. It may also read and write the areas to
    /// which the files for new sessions are uploaded.
    fn is_store_request_allowed(&self, state: &State, request: &v1::StoreRequest) -> bool {
        let Some(key) = &request.key else { return false };
        if let Some(project) = key.scope.strip_prefix(names::PROJECT) {
            let is_git_data = key.file.starts_with(names::PACK) || key.file.starts_with(names::HISTORY);
            return is_git_data && self.require_own_project(project).is_ok();
        }
        let record = key.scope.parse().ok().and_then(|id| state.session(id));
        let is_read = matches!(request.verb, Some(Verb::Read(_) | Verb::List(_)));
        key.scope.starts_with(names::UPLOAD_PREFIX)
            || (is_read
                && self.can_see(state, &key.scope)
                && record.is_some_and(|record| record.project == self.runner.project))
    }
}

/// Whether a runner may launch this command. It may launch the project's default command, or `claude` or `codex` without options.
/// In both cases, a `--model=` option may be added after the program's name.
fn is_allowed_command(command: &[String], agent: &str, project: Option<&ProjectRecord>) -> bool {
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
    let Some(kind) = Kind::parse(agent).filter(|kind| *kind != Kind::Command) else { return false };
    !words.is_empty()
        && (is_project_command(&words) || (kind.names_one_program() && words == kind.default_command()))
}

/// Refuses slash commands, since they can change what the coding agent asks permission for.
fn check_message(text: &str) -> Result<(), Rejected> {
    match text.trim_start_matches(|c: char| c.is_whitespace() || c == '\u{feff}').starts_with('/') {
        true => Err(not_allowed_for_runner("send a message that begins with a slash")),
        false => Ok(()),
    }
}

/// Accepts only a single line that consists of [`MESSAGE_MARK`] and a JSON string.
fn check_input(data: &[u8]) -> Result<(), Rejected> {
    let line = data.strip_prefix(MESSAGE_MARK).and_then(|rest| rest.strip_suffix(b"\n"));
    let json = line.filter(|line| !line.iter().any(u8::is_ascii_control));
    match json.and_then(|json| serde_json::from_slice::<String>(json).ok()) {
        Some(text) => check_message(&text),
        None => Err(not_allowed_for_runner("type into a session or answer its questions")),
    }
}

impl Api {
    /// Authenticates a runner that `host` has named as the caller. The runner must be running on that host. `epoch` must be its
    /// current epoch.
    pub(crate) async fn authenticate_runner(
        &self,
        host: HostId,
        id: &str,
        epoch: Epoch,
    ) -> Result<RunnerCaller, ApiError> {
        // Wait until this node's copy of the replicated state is up to date.
        self.prepare_read(None).await?;
        let is_running_on_host = |runner: &RunnerRecord| {
            runner.is_live()
                && runner.want == Want::Run
                && (runner.host, runner.epoch) == (Some(host), Some(epoch))
        };
        let found =
            id.parse::<RunnerId>().ok().and_then(|id| self.raft.read(|state| state.runner(id).cloned()));
        let runner = found.filter(is_running_on_host).ok_or_else(|| {
            let message = "this runner has ended, is being stopped, or has been started again since";
            Rejected::new(Code::NotAllowed, message, "only a live runner may act without a login")
        })?;
        if runner.spec.is_helper() {
            return Err(not_allowed_for_runner("call the cluster from a preview or a check run").into());
        }
        if runner.spec.is_guarded() {
            return Err(not_allowed_for_runner("call the cluster once it has read text from a forge").into());
        }
        // The hash of the person's public key (`spki`) is left zero, since none of the calls for runners uses it.
        let person = Peer { actor: runner.created_by.clone(), spki: [0; 32] };
        let call_name_in_errors = "anything from a runner";
        let launcher: Authorized<Operate> = self.authorize(&person, call_name_in_errors).await?;
        self.raft.read(|state| launcher.require_permission(state, Some(&runner.project)))?;
        Ok(RunnerCaller { launcher, runner })
    }

    pub(crate) async fn list_projects_as_runner(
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

    /// Without their options, which can have the values of variables.
    pub(crate) async fn list_profiles_as_runner(
        &self,
        caller: RunnerCaller,
        request: v1::ListProfilesRequest,
    ) -> Result<v1::ListProfilesResponse, ApiError> {
        caller.require_own_project(&request.project)?;
        let mut listed = self.list_profiles(caller.launcher, request).await?;
        listed.profiles.iter_mut().for_each(|profile| profile.options = None);
        Ok(listed)
    }

    pub(crate) async fn launch_runners_as_runner(
        &self,
        caller: RunnerCaller,
        mut request: v1::LaunchRunnersRequest,
    ) -> Result<v1::LaunchRunnersResponse, ApiError> {
        caller.require_own_project(&request.project)?;
        if super::workflows::is_workflow(&request) {
            return Err(not_allowed_for_runner("use --after or --attempts").into());
        }
        if request.action.is_some() || request.resume.is_some() {
            return Err(not_allowed_for_runner("check or update a session, or change its settings").into());
        }
        // First, so that the restrictions apply to what the choices and their profile mean.
        self.complete_launch(&caller.launcher, &mut request, &[]).await?;
        let requested = request.spec.take().unwrap_or_default();
        request.spec = Some(self.raft.read(|state| caller.restrict_spec(state, requested))?);
        // Fail instead of queueing. The caller might be the last runner that the project's quota allows. If it then waited for a
        // queued child, neither would ever finish.
        request.no_queue = true;
        let request_id = std::mem::take(&mut request.request_id);
        self.prepare_launch_by(super::threads::Writer::Runner, &caller.launcher, &mut request, &[]).await?;
        Box::pin(self.refuse_uncommitted_of_launch(&caller.launcher, &request)).await?;
        let mut launch = command::parse_launch(request)?;
        launch.spec.parent = Some(Box::new(Parent::for_children_of(&caller.runner)?));
        self.propose_and_respond(&caller.launcher, &request_id, Ok(Command::Launch(launch)), launch_response)
            .await
    }

    pub(crate) async fn list_sessions_as_runner(
        &self,
        caller: RunnerCaller,
        mut request: v1::ListSessionsRequest,
    ) -> Result<v1::ListSessionsResponse, ApiError> {
        if request.project.is_empty() {
            request.project = caller.runner.project.to_string();
        }
        caller.require_own_project(&request.project)?;
        // The scores would depend on sessions that the runner cannot see.
        if super::similar::asks_for_similar(&request) {
            return Err(not_allowed_for_runner("look for similar sessions").into());
        }
        let mut page = self.list_sessions(caller.launcher.clone(), request).await?;
        self.raft.read(|state| page.sessions.retain(|session| caller.can_see(state, &session.id)));
        if caller.runner.spec.isolation.is_sandboxed() {
            page.more_found = 0;
        }
        page.sessions.iter_mut().for_each(remove_long_fields);
        let mut bytes = 0;
        let first_over_limit = page.sessions.iter().position(|session| {
            bytes += prost::Message::encoded_len(session);
            bytes > PAGE_BYTES_MAX
        });
        // Cut the page at that session. Its id becomes the token for the next page.
        if let Some(index) = first_over_limit {
            page.next_page_token = page.sessions.split_off(index).swap_remove(0).id;
        }
        Ok(page)
    }

    pub(crate) async fn get_session_as_runner(
        &self,
        caller: RunnerCaller,
        request: v1::GetSessionRequest,
    ) -> Result<v1::GetSessionResponse, ApiError> {
        let mut found = self.get_session(caller.launcher.clone(), request).await?;
        let session = found.session.get_or_insert_default();
        caller.require_own_project(&session.project)?;
        if !self.raft.read(|state| caller.can_see(state, &session.id)) {
            return Err(not_allowed_for_runner(
                "see a session that it has not started, while it is in a sandbox",
            )
            .into());
        }
        remove_long_fields(session);
        Ok(found)
    }

    pub(crate) async fn use_store_as_runner(
        &self,
        caller: RunnerCaller,
        request: v1::StoreRequest,
    ) -> Result<v1::StoreResponse, ApiError> {
        if !self.raft.read(|state| caller.is_store_request_allowed(state, &request)) {
            return Err(not_allowed_for_runner("use this part of the store").into());
        }
        if caller.runner.spec.isolation.is_sandboxed()
            && matches!(request.verb, Some(Verb::List(_)))
            && let Some(key) = request.key.as_ref().filter(|key| key.scope.starts_with(names::PROJECT))
            && !own_history::names_one_pack(&key.file)
        {
            if key.file != names::HISTORY {
                return Err(
                    not_allowed_for_runner("list its project's packs, while it is in a sandbox").into()
                );
            }
            return Box::pin(self.sessions.list_history_for(&caller.runner, request.offset)).await;
        }
        self.use_store(caller.launcher, request).await
    }

    pub(crate) async fn send_input_as_runner(
        &self,
        caller: RunnerCaller,
        request: v1::SendInputRequest,
    ) -> Result<v1::SendInputResponse, ApiError> {
        let child = self.raft.read(|state| caller.find_descendant(state, &request.runner))?;
        if child.spec.tty || !child.spec.session.as_ref().is_some_and(|session| session.chat) {
            return Err(not_allowed_for_runner(&format!(
                "type into {}, because a person has started it with a terminal",
                child.name
            ))
            .into());
        }
        // A request without data only asks how many bytes of input have arrived, so it needs no check.
        if !request.data.is_empty() {
            check_input(&request.data)?;
        }
        // When a request id is repeated, the host skips as many bytes as it has already delivered under that id. A runner could
        // reuse an id with longer data. The host would then skip the leading `MESSAGE_MARK`, and the chat could take the
        // remaining bytes for an answer. To prevent that, the id is derived from the data too.
        let request_id =
            names::with_content_hash("", &[request.request_id.as_bytes(), b"\n", &request.data].concat());
        // `steal` would take the input over from a person who is attached to the session.
        let request =
            v1::SendInputRequest { runner: child.id.to_string(), steal: false, request_id, ..request };
        self.send_input_as(caller.launcher, request, &format!("message from runner {}", caller.runner.id))
            .await
    }

    pub(crate) async fn kill_runners_as_runner(
        &self,
        caller: RunnerCaller,
        request: v1::KillRunnersRequest,
    ) -> Result<v1::KillRunnersResponse, ApiError> {
        let ([name], "", false) = (&request.runners[..], request.project.as_str(), request.all) else {
            return Err(not_allowed_for_runner("stop more than one runner at a time").into());
        };
        let child = self.raft.read(|state| caller.find_descendant(state, name))?.id;
        // The audit entry of a kill names only the person. So first add a note to the audit log that says which runner asked for
        // the kill. The command `UseTerminal` serves to write that note; no terminal is involved.
        let note = UseTerminal { runner: child, how: format!("stop from runner {}", caller.runner.id) };
        // The note needs a request id of its own. It is a hash of the kill's request id, so that a retry produces the same id.
        let note_id = names::with_content_hash("", request.request_id.as_bytes());
        let note_id =
            uuid::Builder::from_random_bytes(note_id.parse::<uuid::Uuid>().unwrap_or_default().into_bytes());
        self.propose_and_respond(
            &caller.launcher,
            &note_id.into_uuid().to_string(),
            Ok(Command::UseTerminal(note)),
            |_, _| Some(()),
        )
        .await?;
        let request = v1::KillRunnersRequest { runners: vec![child.to_string()], force: false, ..request };
        self.kill_runners(caller.launcher, request).await
    }
}

/// Removes the fields that can be long. The calling runner does not need them.
pub(super) fn remove_long_fields(session: &mut v1::Session) {
    session.request = None;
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
    fn input_must_be_one_marked_message_and_not_a_slash_command() {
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
    fn a_coding_agent_may_be_launched_with_no_option_but_the_model() {
        let is_allowed = |line: &str, agent| {
            is_allowed_command(&line.split_whitespace().map(String::from).collect::<Vec<_>>(), agent, None)
        };
        assert!(is_allowed("claude", "claude") && is_allowed("codex --model=x", "codex"));
        for line in ["", "sh", "claude --dangerously-skip-permissions", "claude --model=x --settings={}"] {
            assert!(!is_allowed(line, "claude"), "{line}");
        }
        assert!(!is_allowed("sh", "sh") && !is_allowed("acp", "acp"));
    }
}
