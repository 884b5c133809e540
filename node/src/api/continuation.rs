//! `TaskService.ContinueTask`: a session that has ended gets its next run, and one that runs gets a message or a new cost limit.

use std::time::Duration;

use sha2::{Digest, Sha256};
use stratavore_model::command::AnswerQuestion;
use stratavore_model::inbox::concern::Concern;
use stratavore_model::runner::Want;
use stratavore_model::session::{self, SessionState, mailbox};
use stratavore_model::spending::cost_limit;
use stratavore_model::{Code, Command, Rejected, RunnerId, State};
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{self, ContinueTaskRequest, ContinueTaskResponse, LaunchRunnersResponse};
use tokio::time::{Instant, timeout_at};
use uuid::Uuid;

use super::Api;
use super::caller::{Authorized, Operate};
use super::launch::rejected;
use super::tasks::{earlier_launch, session_of, session_spec};
use super::threads::READ_TIMEOUT;
use super::workflows::resolve_task;
use crate::convert::id;
use crate::error::ApiError;
use crate::persons;

/// How long a message waits for a session that is starting or ending. The command line tries another node after 4 s.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether the request is also meant for a session that runs. Apply refuses every other one while it does.
fn is_for_running_session(request: &ContinueTaskRequest) -> bool {
    let has_content = !request.message.is_empty() || request.cost_limit_micro_usd.is_some();
    let is_work = matches!(request.purpose, None | Some(Purpose::Plan(_)));
    has_content && is_work && request.fork.is_none() && !request.only_if_ended
}

/// The request ids of the commands for a session that runs. They cover their content, since their stored replies cannot show it.
#[derive(Debug, Clone, Copy)]
struct PartIds {
    cost_limit: Uuid,
    message: Uuid,
}

impl PartIds {
    fn of(request: &ContinueTaskRequest, session: Uuid) -> Self {
        let derive = |content: &str| {
            let hash = Sha256::digest(format!("{} {session} {content}", request.request_id));
            uuid::Builder::from_random_bytes(std::array::from_fn(|at| hash[at])).into_uuid()
        };
        Self {
            cost_limit: derive(&format!("limit {:?}", request.cost_limit_micro_usd)),
            message: derive(&format!("message {}", request.message)),
        }
    }
}

pub(super) fn message_request_id(request: &ContinueTaskRequest, session: Uuid) -> Uuid {
    PartIds::of(request, session).message
}

/// What the request needs next.
#[derive(Debug)]
enum Step {
    /// The session that runs has got everything.
    Done,
    Launch,
    AnswerCostQuestion(AnswerQuestion),
    StoreMessage(RunnerId),
    /// The session is about to take messages, or about to end.
    Wait,
}

fn next_step(
    state: &State,
    caller: &Authorized<Operate>,
    request: &ContinueTaskRequest,
    id: Uuid,
) -> Result<Step, Rejected> {
    if !is_for_running_session(request) {
        return Ok(Step::Launch);
    }
    let ids = PartIds::of(request, id);
    let is_done = |part| state.dedup_row(caller.actor(), part).is_some();
    let last_part = if request.message.is_empty() { ids.cost_limit } else { ids.message };
    if is_done(last_part) {
        return Ok(Step::Done);
    }
    let Some(record) = state.session(id) else { return Ok(Step::Launch) };
    let Some(runner) = record.owning_runner(state) else { return Ok(Step::Launch) };
    if stratavore_launch::changes_settings(request) || request.purpose == Some(Purpose::Plan(true)) {
        return Err(still_running(record.name.as_str()));
    }
    if let Some(limit) = request.cost_limit_micro_usd.filter(|_| !is_done(ids.cost_limit)) {
        // The limit of a running task changes only while it is paused at the old one.
        let question = state
            .concern_of(runner.id)
            .filter(|question| question.is_open() && question.concern == Some(Concern::CostLimit))
            .ok_or_else(|| still_running(record.name.as_str()))?;
        if limit <= cost_limit::spent(state, id) {
            let message = "the task has already spent that much, and its limit includes what it has spent";
            return Err(Rejected::bad_argument("cost_limit_micro_usd", message, "choose a higher limit"));
        }
        return Ok(Step::AnswerCostQuestion(AnswerQuestion {
            id: question.id.clone(),
            choice: String::new(),
            text: format!("{}.{:06}", limit / 1_000_000, limit % 1_000_000),
            through: "api".into(),
        }));
    }
    if mailbox::takes_messages(state, record) {
        return Ok(Step::StoreMessage(runner.id));
    }
    let is_starting = matches!(record.shown_state(state), SessionState::Pending | SessionState::Starting);
    let is_ending = runner.want != Want::Run || record.summary.closed;
    Ok(if is_starting || is_ending { Step::Wait } else { Step::Launch })
}

