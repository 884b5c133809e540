//! `InboxService`: the questions that coding-agent sessions ask people, and the policies that answer questions automatically. For
//! example, a session can ask for permission to run a command. A question reveals part of a session's conversation. Users with
//! only the viewer role are not allowed to read conversations, so every call here requires the `Operate` permission, which that
//! role lacks.
//!
//! A question is `open` until it is answered, and then `sent` until the coding agent confirms the answer. In these two states it
//! is *pending*. A question that is no longer pending is *closed*.
//!
//! `propose_and_respond` proposes a command to Raft, waits until it is applied, and builds the response with the given closure.

use std::time::Duration;

use stratavore_model::command::{AddPolicy, AnswerQuestion, RemovePolicy};
use stratavore_model::inbox::{
    ALLOW, DENY, QUESTION_BYTES_MAX, QuestionRecord, escape_invisible, resolve_question,
};
use stratavore_model::session::status::{Action, Reason, Stage};
use stratavore_model::state::canonical;
use stratavore_model::state::query::require_project;
use stratavore_model::{Command, ProjectName, Rejected, SessionRecord, State, session};
use stratavore_proto::v1::{self, host_stream_reply, stream_header};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use uuid::Uuid;

use crate::api::caller::{Authorized, Operate};
use crate::api::{Api, ResponseStream};
use crate::convert::{id, inbox};
use crate::error::ApiError;
use crate::hub::relay::RelayError;
use crate::peer::terminal::HostRoute;
use crate::sessions::questions::wait_for_question_change;
use crate::tasks::TaskKind;

/// The most questions in one response, so that the response stays below the size limit of a gRPC message.
const LISTED_MAX: usize = 500;
/// The time limit for fetching a question's full text from the host that runs its session.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects the questions that match a request and that the caller is allowed to see.
struct Filter {
    caller: Authorized<Operate>,
    project: Option<ProjectName>,
    session: Option<Uuid>,
}

/// Each list has the newest first.
#[derive(Debug, Default)]
struct WaitingTasks {
    /// They have ended with a plan or a question.
    asking: Vec<v1::WaitingTask>,
    others: Vec<v1::WaitingTask>,
}

impl Filter {
    /// An empty `project` selects all projects, and an empty `session_name` selects all sessions.
    fn new(
        state: &State,
        caller: Authorized<Operate>,
        project: &str,
        session_name: &str,
    ) -> Result<Self, Rejected> {
        let project: Option<ProjectName> = id::parse_optional("project", project)?;
        if let Some(project) = &project {
            caller.require_permission(state, Some(project))?;
            require_project(state, project)?;
        }
        let session =
            (!session_name.is_empty()).then(|| session::resolve(state, session_name)).transpose()?;
        session.map_or(Ok(()), |session| caller.require_permission(state, Some(&session.project)))?;
        Ok(Self { caller, project, session: session.map(|session| session.id) })
    }

    fn selects(&self, state: &State, project: &ProjectName, session: Uuid) -> bool {
        self.project.as_ref().is_none_or(|wanted| wanted == project)
            && self.session.is_none_or(|wanted| wanted == session)
            && self.caller.is_allowed(state, Some(project))
    }

    /// The tasks that need a person and have no question in the inbox.
    fn waiting_tasks(&self, state: &State) -> WaitingTasks {
        let is_listed = |task: &&SessionRecord| {
            !task.deleted && !task.spec.is_helper() && self.selects(state, &task.project, task.id)
        };
        let mut needy = Vec::new();
        for task in state.sessions().filter(is_listed) {
            let status = task.status(state);
            if status.stage == Stage::NeedsYou && status.actions.first() != Some(&Action::Inbox) {
                needy.push((task, status));
            }
        }
        needy.sort_by_key(|(task, _)| std::cmp::Reverse(task.active_at));
        let mut waiting = WaitingTasks::default();
        for (task, status) in needy {
            let Some(reason) = &status.reason else { continue };
            let list = match reason {
                Reason::Plan | Reason::NeedsAnswer(_) => &mut waiting.asking,
                _ if waiting.others.len() < LISTED_MAX => &mut waiting.others,
                _ => continue,
            };
            list.push(v1::WaitingTask {
                session: task.id.to_string(),
                session_name: task.name.to_string(),
                project: task.project.to_string(),
                reason: crate::convert::status::Subject::session(task, state).describe(reason),
                has_plan: *reason == Reason::Plan,
                next: status
                    .actions
                    .first()
                    .map(|action| crate::convert::change::next_to_proto(action, task)),
            });
        }
        waiting
    }

