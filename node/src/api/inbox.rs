//! `InboxService`: the questions that sessions ask people, such as for permission to run a command, and the policies that answer them
//! automatically. Questions are part of a conversation, so the viewer role may not see them.

use std::time::Duration;

use stratavore_model::command::{AddPolicy, AnswerQuestion, RemovePolicy};
use stratavore_model::inbox::{ALLOW, DENY, QUESTION_BYTES_MAX, QuestionRecord, resolve, visible};
use stratavore_model::query::known_project;
use stratavore_model::{Command, ProjectName, Rejected, State, canonical, session};
use stratavore_proto::v1::{self, host_stream_reply, stream_header};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use uuid::Uuid;

use crate::api::caller::{Authorized, Operate};
use crate::api::error::ApiError;
use crate::api::{Api, ResponseStream};
use crate::convert::{id, inbox};
use crate::link::relay::RelayError;
use crate::peer::terminal::HostRoute;
use crate::server::tasks::TaskKind;
use crate::sessions::questions::changed;

/// The most questions in one response, so that it stays below the size limit of a message.
const LISTED_MAX: usize = 500;
/// The time limit for fetching a question's full text from its host.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects the questions that a caller has asked for and may see.
struct Filter {
    who: Authorized<Operate>,
    project: Option<ProjectName>,
    session: Option<Uuid>,
}

impl Filter {
    /// `name` names a session. An empty `project` or `name` selects all.
    fn new(state: &State, who: Authorized<Operate>, project: &str, name: &str) -> Result<Self, Rejected> {
        let project: Option<ProjectName> = id::parse_optional("project", project)?;
        if let Some(project) = &project {
            who.require(state, Some(project))?;
            known_project(state, project)?;
        }
        let session = (!name.is_empty()).then(|| session::resolve(state, name)).transpose()?;
        session.map_or(Ok(()), |session| who.require(state, Some(&session.project)))?;
        Ok(Self { who, project, session: session.map(|session| session.id) })
    }

    /// Returns the pending questions, and how many did not fit the response. With `all`, closed questions are listed too.
    fn list(&self, state: &State, all: bool) -> (Vec<v1::Question>, u32) {
        let is_selected = |row: &&QuestionRecord| {
            self.project.as_ref().is_none_or(|project| *project == row.project)
                && self.session.is_none_or(|session| session == row.session)
                && self.who.may(state, Some(&row.project))
        };
        let mut rows: Vec<_> = state.pending_questions().filter(is_selected).collect();
        rows.sort_by_key(|row| row.asked_at);
        if all {
            let mut closed: Vec<_> =
                state.questions().filter(|row| row.closed.is_some()).filter(is_selected).collect();
            closed.sort_by_key(|row| std::cmp::Reverse(row.asked_at));
            rows.extend(closed);
        }
        let more = u32::try_from(rows.len().saturating_sub(LISTED_MAX)).unwrap_or(u32::MAX);
        rows.truncate(LISTED_MAX);
        rows.sort_by_key(|row| row.asked_at);
        (rows.into_iter().map(inbox::question).collect(), more)
    }
}