fn still_running(name: &str) -> Rejected {
    Rejected::new(
        Code::SessionOwned,
        format!("{name} is still running, and this change takes effect only when a task starts again"),
        format!("wait until it has ended, or stop it with `stratavore kill {name}`; then try again"),
    )
}

/// Whether `runner` is a run that `request` could have launched, whatever the session was like at the time.
fn was_continued_by(runner: &v1::Runner, request: &ContinueTaskRequest, session: Option<Uuid>) -> bool {
    let Some(spec) = session_spec(runner) else { return false };
    let source = match request.fork {
        Some(_) => spec.origin.as_ref().map(|origin| &origin.scope),
        None => Some(&spec.id),
    };
    // The first try may have renamed the session.
    let is_same_session = session.is_none_or(|id| source == Some(&id.to_string()));
    is_same_session && spec.message.contains(request.message.trim_end())
}

impl Api {
    pub(crate) async fn continue_task(
        &self,
        caller: Authorized<Operate>,
        request: ContinueTaskRequest,
    ) -> Result<ContinueTaskResponse, ApiError> {
        if let Some(Purpose::CheckTurn(turn)) = request.purpose {
            return Box::pin(self.check_turn(&caller, &request, turn)).await;
        }
        self.continue_once(&caller, &request, Box::pin(self.deliver_or_launch(&caller, &request))).await
    }

    /// Awaits `attempt`, unless the request is a retry of one that has launched a run.
    pub(super) async fn continue_once(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
        attempt: impl Future<Output = Result<ContinueTaskResponse, ApiError>>,
    ) -> Result<ContinueTaskResponse, ApiError> {
        self.prepare_read(None).await?;
        if let Some(response) = self.raft.read(|state| earlier_run(state, caller, request))? {
            return Ok(response);
        }
        match attempt.await {
            // The first try may have been committed meanwhile.
            Err(ApiError::Rejected(refusal)) => {
                self.prepare_read(None).await?;
                Ok(self.raft.read(|state| earlier_run(state, caller, request))?.ok_or(refusal)?)
            }
            result => result,
        }
    }

