//! `WorkflowService`: launches tasks that wait for each other or compete, and compares attempts.

use stratavore_model::command::{AcceptTask, ArchiveSession, ChooseAttempt, LaunchTasks};
use stratavore_model::session::status::Reason;
use stratavore_model::workflow::{self, Attempt, ChoiceRule, Task, attempts};
use stratavore_model::{Code, Command, Rejected, SessionRecord, State, limits, session, spending};
use stratavore_proto::v1;
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate, RequiredPermission};
use crate::api::launch::rejected;
use crate::api::runners::launch_response;
use crate::convert::{command, result};
use crate::error::ApiError;

const LAUNCHES_MAX: usize = stratavore_model::command::LAUNCH_COUNT_MAX;

/// Whether the launch needs [`LaunchTasks`], even by itself.
pub(super) fn is_workflow(launch: &v1::LaunchRunnersRequest) -> bool {
    launch.choices.as_ref().is_some_and(stratavore_launch::is_workflow)
}

/// Gives the tasks' runners their ids.
pub(super) fn launch_command(tasks: Vec<Task>) -> Result<Command, Rejected> {
    let ids = command::runner_ids(tasks.iter().map(Task::runner_count).sum())?;
    Ok(Command::LaunchTasks(LaunchTasks { tasks, ids }))
}

/// A prompt is also the last word of its command. The largest launches fit into an entry of the log only with that one copy.
fn drop_repeated_prompts(tasks: &mut [Task]) {
    if tasks.iter().flat_map(Task::specs).map(limits::spec_bytes).sum::<usize>() <= limits::SPEC_BYTES_MAX / 2
    {
        return;
    }
    for spec in tasks.iter_mut().flat_map(|task| task.rivals.iter_mut().chain([&mut task.spec])) {
        if let Some(session) = &mut spec.session {
            session.prompt.take_if(|prompt| spec.command.contains(prompt));
        }
    }
}

/// The task with several attempts that has this name.
fn task_with_attempts<'a>(
    state: &'a State,
    caller: &Authorized<impl RequiredPermission>,
    text: &str,
) -> Option<&'a Attempt> {
    // A session's id is the usual case, and needs no search.
    if text.parse::<Uuid>().is_ok() {
        return None;
    }
    let is_visible = |session: &SessionRecord| caller.is_allowed(state, Some(&session.project));
    workflow::named(state, text, is_visible)?.attempt().filter(|task| task.name.eq_ignore_ascii_case(text))
}

/// The attempt whose status stands for the task of this name: the chosen one, or else one that still works or needs a person. It is
/// for calls that only read.
pub(super) fn leading_attempt<'a>(
    state: &'a State,
    caller: &Authorized<impl RequiredPermission>,
    text: &str,
) -> Option<&'a SessionRecord> {
    let attempts = state.attempts(task_with_attempts(state, caller, text)?.task);
    attempts.into_iter().min_by_key(|attempt| {
        let defers = matches!(attempt.status(state).reason, Some(Reason::OtherAttempts { .. }));
        (!attempt.is_chosen(), defers)
    })
}

/// Like [`session::resolve`], but the name of a task with several attempts stands for the chosen one.
pub(super) fn resolve_task<'a>(
    state: &'a State,
    caller: &Authorized<Operate>,
    text: &str,
) -> Result<&'a SessionRecord, Rejected> {
    let Some(task) = task_with_attempts(state, caller, text) else { return session::resolve(state, text) };
    state.attempts(task.task).into_iter().find(|attempt| attempt.is_chosen()).ok_or_else(|| {
        let message = format!("none of the attempts at {} is chosen", task.name);
        Rejected::new(
            Code::SessionNotFound,
            message,
            format!("name one; `stratavore sessions attempts {}` lists them", task.name),
        )
    })
}

