//! Takes the commits that a person pushes to a task. One that rests merges them in a run, and one that works gets them with a message.

use stratavore_contributions::Contribution;
use stratavore_journal::push::{self, Push};
use stratavore_journal::remote;
use stratavore_model::session::change::PUSHES_FEATURE;
use stratavore_model::session::{check_run, mailbox, run};
use stratavore_model::{Code, Rejected, RunnerId, SessionRecord, State};
use stratavore_proto::v1::change_action::Action;
use stratavore_proto::v1::continue_task_request::Purpose;
use stratavore_proto::v1::{ChangeAction, ContinueTaskRequest, ContinueTaskResponse, PushedCommits};
use uuid::Uuid;

use super::Api;
use super::caller::{Authorized, Operate};
use super::workflows::resolve_task;
use crate::error::ApiError;
use crate::persons;

const SUMMARY_BYTES_MAX: usize = 4096;

impl Api {
    /// Keeps the pack and its description in the session's scope. They have no effect until a run or a message names them.
    pub(super) async fn store_push(
        &self,
        caller: &Authorized<Operate>,
        session: &SessionRecord,
        pushed: &PushedCommits,
    ) -> Result<Push, ApiError> {
        self.require_cluster_version(check_run::CLUSTER_VERSION).await?;
        let PushedCommits { pack, commit, since, target_commit, summary } = pushed.clone();
        let is_id =
            |id: &String| [40, 64].contains(&id.len()) && id.bytes().all(|byte| byte.is_ascii_hexdigit());
        if !since.iter().chain(&target_commit).chain([&commit]).all(is_id) {
            return Err(Rejected::bad_argument(
                "action",
                "that is not the id of a commit",
                "give all its digits",
            )
            .into());
        }
        if summary.len() > SUMMARY_BYTES_MAX {
            let message = format!("the summary is longer than {SUMMARY_BYTES_MAX} bytes");
            return Err(Rejected::bad_argument("action", message, "shorten it").into());
        }
        self.raft.read(|state| check_has_own_branch(state, session))?;
        self.keep_upload(session.id, &pack).await?;
        let person = caller.actor().to_string().trim_start_matches("user/").to_owned();
        let push = Push { pack, commit, since, target_commit, summary, person };
        let content = serde_json::to_vec(&push).unwrap_or_default();
        remote::put(&self.sessions, &push::key(&session.id.to_string(), &push.pack), &content).await?;
        Ok(push)
    }

    /// Answers a request that pushes to a task which runs. Returns `None` for any other.
    pub(super) async fn push_to_running(
        &self,
        caller: &Authorized<Operate>,
        request: &ContinueTaskRequest,
    ) -> Result<Option<ContinueTaskResponse>, ApiError> {
        let Some(Purpose::Action(ChangeAction { action: Some(Action::Push(pushed)) })) = &request.purpose
        else {
            return Ok(None);
        };
        if request.only_if_ended || request.fork.is_some() {
            return Ok(None);
        }
        let found = self.raft.read(|state| {
            let session = resolve_task(state, caller, &request.task)?;
            caller.require_permission(state, Some(&session.project))?;
            Ok::<_, Rejected>(
                receiving_runner(state, session)?.map(|runner| (Box::new(session.clone()), runner)),
            )
        })?;
        let Some((session, runner)) = found else { return Ok(None) };
        let changes_more =
            stratavore_launch::changes_settings(request) || request.cost_limit_micro_usd.is_some();
        if changes_more || !request.message.is_empty() {
            let message = format!(
                "{} is running, so a push to it takes no message and changes no setting",
                session.name
            );
            return Err(Rejected::new(Code::SessionOwned, message, "send those after the push").into());
        }
        let push = Box::pin(self.store_push(caller, &session, pushed)).await?;
        // Each upload is announced once, however often it is asked for.
        let request_id = Uuid::parse_str(push.id()).unwrap_or_default();
        Box::pin(self.store_message(caller, runner, session.id, request_id, &push.message())).await?;
        let task = self.raft.read(|state| {
            state.session(session.id).map(|task| persons::session_for(caller.actor(), task, state))
        });
        Ok(Some(ContinueTaskResponse { task, ..Default::default() }))
    }
}

/// The runner that gets the message. `None` if the session rests.
fn receiving_runner(state: &State, session: &SessionRecord) -> Result<Option<RunnerId>, Rejected> {
    let Some(runner) = session.owning_runner(state) else { return Ok(None) };
    let is_working = runner.spec.session.as_ref().is_some_and(|spec| spec.purpose() == run::Purpose::Work);
    let host = runner.host.and_then(|host| state.host(host));
    let can_merge = host.is_some_and(|host| host.features.iter().any(|feature| feature == PUSHES_FEATURE));
    if is_working && can_merge && mailbox::takes_messages(state, session) && !session.works_in_place() {
        return Ok(Some(runner.id));
    }
    Err(Rejected::new(
        Code::SessionOwned,
        format!("{} cannot take commits until this run has ended", session.name),
        format!("stratavore wait {}", session.name),
    ))
}

/// The cluster adds only a session's own commits to a person's branch (rule G2).
fn check_has_own_branch(state: &State, session: &SessionRecord) -> Result<(), Rejected> {
    let record = state.contribution_of(session).filter(|record| record.is_continued_by(session.id));
    match record.filter(|record| Contribution::is_on_persons_branch(record)) {
        None => Ok(()),
        Some(record) => Err(Rejected::bad_argument(
            "action",
            format!("{} works on the branch {} of a person's pull request", session.name, record.status.base),
            "send your commits to that branch with `git push`; the task follows it",
        )),
    }
}