    async fn deliver_or_launch(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
    ) -> Result<ContinueTaskResponse, ApiError> {
        if let Some(response) = Box::pin(self.interrupt(caller, request)).await? {
            return Ok(response);
        }
        if let Some(response) = Box::pin(self.push_to_running(caller, request)).await? {
            return Ok(response);
        }
        let found = self.raft.read(|state| {
            let record = resolve_task(state, caller, &request.task).ok()?;
            caller.is_allowed(state, Some(&record.project)).then_some(record.id)
        });
        // A session that only the store has can still be forked. Anything else is refused there.
        let Some(id) = found else {
            return Box::pin(self.launch_next_run(caller, request, &request.task)).await;
        };
        let ids = PartIds::of(request, id);
        let deadline = Instant::now() + SETTLE_TIMEOUT;
        let mut notes = Vec::new();
        let mut applied = self.raft.subscribe_to_applied_index();
        loop {
            applied.mark_unchanged();
            // In one read, since the session may be running because the first try has just started it.
            let (earlier, step) = self
                .raft
                .read(|state| (earlier_run(state, caller, request), next_step(state, caller, request, id)));
            if let Some(response) = earlier? {
                return Ok(response);
            }
            let result = match step? {
                Step::Done => break,
                Step::AnswerCostQuestion(answer) => {
                    let command = Ok(Command::AnswerQuestion(answer));
                    self.propose_and_respond(caller, &ids.cost_limit.to_string(), command, |_, _| Some(()))
                        .await
                }
                Step::StoreMessage(runner) => {
                    let text;
                    (text, notes) = Box::pin(self.with_threads(id, &request.message, READ_TIMEOUT)).await;
                    Box::pin(self.store_message(caller, runner, id, ids.message, &text)).await
                }
                Step::Wait if matches!(timeout_at(deadline, applied.changed()).await, Ok(Ok(()))) => Ok(()),
                Step::Launch | Step::Wait => {
                    match Box::pin(self.launch_next_run(caller, request, &id.to_string())).await {
                        Ok(response) => return Ok(response),
                        Err(error) => Err(error),
                    }
                }
            };
            match result {
                Ok(()) => {}
                // It has ended or begun since the state was read, so the message has to take the other way.
                Err(ApiError::Rejected(refusal))
                    if matches!(refusal.code, Code::RunnerEnded | Code::SessionOwned)
                        && Instant::now() < deadline
                        && self.has_changed_sides(caller, request, id, refusal.code) => {}
                Err(error) => return Err(error),
            }
        }
        let task = self.raft.read(|state| {
            state.session(id).map(|record| persons::session_for(caller.actor(), record, state))
        });
        notes
            .extend(self.raft.read(|state| {
                super::corrections::delivery_note(state, state.session(id)?, &request.message)
            }));
        Ok(ContinueTaskResponse { task, notes, ..Default::default() })
    }

    /// Whether a request that was refused with `code` would now take another way.
    fn has_changed_sides(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
        id: Uuid,
        code: Code,
    ) -> bool {
        let step = self.raft.read(|state| next_step(state, caller, request, id));
        code == Code::RunnerEnded || !matches!(step, Ok(Step::Launch))
    }

    async fn launch_next_run(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
        name: &str,
    ) -> Result<ContinueTaskResponse, ApiError> {
        // This is the session as the caller may see it, with the last report of a run that has just ended.
        let found = Box::pin(self.get_session(
            caller.clone(),
            v1::GetSessionRequest { session: name.into(), ..Default::default() },
        ))
        .await?;
        let session = found.session.ok_or_else(|| session::not_found(name))?;
        let mut launch = stratavore_launch::next_run(&session, request).map_err(rejected)?;
        if request.unattended.is_none() && matches!(request.purpose, None | Some(Purpose::Plan(_))) {
            self.add_import_defaults(&mut launch)?;
        }
        let launched = self.launch_runners(caller.clone(), launch).await?;
        let mut response = self.raft.read(|state| run_response(state, caller, launched));
        // A repeated approval launches nothing, and the last runner may have left the state.
        response.task.get_or_insert(session);
        Ok(response)
    }
}

fn earlier_run(
    state: &State,
    caller: &Authorized<Operate>,
    request: &ContinueTaskRequest,
) -> Result<Option<ContinueTaskResponse>, Rejected> {
    let session = resolve_task(state, caller, &request.task).ok().map(|record| record.id);
    let fits = |runner: &v1::Runner| was_continued_by(runner, request, session);
    let launched = earlier_launch(state, caller, id::parse_request_id(&request.request_id)?, fits)?;
    Ok(launched.map(|launched| run_response(state, caller, launched)))
}

pub(super) fn run_response(
    state: &State,
    caller: &Authorized<Operate>,
    launched: LaunchRunnersResponse,
) -> ContinueTaskResponse {
    let LaunchRunnersResponse { mut runners, queued_reason, notes } = launched;
    caller.redact(state, &mut runners);
    let runner = runners.pop();
    let task = runner.as_ref().and_then(|runner| session_of(state, caller, runner));
    ContinueTaskResponse { task, runner, queued_reason, notes, check_run: None }
}