    /// Returns the pending questions, and the number of questions that did not fit into the response. If `with_closed` is set,
    /// closed questions are listed too.
    fn list(&self, state: &State, with_closed: bool) -> (Vec<v1::Question>, u32) {
        let is_selected = |record: &&QuestionRecord| self.selects(state, &record.project, record.session);
        let mut records: Vec<_> = state.pending_questions().filter(is_selected).collect();
        records.sort_by_key(|record| record.asked_at);
        if with_closed {
            let mut closed: Vec<_> =
                state.questions().filter(|record| record.closed.is_some()).filter(is_selected).collect();
            closed.sort_by_key(|record| std::cmp::Reverse(record.asked_at));
            records.extend(closed);
        }
        let omitted = u32::try_from(records.len().saturating_sub(LISTED_MAX)).unwrap_or(u32::MAX);
        records.truncate(LISTED_MAX);
        records.sort_by_key(|record| record.asked_at);
        (records.into_iter().map(inbox::question_to_proto).collect(), omitted)
    }
}

/// Refuses overlong text early, so that it does not take up space in the Raft log.
fn check_length(field: &str, text: &str) -> Result<(), Rejected> {
    if text.len() <= QUESTION_BYTES_MAX {
        return Ok(());
    }
    let message = format!("{field} is {} bytes long; the limit is {QUESTION_BYTES_MAX}", text.len());
    Err(Rejected::bad_argument(field, message, "shorten it"))
}