/// Refuses overlong text before it is proposed, so that it does not take space in the Raft log.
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
        who: Authorized<Operate>,
        request: v1::ListQuestionsRequest,
    ) -> Result<v1::ListQuestionsResponse, ApiError> {
        // This waits until the local state includes everything that is committed.
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let (questions, more) =
                Filter::new(state, who, &request.project, &request.session)?.list(state, request.all);
            Ok(v1::ListQuestionsResponse { questions, more })
        })
    }

    pub(crate) async fn watch_questions(
        &self,
        who: Authorized<Operate>,
        request: v1::WatchQuestionsRequest,
    ) -> Result<ResponseStream<v1::WatchQuestionsResponse>, ApiError> {
        self.prepare_read(None).await?;
        let filter = self.raft.read(|state| Filter::new(state, who, &request.project, &request.session))?;
        // Each message holds the whole list and replaces the previous one, so a slow reader needs no queue.
        let (out, stream) = mpsc::channel(1);
        let (raft, mut changes) = (self.raft.clone(), self.raft.changes());
        self.spawn_stream_task(TaskKind::Subscription, out.clone(), async move {
            let mut last_sent = None;
            while let Ok(permit) = out.reserve().await {
                let with_closed = false;
                let (questions, more) = raft.read(|state| filter.list(state, with_closed));
                let states: Vec<_> =
                    questions.iter().map(|listed| (listed.id.clone(), listed.state == "open")).collect();
                let current = Some((states, more));
                if last_sent != current {
                    last_sent = current;
                    permit.send(Ok(v1::WatchQuestionsResponse { questions, more }));
                }
                // This waits until a question may have changed. It returns false when the node stops.
                if !changed(&mut changes).await {
                    return;
                }
            }
        });
        Ok(ReceiverStream::new(stream))
    }

    pub(crate) async fn get_question(
        &self,
        who: Authorized<Operate>,
        request: v1::GetQuestionRequest,
    ) -> Result<v1::GetQuestionResponse, ApiError> {
        self.prepare_read(None).await?;
        let row = self.raft.read(|state| {
            let row = resolve(state, &request.question)?;
            who.require(state, Some(&row.project)).map(|()| row.clone())
        })?;
        let fetched = match row.closed {
            Some(_) => Err("its host keeps a question only while it is open".to_owned()),
            None => {
                match tokio::time::timeout(HOST_TIMEOUT, Box::pin(self.fetch_from_host(&who, &row))).await {
                    Ok(fetched) => fetched.map_err(|error| error.to_string()),
                    Err(_) => Err("its host does not answer".to_owned()),
                }
            }
        };
        // `visible` escapes control characters and invisible ones.
        let (full_text, input_json, problem) = match fetched {
            Ok(reply) => (visible(&reply.text), reply.input_json, String::new()),
            Err(problem) => (String::new(), String::new(), problem),
        };
        Ok(v1::GetQuestionResponse { question: Some(inbox::question(&row)), full_text, input_json, problem })
    }

    /// Fetches the full text of a question from its host, since the state holds only the beginning of a long one.
    async fn fetch_from_host(
        &self,
        who: &Authorized<Operate>,
        row: &QuestionRecord,
    ) -> Result<v1::QuestionReply, ApiError> {
        let route = self
            .raft
            .read(|state| HostRoute::for_host(state.host(row.host)?, self.node, &self.hub, &self.channels));
        let not_connected =
            || ApiError::HostUnavailable { message: "its host is not connected to any node".into() };
        let stream = stream_header::Request::Question(v1::QuestionStream { id: row.id.clone() });
        let (sender, receiver) =
            route.ok_or_else(not_connected)?.0.open(row.host, who.actor(), stream).await?;
        sender.finish();
        match receiver.single_reply().await? {
            host_stream_reply::Reply::Question(reply) => Ok(reply),
            _ => Err(RelayError::UnexpectedReply.into()),
        }
    }

    pub(crate) async fn answer_question(
        &self,
        who: Authorized<Operate>,
        request: v1::AnswerQuestionRequest,
    ) -> Result<v1::AnswerQuestionResponse, ApiError> {
        let v1::AnswerQuestionRequest { request_id, question, choice, text, through } = request;
        [("text", &text), ("choice", &choice), ("through", &through)]
            .into_iter()
            .try_for_each(|(field, text)| check_length(field, text))?;
        // A known full id is unambiguous even in an outdated state. For a prefix or an unknown id, catch up first.
        if self.raft.read(|state| state.question(&question).is_none()) {
            self.prepare_read(None).await?;
        }
        let id = self.raft.read(|state| resolve(state, &question).map(|row| row.id.clone()))?;
        // `through` records how the answer arrived, for example `cli` or `web`.
        let through = if through.is_empty() { "api".into() } else { through };
        let command = Command::AnswerQuestion(AnswerQuestion { id: id.clone(), choice, text, through });
        let respond = |state: &State, _: &_| {
            Some(v1::AnswerQuestionResponse { question: state.question(&id).map(inbox::question) })
        };
        self.mutate(&who, &request_id, Ok(command), respond).await
    }

    pub(crate) async fn add_policy(
        &self,
        who: Authorized<Operate>,
        request: v1::AddPolicyRequest,
    ) -> Result<v1::AddPolicyResponse, ApiError> {
        let v1::AddPolicyRequest { request_id, project, tool, pattern, choice } = request;
        self.require_project_filter(&who, &project)?;
        check_length("tool", &tool).and_then(|()| check_length("pattern", &pattern))?;
        if ![ALLOW, DENY].contains(&choice.as_str()) {
            return Err(
                Rejected::bad_argument("choice", "a policy allows or denies", "use allow or deny").into()
            );
        }
        // The policy's id is derived from the request, so that a retry gets the same one.
        let id = data_encoding::HEXLOWER
            .encode(&canonical::hash(&(who.actor(), id::request_id(&request_id)?))[..5]);
        let project = id::parse_optional("project", &project)?;
        let command =
            Command::AddPolicy(AddPolicy { id: id.clone(), project, tool, pattern, allows: choice == ALLOW });
        let respond = |state: &State, _: &_| {
            Some(v1::AddPolicyResponse { policy: state.policy(&id).map(|row| inbox::policy(row, state)) })
        };
        self.mutate(&who, &request_id, Ok(command), respond).await
    }

    pub(crate) async fn list_policies(
        &self,
        who: Authorized<Operate>,
        request: v1::ListPoliciesRequest,
    ) -> Result<v1::ListPoliciesResponse, ApiError> {
        self.prepare_read(None).await?;
        self.raft.read(|state| {
            let Filter { who, project: wanted, .. } = Filter::new(state, who, &request.project, "")?;
            let is_shown = |project: &ProjectName| {
                who.may(state, Some(project)) && wanted.as_ref().is_none_or(|wanted| wanted == project)
            };
            let rows = state.policies().filter(|row| row.project.as_ref().is_none_or(is_shown));
            let mut policies: Vec<_> = rows.map(|row| inbox::policy(row, state)).collect();
            policies.sort_by_key(|policy| policy.created_at_unix_ms);
            Ok(v1::ListPoliciesResponse { policies })
        })
    }

    pub(crate) async fn remove_policy(
        &self,
        who: Authorized<Operate>,
        request: v1::RemovePolicyRequest,
    ) -> Result<v1::RemovePolicyResponse, ApiError> {
        check_length("policy", &request.policy)?;
        let command = Command::RemovePolicy(RemovePolicy { id: request.policy });
        self.mutate(&who, &request.request_id, Ok(command), |_, _| Some(v1::RemovePolicyResponse {})).await
    }
}
