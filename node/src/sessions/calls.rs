//! Answers and authorizes the calls that hosts make about sessions. Most calls access the store.
//!
//! - A *run* is one epoch of a session's runner.
//! - A run continues from its *resume point*, the end of the previous run's journal. The Raft log records each resume point,
//!   together with the epoch and host of the run that continues from it.
//! - A checkpoint's contents are stored in git *packs*.
//! - A *scope* is the part of the store that belongs to one session or one project.
//!
//! A host is allowed to read a session's data only while it has the session's newest run. It is allowed to write only the
//! journals of its own runs. After a restore, it can also upload the journals of earlier runs, which might have been lost.

use futures::StreamExt;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use stratavore_journal::{Remote, conversation, names};
use stratavore_model::command::{
    RecordMemoryPressure, RecordPrograms, RecordQuietTasks, RecordSessionSummaries, SessionNote,
};
use stratavore_model::identity::secret;
use stratavore_model::session::SessionState;
use stratavore_model::{Actor, Command, Epoch, HostId, State};
use stratavore_proto::frame::{self, FrameReader};
use stratavore_proto::v1::host_answer::Value;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{self, HostAnswer, HostCall, StoreRequest};
use stratavore_proto::v1::{RunnerAnswer, RunnerCall};
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use crate::convert::{id, session};
use crate::error::{ApiError, Kind, Refusal};

/// The most concurrent calls of a host. Each call uses one QUIC stream, and QUIC reserves memory for each allowed stream. Most
/// hosts of a large cluster are idle, so a connection starts with a lower stream limit. The host's first call raises the limit to
/// this value.
const CALLS_MAX: u32 = 64;

/// One run of a session, as claimed by the calling host.
#[derive(Debug, Clone, Copy)]
pub(super) struct SessionRun {
    pub(super) host: HostId,
    pub(super) session: Uuid,
    pub(super) epoch: Epoch,
}

impl SessionRun {
    /// The run's epoch as the single number that names its journal in the store.
    pub(super) fn journal_number(self) -> u64 {
        names::pack_epoch(id::epoch_to_proto(self.epoch))
    }
}

/// The calling host's relation to the run that its call names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Ownership {
    /// The host has the session's newest run.
    Current,
    /// The host had this run, but a later one has begun or the cluster was restored.
    Past,
    /// The run is still starting on another host, which might lack the project's directory. The calling host is allowed to upload
    /// its own copy of that directory.
    Lender,
}

/// The facts that decide which parts of the store a host is allowed to use for one run.
#[derive(Debug)]
struct StoreAccess {
    ownership: Ownership,
    project: String,
    /// The user whose *memory files* the session uses. Memory files are the notes that a coding agent keeps across sessions.
    person: String,
}

/// Answers the API calls of runners, which their hosts forward.
pub(crate) trait RunnerApi: Send + Sync {
    fn answer(&self, host: HostId, call: RunnerCall) -> BoxFuture<'_, RunnerAnswer>;
}

impl Sessions {
    /// Answers the calls on a host's connection until the connection is closed.
    pub(crate) async fn serve(self, host: HostId, quic: quinn::Connection) {
        let mut calls = FuturesUnordered::new();
        loop {
            tokio::select! {
                opened = quic.accept_bi() => {
                    let Ok((send, recv)) = opened else { return };
                    quic.set_max_concurrent_bi_streams(CALLS_MAX.into());
                    calls.push(self.serve_call(host, send, recv));
                }
                Some(()) = calls.next() => {}
            }
        }
    }

    async fn serve_call(&self, host: HostId, mut send: quinn::SendStream, recv: quinn::RecvStream) {
        let Ok(Some(call)) = FrameReader::new(recv).next::<HostCall>().await else { return };
        // A call that only waits for users' answers is abandoned when the host stops listening. All other calls run to
        // completion.
        let only_waits = matches!(call.call, Some(Call::AwaitAnswers(_) | Call::AwaitMail(_)));
        let stopped = send.stopped();
        let answer = tokio::select! {
            answer = Box::pin(self.answer(host, call, &mut send)) => answer,
            _ = stopped, if only_waits => return,
        };
        let answer = answer.unwrap_or_else(|error| {
            let deleted = matches!(error, ApiError::Store(Error::Deleted));
            let Refusal { kind, message, next, .. } = error.into();
            let (code, message) = match kind {
                _ if deleted => ("deleted", message),
                // The code `passing` tells the host that the failure is temporary.
                Kind::Unavailable | Kind::DeadlineExceeded => ("passing", message),
                _ if next.is_empty() => ("refused", message),
                _ => ("refused", format!("{message}; next: {next}")),
            };
            HostAnswer {
                error: Some(v1::StreamError { code: code.into(), message }),
                ..HostAnswer::default()
            }
        });
        if frame::write(&mut send, &answer).await.is_ok() {
            send.finish().ok();
        }
    }