fn parse_rule(text: &str) -> Result<ChoiceRule, Rejected> {
    let named =
        ChoiceRule::ALL.into_iter().find(|rule| text.is_empty() || rule.as_str().eq_ignore_ascii_case(text));
    named.ok_or_else(|| {
        Rejected::bad_argument(
            "choices.choose",
            "there is no such way to choose",
            "use best, first or manual",
        )
    })
}

fn attempt_to_proto(record: &SessionRecord, state: &State) -> v1::Attempt {
    let (summary, id) = (&record.summary, record.id.to_string());
    let readings = spending::meters(state, Some(&id)).flat_map(|meter| &meter.readings);
    let usage = readings.fold(spending::Usage::default(), |sum, reading| sum.plus(reading.usage));
    let asked_model = record.spec.command.iter().find_map(|word| word.strip_prefix("--model="));
    v1::Attempt {
        name: record.name.to_string(),
        agent: record.spec.session.as_ref().map(|spec| spec.agent.clone()).unwrap_or_default(),
        model: asked_model.unwrap_or(&summary.model).into(),
        state: record.shown_state(state).as_str().into(),
        succeeded: record.is_done(state),
        checks: crate::convert::change::checks_word(record, state).into(),
        rounds: summary.checks.as_ref().map_or(0, |report| report.round),
        files_changed: summary.files_changed,
        lines_added: None,
        lines_removed: None,
        tokens: usage.tokens().max(summary.tokens()),
        micro_usd: usage.micro_usd,
        is_unpriced: spending::pricing(state, record.id) != spending::Pricing::Listed,
        is_extrapolated: spending::pricing(state, record.id) == spending::Pricing::Extrapolated,
        chosen: record.is_chosen(),
        outcome: result::outcome(record, state).unwrap_or_default().into(),
        proof: result::proof_level(record, state).into(),
        edited_tests: record.edited_tests().into(),
        evidence: record.evidence().cloned().map(crate::convert::assessment::evidence_to_proto),
        session: id,
    }
}

/// The lines that a patch adds and removes.
fn count_lines(patch: &str) -> (u32, u32) {
    let (mut counts, mut is_in_hunk) = ((0, 0), false);
    for line in patch.split('\n') {
        match line.as_bytes().first() {
            Some(b'@') => is_in_hunk = true,
            Some(b'd') => is_in_hunk = false,
            Some(b'+') if is_in_hunk => counts.0 += 1,
            Some(b'-') if is_in_hunk => counts.1 += 1,
            _ => {}
        }
    }
    counts
}

impl Api {
    pub(crate) async fn launch_tasks(
        &self,
        caller: Authorized<Operate>,
        request: v1::LaunchTasksRequest,
    ) -> Result<v1::LaunchRunnersResponse, ApiError> {
        let (tasks, warnings) = Box::pin(self.prepare_tasks(&caller, request.launches, &[])).await?;
        let mut response = self
            .propose_and_respond(&caller, &request.request_id, launch_command(tasks), launch_response)
            .await?;
        response.notes.splice(..0, warnings);
        response.notes.extend(self.setup_note(&response.runners));
        Ok(response)
    }