impl Api {
    pub(crate) async fn list_questions(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListQuestionsRequest,
    ) -> Result<v1::ListQuestionsResponse, ApiError> {
        // This waits until the local state includes everything that is committed.
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let with_closed = request.all;
            let filter = Filter::new(state, caller, &request.project, &request.session)?;
            let (questions, more) = filter.list(state, with_closed);
            let WaitingTasks { asking: mut tasks, others: other_tasks } = filter.waiting_tasks(state);
            let more_tasks = u32::try_from(tasks.len().saturating_sub(LISTED_MAX)).unwrap_or(u32::MAX);
            tasks.truncate(LISTED_MAX);
            Ok(v1::ListQuestionsResponse {
                questions,
                more: more.saturating_add(more_tasks),
                tasks,
                other_tasks,
            })
        })
    }

    pub(crate) async fn watch_questions(
        &self,
        caller: Authorized<Operate>,
        request: v1::WatchQuestionsRequest,
    ) -> Result<ResponseStream<v1::WatchQuestionsResponse>, ApiError> {
        self.prepare_read(None).await?;
        let filter =
            self.raft.read(|state| Filter::new(state, caller, &request.project, &request.session))?;
        // Each message holds the whole list and replaces the previous one, so a slow reader needs no queue.
        let (out, stream) = mpsc::channel(2);
        let (raft, mut changes) = (self.raft.clone(), self.raft.subscribe_to_changes());
        self.spawn_stream_task(TaskKind::Subscription, out.clone(), async move {
            let mut last_sent = None;
            while let Ok(permit) = out.reserve().await {
                let with_closed = false;
                let (questions, more) = raft.read(|state| filter.list(state, with_closed));
                let ids_and_open_flags: Vec<_> = questions
                    .iter()
                    .map(|question| (question.id.clone(), question.state == "open"))
                    .collect();
                let current = Some((ids_and_open_flags, more));
                if last_sent != current {
                    last_sent = current;
                    permit.send(Ok(v1::WatchQuestionsResponse { questions, more }));
                }
                // The wait returns false when the node stops.
                if !wait_for_question_change(&mut changes).await {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn get_question(
        &self,
        caller: Authorized<Operate>,
        request: v1::GetQuestionRequest,
    ) -> Result<v1::GetQuestionResponse, ApiError> {
        self.prepare_read(None).await?;
        let record = self.raft.read(|state| {
            let record = resolve_question(state, &request.question)?;
            caller.require_permission(state, Some(&record.project)).map(|()| record.clone())
        })?;
        let fetched = match record.closed {
            Some(_) => {
                Err("the session's host keeps the full text only until the question is closed".to_owned())
            }
            None => {
                match tokio::time::timeout(HOST_TIMEOUT, Box::pin(self.fetch_from_host(&caller, &record)))
                    .await
                {
                    Ok(fetched) => fetched.map_err(|error| error.to_string()),
                    Err(_) => Err("the session's host does not answer".to_owned()),
                }
            }
        };
        // If the fetch failed, the response still has the stored question, and `problem` says why the full text is missing.
        let (full_text, input_json, problem) = match fetched {
            Ok(reply) => (escape_invisible(&reply.text), reply.input_json, String::new()),
            Err(problem) => (String::new(), String::new(), problem),
        };
        Ok(v1::GetQuestionResponse {
            question: Some(inbox::question_to_proto(&record)),
            full_text,
            input_json,
            problem,
        })
    }

    /// Fetches the full text of a question from the session's host. The replicated state holds only the beginning of a long
    /// question.
    async fn fetch_from_host(
        &self,
        caller: &Authorized<Operate>,
        record: &QuestionRecord,
    ) -> Result<v1::QuestionReply, ApiError> {
        // The route leads to the host agent, either directly or through the node to which that agent is connected.
        let route = self.raft.read(|state| {
            HostRoute::for_host(state.host(record.host)?, self.node, &self.hub, &self.channels)
        });
        let not_connected = || ApiError::HostUnavailable {
            message: "the session's host is not connected to any node".into(),
        };
        let stream = stream_header::Request::Question(v1::QuestionStream { id: record.id.clone() });
        let (route, _) = route.ok_or_else(not_connected)?;
        let (sender, receiver) = route.open(record.host, caller.actor(), stream).await?;
        sender.finish();
        match receiver.single_reply().await? {
            host_stream_reply::Reply::Question(reply) => Ok(reply),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }

    pub(crate) async fn answer_question(
        &self,
        caller: Authorized<Operate>,
        request: v1::AnswerQuestionRequest,
    ) -> Result<v1::AnswerQuestionResponse, ApiError> {
        let v1::AnswerQuestionRequest { request_id, question, choice, text, through } = request;
        [("text", &text), ("choice", &choice), ("through", &through)]
            .into_iter()
            .try_for_each(|(field, text)| check_length(field, text))?;
        // `question` is a question's id or a prefix of it. An outdated state might lack the question, or lack a second question
        // with the same prefix. So wait until the state is up to date, unless `question` is a full id that this node already
        // knows.
        if self.raft.read(|state| state.question(&question).is_none()) {
            self.prepare_read(None).await?;
        }
        let id =
            self.raft.read(|state| resolve_question(state, &question).map(|record| record.id.clone()))?;
        // `through` records how the answer arrived, for example `cli` or `web`.
        let through = if through.is_empty() { "api".into() } else { through };
        let command = Command::AnswerQuestion(AnswerQuestion { id: id.clone(), choice, text, through });
        let respond = |state: &State, _: &_| {
            Some(v1::AnswerQuestionResponse { question: state.question(&id).map(inbox::question_to_proto) })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command), respond).await
    }

    /// Adds a policy that allows or denies a coding agent's requests to use `tool`, such as `Bash`. It applies to the requests
    /// whose shell command, path or URL matches `pattern`.
    pub(crate) async fn add_policy(
        &self,
        caller: Authorized<Operate>,
        request: v1::AddPolicyRequest,
    ) -> Result<v1::AddPolicyResponse, ApiError> {
        let v1::AddPolicyRequest { request_id, project, tool, pattern, choice } = request;
        self.check_project_permission(&caller, &project)?;
        check_length("tool", &tool).and_then(|()| check_length("pattern", &pattern))?;
        if ![ALLOW, DENY].contains(&choice.as_str()) {
            return Err(Rejected::bad_argument(
                "choice",
                "the choice of a policy must be allow or deny",
                "use allow or deny",
            )
            .into());
        }
        // The policy's id is derived from the request, so that a retry gets the same id.
        let id = data_encoding::HEXLOWER
            .encode(&canonical::hash(&(caller.actor(), id::parse_request_id(&request_id)?))[..5]);
        let project = id::parse_optional("project", &project)?;
        let command =
            Command::AddPolicy(AddPolicy { id: id.clone(), project, tool, pattern, allows: choice == ALLOW });
        let respond = |state: &State, _: &_| {
            Some(v1::AddPolicyResponse {
                policy: state.policy(&id).map(|record| inbox::policy_to_proto(record, state)),
            })
        };
        self.propose_and_respond(&caller, &request_id, Ok(command), respond).await
    }

    pub(crate) async fn list_policies(
        &self,
        caller: Authorized<Operate>,
        request: v1::ListPoliciesRequest,
    ) -> Result<v1::ListPoliciesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let Filter { caller, project: wanted, .. } = Filter::new(state, caller, &request.project, "")?;
            let is_shown = |project: &ProjectName| {
                caller.is_allowed(state, Some(project))
                    && wanted.as_ref().is_none_or(|wanted| wanted == project)
            };
            // A policy without a project is always listed. It applies to every project in which its author is allowed to answer
            // tool requests.
            let records = state.policies().filter(|record| record.project.as_ref().is_none_or(is_shown));
            let mut policies: Vec<_> = records.map(|record| inbox::policy_to_proto(record, state)).collect();
            policies.sort_by_key(|policy| policy.created_at_unix_ms);
            Ok(v1::ListPoliciesResponse { policies })
        })
    }

    pub(crate) async fn remove_policy(
        &self,
        caller: Authorized<Operate>,
        request: v1::RemovePolicyRequest,
    ) -> Result<v1::RemovePolicyResponse, ApiError> {
        check_length("policy", &request.policy)?;
        let command = Command::RemovePolicy(RemovePolicy { id: request.policy });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(v1::RemovePolicyResponse {})
        })
        .await
    }
}