    /// Executes one call. What is too large for its answer goes to `stream` before that.
    async fn answer(
        &self,
        host: HostId,
        call: HostCall,
        stream: &mut quinn::SendStream,
    ) -> Result<HostAnswer, ApiError> {
        let epoch = id::epoch_from_proto(call.epoch.unwrap_or_default());
        let session_run = SessionRun { host, session: call.session.parse().unwrap_or_default(), epoch };
        Box::pin(self.notice_earlier_runs(session_run, &call)).await;
        let mut answer = HostAnswer::default();
        match call.call {
            Some(Call::Open(open)) => {
                // `impatient` lets the run start even if the previous host has not uploaded the end of its journal.
                let opened = Box::pin(self.open_run(session_run, open.impatient))
                    .await
                    .map_err(|error| self.wait_if_store_is_full(session_run, error))?;
                (answer.definition, answer.unconfirmed_hosts) = (opened.definition, opened.unconfirmed_hosts);
                answer.value = Some(Value::FirstRecord(opened.first_record));
            }
            // The host lacks the project's directory, and asks for a copy from another host.
            Some(Call::Borrow(_)) => {
                answer.value =
                    Some(Value::Borrowed(Box::pin(self.fetch_project_directory(session_run)).await?));
            }
            Some(Call::Secrets(_)) => answer = self.stored_values(session_run),
            Some(Call::EgressRules(_)) => answer.egress_rules = Some(self.egress_rules(session_run)?),
            Some(Call::ParentRegistries(_)) => {
                answer.parent_registries = Box::pin(self.parent_registries(session_run)).await?
            }
            Some(Call::GitLogin(_)) => answer.git_login = Some(self.git_login(session_run)?),
            Some(Call::ForgeLogin(_)) => answer.git_login = Box::pin(self.forge_login(session_run)).await?,
            Some(Call::CommitRules(_)) => {
                answer.commit_rules = Box::pin(self.commit_rules(session_run)).await?.into()
            }
            Some(Call::ForgeFiles(_)) => Box::pin(self.send_forge_files(session_run, stream)).await?,
            Some(Call::Store(request)) => {
                self.authorize_store_request(session_run, &request).await?;
                answer.store = Some(self.call(request).await?);
            }
            // The host reports how many language-model tokens its sessions have used.
            Some(Call::Usage(reports)) => {
                answer.usage = Some(Box::pin(self.charge_usage(host, reports)).await?)
            }
            // A runner on the host calls the cluster's API.
            Some(Call::Runner(call)) => {
                let unavailable =
                    || stratavore_raft::ReadError::Unavailable("this node is starting or stopping".into());
                let api = self.runner_api.get().and_then(std::sync::Weak::upgrade).ok_or_else(unavailable)?;
                answer.runner = Some(api.answer(host, call).await);
            }
            // The host reports the current summary of each of its sessions.
            Some(Call::Notes(notes)) => {
                let mut notes = Vec::from_iter(notes.notes.into_iter().filter_map(note_from_proto));
                Box::pin(self.name_late_calls(host, &mut notes)).await;
                let command = RecordSessionSummaries { host, notes };
                self.propose(Actor::Host(host), Command::RecordSessionSummaries(command)).await?;
            }
            // The host reports which coding agents it has installed.
            Some(Call::Programs(v1::Words { words })) => {
                let command = RecordPrograms { host, features: words };
                self.propose(Actor::Host(host), Command::RecordPrograms(command)).await?;
            }
            Some(Call::MemoryPressure(is_low)) => Box::pin(self.record_memory_pressure(host, is_low)).await?,
            Some(Call::QuietTasks(runners)) => {
                Box::pin(self.record_quiet_tasks(host, &runners.words)).await?
            }
            // A coding agent asks its user a question.
            Some(Call::Question(asked)) => {
                let id = Box::pin(self.open_question(session_run, asked)).await?;
                answer.value = Some(Value::QuestionId(id));
            }
            // The host reports how a coding agent's question has ended.
            Some(Call::Receipt(receipt)) => Box::pin(self.settle_question(session_run, receipt)).await?,
            Some(Call::AwaitAnswers(ids)) => answer.questions = self.await_answers(host, &ids.words).await,
            Some(Call::Mail(call)) => {
                answer.mail = Some(Box::pin(self.collect_mail(session_run, call)).await?)
            }
            Some(Call::AwaitMail(ids)) => {
                let words = self.await_mail(host, &ids.words).await;
                answer.value = Some(Value::WithMail(v1::Words { words }));
            }
            // The host lists the sessions whose files it holds, and learns which of them are deleted.
            Some(Call::Held(v1::Words { words })) => {
                let words = words.into_iter().filter(|scope| self.store.is_deleted(scope)).collect();
                answer.value = Some(Value::Deleted(v1::Words { words }));
            }
            None => return Err(ApiError::UnknownMethod("this node does not know that call".into())),
        }
        Ok(answer)
    }