    /// Prepares each launch, and each of its attempts, like a launch by itself. `creates` are the projects that a dry run pretends
    /// to have. Also returns warnings for the person.
    pub(super) async fn prepare_tasks(
        &self,
        caller: &Authorized<Operate>,
        launches: Vec<v1::LaunchRunnersRequest>,
        creates: &[v1::CreateProjectRequest],
    ) -> Result<(Vec<Task>, Vec<String>), ApiError> {
        let sessions_of = |launch: &v1::LaunchRunnersRequest| {
            launch.choices.as_ref().map_or(1, |choices| choices.attempts.len().max(1))
        };
        if launches.iter().map(sessions_of).sum::<usize>() > LAUNCHES_MAX {
            let message = format!("at most {LAUNCHES_MAX} tasks and attempts can be launched together");
            return Err(Rejected::bad_argument("launches", message, "launch them in parts").into());
        }
        let names_level = Vec::from_iter(launches.iter().map(|launch| {
            launch.spec.as_ref().is_some_and(|spec| spec.isolation() != v1::Isolation::Unspecified)
        }));
        let consents = Vec::from_iter(launches.iter().map(|launch| launch.include_uncommitted));
        let (mut tasks, mut notes) = (Vec::new(), Vec::new());
        for launch in launches {
            tasks.push(Box::pin(self.prepare_task(caller, launch, creates, &mut notes)).await?);
        }
        let order = LaunchTasks::check(&tasks)?;
        Box::pin(self.refuse_uncommitted_of_tasks(caller, &tasks, &consents)).await?;
        notes.extend(
            self.raft
                .read(|state| super::isolation::inherit_sandboxes(state, &mut tasks, &order, &names_level)),
        );
        drop_repeated_prompts(&mut tasks);
        notes.sort();
        notes.dedup();
        Ok((tasks, notes))
    }

    async fn prepare_task(
        &self,
        caller: &Authorized<Operate>,
        launch: v1::LaunchRunnersRequest,
        creates: &[v1::CreateProjectRequest],
        notes: &mut Vec<String>,
    ) -> Result<Task, ApiError> {
        let (spec, choices) =
            (launch.spec.clone().unwrap_or_default(), launch.choices.clone().unwrap_or_default());
        let attempts = stratavore_launch::attempts(&spec, &choices).map_err(rejected)?;
        if attempts.len() > 1 && launch.count > 1 {
            return Err(Rejected::bad_argument(
                "count",
                "--attempts cannot be used with --count",
                "leave out one of them",
            )
            .into());
        }
        if choices.origin.is_some() && !choices.after.is_empty() {
            let message =
                "a task that comes after others starts from their files, and not from an upload or a fork";
            return Err(Rejected::bad_argument("choices.origin", message, "leave out one of them").into());
        }
        let mut prepared = Vec::new();
        for attempt in attempts {
            let mut one = v1::LaunchRunnersRequest {
                choices: launch.choices.as_ref().map(|_| attempt),
                ..launch.clone()
            };
            notes.extend(self.prepare_launch_among(caller, &mut one, creates).await?);
            prepared.push(command::parse_launch(one)?);
        }
        let first = prepared.remove(0);
        Ok(Task {
            project: first.project,
            name: first.name,
            count: launch.count.max(1),
            no_queue: first.no_queue,
            spec: first.spec,
            after: choices.after.iter().map(|name| name.trim().to_ascii_lowercase()).collect(),
            rivals: prepared.into_iter().map(|rival| rival.spec).collect(),
            rule: parse_rule(&choices.choose)?,
        })
    }

    /// The id of the session that `text` names. An id is taken as it is, since its session may be only in the store, or deleted by an
    /// earlier try.
    pub(super) async fn session_id(
        &self,
        caller: &Authorized<Operate>,
        text: &str,
    ) -> Result<Uuid, ApiError> {
        if let Ok(id) = text.parse() {
            return Ok(id);
        }
        self.prepare_read(None).await?;
        Ok(self.raft.read(|state| resolve_task(state, caller, text).map(|found| found.id))?)
    }

    /// The newest attempt or task of this name that the caller may read, or the session with this id.
    fn find_attempt(&self, caller: &Authorized<Operate>, text: &str) -> Result<SessionRecord, Rejected> {
        self.raft.read(|state| {
            let is_wanted = |session: &SessionRecord| {
                session.attempt().is_some() && caller.is_allowed(state, Some(&session.project))
            };
            let found =
                workflow::named(state, text, is_wanted).map_or_else(|| session::resolve(state, text), Ok)?;
            caller.require_permission(state, Some(&found.project))?;
            Ok(found.clone())
        })
    }