    fn stored_values(&self, session_run: SessionRun) -> HostAnswer {
        let mut words = Vec::new();
        let mut plain_values = Vec::new();
        for variable in self.raft.read(|state| stored_variables(state, session_run)).unwrap_or_default() {
            let list =
                if crate::convert::runner::is_hidden(&variable) { &mut words } else { &mut plain_values };
            list.push(variable.text());
        }
        HostAnswer { value: Some(Value::Secrets(v1::Words { words })), plain_values, ..HostAnswer::default() }
    }

    fn egress_rules(&self, session_run: SessionRun) -> Result<v1::EgressRules, ApiError> {
        let (session, _) = self.committing_run(session_run)?;
        Ok(self.raft.read(|state| crate::convert::sandbox::egress_rules(state, &session)))
    }

    fn git_login(&self, session_run: SessionRun) -> Result<v1::GitLogin, ApiError> {
        let (session, launcher) = self.committing_run(session_run)?;
        Ok(self.raft.read(|state| {
            crate::convert::repository::git_login(state, &launcher, &session.project, Some(&session.spec))
        }))
    }

    async fn record_memory_pressure(&self, host: HostId, is_low_on_memory: bool) -> Result<(), ApiError> {
        self.raft.linearize().await?;
        if self.raft.read(|state| state.host(host).is_some_and(|row| row.memory_pressure != is_low_on_memory))
        {
            let command = RecordMemoryPressure { host, memory_pressure: is_low_on_memory };
            self.propose(Actor::Host(host), Command::RecordMemoryPressure(command)).await?;
        }
        Ok(())
    }

    async fn record_quiet_tasks(&self, host: HostId, runners: &[String]) -> Result<(), ApiError> {
        let command =
            RecordQuietTasks { host, runners: runners.iter().filter_map(|id| id.parse().ok()).collect() };
        self.raft.linearize().await?;
        if self.raft.read(|state| command.changed_host(state).is_some()) {
            self.propose(Actor::Host(host), Command::RecordQuietTasks(command)).await?;
        }
        Ok(())
    }

    async fn authorize_store_request(
        &self,
        session_run: SessionRun,
        request: &StoreRequest,
    ) -> Result<(), ApiError> {
        let store_access = self.store_access(session_run).await?;
        let incarnation = self.raft.read(State::incarnation);
        let Some(access) = store_access.filter(|access| access.allows(session_run, incarnation, request))
        else {
            return Err(ApiError::Denied(format!(
                "host {} has no right to this part of the store",
                session_run.host
            )));
        };
        if let Some(key) = &request.key
            && key.scope.starts_with(names::IMAGE_PREFIX)
        {
            Box::pin(self.admit_image(&key.scope, session_run.session, &access.project)).await?;
        }
        // `Discard` deletes a pack of a checkpoint, which is safe only if no later run needs it. `linearize` waits until
        // this node's state is up to date.
        if matches!(request.verb, Some(Verb::Discard(_))) {
            self.raft.linearize().await?;
            if self.raft.read(|state| might_have_successor(state, session_run)) {
                return Err(ApiError::Denied(
                    "a later run of the session may start from this checkpoint".into(),
                ));
            }
        }
        Ok(())
    }

    /// Returns the host's access for this run, or `None` if it has none. If the run is not the newest, the first record of its
    /// journal says which host had the run.
    async fn store_access(&self, session_run: SessionRun) -> Result<Option<StoreAccess>, ApiError> {
        if let Some(store_access) = self.raft.read(|state| access_from_state(state, session_run)) {
            return Ok(Some(store_access));
        }
        // This node might be behind and lack the run's resume point. Wait until it has caught up, and try again.
        self.raft.linearize().await?;
        if let Some(store_access) = self.raft.read(|state| access_from_state(state, session_run)) {
            return Ok(Some(store_access));
        }
        let scope = session_run.session.to_string();
        let end = conversation::journal_ends(self, &scope)
            .await?
            .into_iter()
            .find(|end| end.epoch == session_run.journal_number());
        let Some(end) = end else {
            // A restored cluster might have lost the journal, and with it the record of which host wrote it.
            // Let the host upload the journal again (rule S6 in docs/internals/protocol.md).
            let is_lost = session_run.epoch.incarnation < self.raft.read(State::incarnation);
            return Ok(is_lost.then(|| StoreAccess {
                ownership: Ownership::Past,
                project: String::new(),
                person: String::new(),
            }));
        };
        let first_record = conversation::read_begin_record(self, &scope, end).await?;
        let store_access = StoreAccess {
            ownership: Ownership::Past,
            project: first_record.project,
            person: first_record.person,
        };
        Ok((first_record.host == session_run.host.as_str()).then_some(store_access))
    }
}

/// Whether a later run, or a fork, might already have chosen its resume point. If so, it might depend on a checkpoint that this
/// run wants to discard (rule S2).
fn might_have_successor(state: &State, session_run: SessionRun) -> bool {
    let Some(session) = state.session(session_run.session) else { return true };
    let epochs = [
        session.resume_point.map(|point| point.epoch),
        session.owning_runner(state).and_then(|owner| owner.epoch),
    ];
    let scope = session_run.session.to_string();

    epochs.into_iter().any(|epoch| epoch > Some(session_run.epoch)) || state.is_uncopied_origin(&scope)
}

/// The host's access according to the replicated state, which knows only the session's newest run.
fn access_from_state(state: &State, session_run: SessionRun) -> Option<StoreAccess> {
    let session = state.session(session_run.session)?;
    let ownership = match session.resume_point.filter(|point| point.epoch == session_run.epoch)? {
        point if point.host == session_run.host => Ownership::Current,
        _ if session.summary.state() == SessionState::Starting && session.summary.checkpoint.is_empty() => {
            Ownership::Lender
        }
        _ => return None,
    };
    let runner = session
        .runner
        .and_then(|id| state.runner(id))
        .filter(|runner| runner.epoch == Some(session_run.epoch));
    let person = runner.map_or(&session.created_by, |runner| &runner.created_by).to_string();
    Some(StoreAccess { ownership, project: session.project.to_string(), person })
}