    pub(crate) async fn list_attempts(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListAttemptsRequest,
    ) -> Result<v1::ListAttemptsResponse, ApiError> {
        self.prepare_read(None).await?;
        let one = self.find_attempt(&caller, &request.session)?;
        let task = attempts::require_attempt(&one)?;
        let read = |state: &State| {
            state.attempts(task.task).into_iter().map(|record| attempt_to_proto(record, state)).collect()
        };
        let (mut attempts, mut notes): (Vec<_>, _) = (self.raft.read(read), Vec::new());
        if attempts.iter().any(|attempt: &v1::Attempt| attempt.is_unpriced) {
            notes.push("a cost is estimated or unknown because its model has no price; add the price with `stratavore prices set --add FILE`".into());
        }
        for attempt in attempts.iter_mut().filter(|_| request.count_lines) {
            let asked = v1::GetDiffRequest { session: attempt.session.clone(), ..Default::default() };
            let diff = match attempt.files_changed {
                0 => Ok(v1::GetDiffResponse::default()),
                _ => Box::pin(self.get_diff(caller.clone(), asked)).await,
            };
            match diff {
                Ok(diff) if diff.truncated => {
                    notes.push(format!("the change of {} is too large to count its lines", attempt.name))
                }
                Ok(diff) => {
                    (attempt.lines_added, attempt.lines_removed) = Some(count_lines(&diff.patch)).unzip()
                }
                Err(error) => notes.push(format!("the lines of {} cannot be counted: {error}", attempt.name)),
            }
        }
        Ok(v1::ListAttemptsResponse {
            name: task.name.clone(),
            choose: task.rule.as_str().into(),
            attempts,
            notes,
        })
    }

    pub(crate) async fn accept_task(
        &self,
        caller: Authorized<Operate>,
        request: v1::AcceptTaskRequest,
    ) -> Result<v1::AcceptTaskResponse, ApiError> {
        self.prepare_read(None).await?;
        let session =
            self.raft.read(|state| resolve_task(state, &caller, &request.session).map(|found| found.id))?;
        let reason = Some(request.reason).filter(|reason| !reason.is_empty());
        let command = Command::AcceptTask(AcceptTask { session, reason, warnings: request.warnings });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(v1::AcceptTaskResponse {})
        })
        .await
    }

    pub(crate) async fn archive_session(
        &self,
        caller: Authorized<Operate>,
        request: v1::ArchiveSessionRequest,
    ) -> Result<v1::ArchiveSessionResponse, ApiError> {
        self.prepare_read(None).await?;
        let session =
            self.raft.read(|state| resolve_task(state, &caller, &request.session).map(|found| found.id))?;
        let command = Command::ArchiveSession(ArchiveSession { session, is_archived: !request.undo });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(v1::ArchiveSessionResponse {})
        })
        .await
    }

    pub(crate) async fn choose_attempt(
        &self,
        caller: Authorized<Operate>,
        request: v1::ChooseAttemptRequest,
    ) -> Result<v1::ChooseAttemptResponse, ApiError> {
        self.prepare_read(None).await?;
        let found = self.find_attempt(&caller, &request.session)?;
        if attempts::require_attempt(&found)?.name.eq_ignore_ascii_case(&request.session) {
            let (message, next) = (
                format!("{} is the task, and not one of its attempts", request.session),
                format!("name one, like {}", found.name),
            );
            return Err(Rejected::bad_argument("session", message, next).into());
        }
        let command = Command::ChooseAttempt(ChooseAttempt { session: found.id });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(v1::ChooseAttemptResponse {})
        })
        .await
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_the_lines_of_hunks_are_counted() {
        let patch = "diff --git a/f b/f\n--- a/f\n+++ b/f\n@@ -1,2 +1,2 @@\n same\n--- old\n+++ new\n+more\ndiff --git a/g b/g\n--- a/g\n";
        assert_eq!(super::count_lines(patch), (2, 1));
    }
}