impl StoreAccess {
    fn allows(&self, session_run: SessionRun, incarnation: u64, request: &StoreRequest) -> bool {
        let (Some(key), Some(verb)) = (&request.key, &request.verb) else { return false };
        // `key.epoch` is the number of a journal. It is 0 for an *object*, which is any other file, such as a pack.
        let is_object = |prefix: &str| key.epoch == 0 && key.file.starts_with(prefix);
        let is_current = self.ownership == Ownership::Current;
        let is_own_run = self.ownership != Ownership::Lender;
        let is_memory = is_object(&names::memory_prefix(&self.person))
            || is_object(&names::sandbox_memory_prefix(&self.person));
        if key.scope == session_run.session.to_string() {
            // After a restore, a host is also allowed to upload the earlier journals from which its own run continued, because
            // the restore might have lost them. An incarnation above 1 means that there has been a restore.
            let maybe_lost = key.epoch < session_run.journal_number()
                && names::unpack_epoch(key.epoch).incarnation < incarnation
                && incarnation > 1;
            let is_journal =
                key.file == names::JOURNAL && (key.epoch == session_run.journal_number() || maybe_lost);
            return match verb {
                Verb::List(_) => true,
                Verb::Read(_) => is_current,
                Verb::Append(_) => is_object(names::PACK) || (is_own_run && is_journal),
                Verb::Discard(_) => is_current && is_object(names::PACK),
            };
        }
        if key.scope.starts_with(names::IMAGE_PREFIX) {
            return is_current && matches!(verb, Verb::List(_) | Verb::Read(_));
        }
        // Apart from those, only the scope of its project is accessible. There, `HISTORY` files describe the
        // stored git history, and `SETTINGS_PREFIX` files hold a user's settings for a coding agent.
        key.scope.strip_prefix(names::PROJECT) == Some(&self.project)
            && match verb {
                Verb::List(_) => true,
                Verb::Read(_) => {
                    is_object(names::HISTORY)
                        || (is_current
                            && (is_object(names::PACK) || is_object(names::SETTINGS_PREFIX) || is_memory))
                }
                Verb::Append(_) => {
                    is_object(names::HISTORY) || is_object(names::PACK) || (is_own_run && is_memory)
                }
                Verb::Discard(_) => false,
            }
    }
}

/// Returns the stored variables that this run's runner was given. Hosts do not store secrets, so a host agent asks for them
/// again after it restarts.
fn stored_variables(state: &State, session_run: SessionRun) -> Option<Vec<secret::SecretRecord>> {
    let matches_run = |runner: &&stratavore_model::RunnerRecord| {
        // The run is either one of the runner's earlier starts or its current one.
        let earlier = runner.earlier.iter().map(|start| (start.host, start.epoch));
        runner.spec.session.as_ref().is_some_and(|spec| spec.id == session_run.session)
            && earlier
                .chain(runner.host.zip(runner.epoch))
                .any(|start| start == (session_run.host, session_run.epoch))
    };
    let runner = state.runners_on(session_run.host).chain(state.runners()).find(matches_run)?;
    Some(
        crate::convert::credentials::Run::of(&runner.created_by, &runner.project, &runner.spec)
            .stored_values(state),
    )
}

fn note_from_proto(note: v1::SessionNote) -> Option<SessionNote> {
    Some(SessionNote {
        session: note.session.parse().ok()?,
        epoch: id::epoch_from_proto(note.epoch?),
        summary: session::summary_of(note.summary?),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_reads_only_while_it_has_the_newest_run_and_writes_only_its_own_journal() {
        use Ownership::{Current, Lender, Past};
        let epoch = Epoch { incarnation: 1, index: 9 };
        let session_run = SessionRun { host: HostId::from_random([1; 10]), session: Uuid::max(), epoch };
        let (own_scope, number) = (session_run.session.to_string(), session_run.journal_number());
        let (read, write) = (Verb::Read(1), Verb::Append("x".into()));
        let cases: [(_, _, &[Ownership]); 12] = [
            (names::journal(&own_scope, number), &write, &[Current, Past]),
            (names::journal(&own_scope, number - 1), &write, &[]),
            (names::journal(&own_scope, 0), &write, &[]),
            (names::journal(&own_scope, number + 1), &write, &[]),
            (names::journal(&own_scope, number - 1), &read, &[Current]),
            (names::journal(&Uuid::nil().to_string(), number), &read, &[]),
            (names::journal(&own_scope, number), &Verb::Discard(true), &[]),
            (names::object(&own_scope, "pack.1"), &Verb::Discard(true), &[Current]),
            (names::project_object("web", "pack.1"), &write, &[Current, Past, Lender]),
            (names::project_object("other", "pack.1"), &read, &[]),
            (names::project_object("web", &names::memory_prefix("user:b")), &read, &[]),
            (names::project_object("web", "home.1"), &write, &[]),
        ];
        for (key, verb, allowed) in cases {
            let request = StoreRequest { key: Some(key), verb: Some(verb.clone()), ..Default::default() };
            for ownership in [Current, Past, Lender] {
                let store_access = StoreAccess { ownership, project: "web".into(), person: "user:a".into() };
                assert_eq!(
                    store_access.allows(session_run, 1, &request),
                    allowed.contains(&ownership),
                    "{ownership:?} {request:?}"
                );
            }
        }
    }
}
