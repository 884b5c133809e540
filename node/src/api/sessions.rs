//! `SessionService`: lists, moves and deletes sessions. It also gives access to the session store. The service's `Tunnel` call is
//! in `terminal.rs`.
//!
//! A session normally has a row in the replicated (Raft) state. A *found* session has data in the store but no such row, for
//! example after a restore or an import. *Adopting* a found session gives it a row.
//!
//! The store is divided into *scopes*. Each session has a scope, and so does each project, for data that its sessions share. A
//! *seed* is a scope with the uploaded files from which a new session starts. Its name begins with `names::UPLOAD_PREFIX`.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_journal::{Remote, names, remote};
use stratavore_model::command::{DeleteSession, MoveSession};
use stratavore_model::session::status::Stage;
use stratavore_model::session::{SessionState, not_found, resolve};
use stratavore_model::{Actor, Code, Command, Rejected, SessionRecord, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{
    AdoptSessionRequest, AdoptSessionResponse, DeleteSessionRequest, DeleteSessionResponse,
    GetSessionRequest, GetSessionResponse, ListSessionsRequest, ListSessionsResponse, MoveSessionRequest,
    MoveSessionResponse, Session, StoreRequest, StoreResponse,
};
use uuid::Uuid;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::similar::asks_for_similar;
use crate::api::workflows::{leading_attempt, resolve_task};
use crate::convert::session::parse_session_id;
use crate::error::ApiError;
use crate::persons::session_for;

const PAGE_SESSIONS_MAX: usize = 500;
/// By default, a gRPC client refuses a response of more than 4 MiB.
const PAGE_BYTES_MAX: usize = 3 << 20;
/// The most found sessions in one page, since each found session costs three reads of the store.
const PAGE_FOUND_MAX: usize = 50;
/// How long an unfiltered listing waits for the store. After that the listing leaves out the found sessions.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a request waits for the final report of a session that has just ended. The session's host sends that report once it
/// has saved the session to the store.
const FINAL_REPORT_TIMEOUT: Duration = Duration::from_secs(2);
const SEARCH_HITS_MAX: usize = 1000;
/// The value in a request's `states` filter that selects found sessions.
const FOUND_STATUS: &str = "found";

/// Whether the session has just ended, and its final report has not arrived yet.
fn is_final_report_imminent(row: &SessionRecord, state: &State) -> bool {
    row.is_being_stored(state)
        && Duration::from_millis(crate::convert::id::now().since(row.active_at)) < FINAL_REPORT_TIMEOUT
}

fn is_in_period(request: &ListSessionsRequest, active_at: i64) -> bool {
    request.active_since_unix_ms.is_none_or(|since| active_at >= since)
        && request.active_before_unix_ms.is_none_or(|before| active_at < before)
}

fn check_stages(request: &ListSessionsRequest) -> Result<(), Rejected> {
    let all =
        [Stage::NeedsYou, Stage::Working, Stage::Review, Stage::PullRequest, Stage::Done].map(Stage::as_str);
    match request.stages.iter().find(|stage| !all.contains(&stage.as_str())) {
        Some(invalid) => {
            let advice = format!("use one of {}", all.join(", "));
            Err(Rejected::bad_argument("stages", format!("{invalid:.60} is not a stage"), advice))
        }
        None => Ok(()),
    }
}

/// Whether the session passes the request's filters, apart from those on its text.
pub(super) fn is_selected(request: &ListSessionsRequest, session: &Session) -> bool {
    (request.project.is_empty() || request.project == session.project)
        && (request.states.is_empty() || request.states.contains(&session.state))
        && (request.stages.is_empty() || request.stages.contains(&session.stage))
        && is_in_period(request, session.active_at_unix_ms)
        && (!request.overlapping || !session.overlaps.is_empty())
}

fn matching_rows(
    state: &State,
    caller: &Authorized<Operate>,
    request: &ListSessionsRequest,
    first: Uuid,
) -> Vec<Uuid> {
    let matches = |row: &&SessionRecord| {
        (request.project.is_empty() || request.project == row.project.as_str())
            && (!request.overlapping || !row.overlaps.is_empty())
            && (request.states.is_empty()
                || request.states.iter().any(|wanted| wanted == row.shown_state(state).as_str()))
            && is_in_period(request, crate::convert::id::millis_to_proto(row.active_at))
            && (request.stages.is_empty()
                || request.stages.iter().any(|wanted| wanted == row.status(state).stage.as_str()))
            && !row.spec.is_helper()
            && caller.is_allowed(state, Some(&row.project))
    };
    match request.newest as usize {
        _ if request.states == [FOUND_STATUS] => Vec::new(),
        count @ 1..=PAGE_SESSIONS_MAX => {
            state.sessions_by_activity().rev().filter(matches).take(count).map(|row| row.id).collect()
        }
        _ => state
            .sessions_between(first..=Uuid::max())
            .filter(matches)
            .take(PAGE_SESSIONS_MAX + 1)
            .map(|row| row.id)
            .collect(),
    }
}

impl Api {
    pub(crate) async fn list_sessions(
        &self,
        caller: Authorized<Operate>,
        request: ListSessionsRequest,
    ) -> Result<ListSessionsResponse, ApiError> {
        // `prepare_read` waits until this node's copy of the replicated state is up to date.
        self.prepare_read(None).await?;
        if let Some(invalid) = request.states.iter().find(|status| {
            *status != FOUND_STATUS && !SessionState::ALL.map(SessionState::as_str).contains(&status.as_str())
        }) {
            let advice = format!(
                "use one of {}, {FOUND_STATUS}",
                SessionState::ALL.map(SessionState::as_str).join(", ")
            );
            return Err(Rejected::bad_argument(
                "states",
                format!("{invalid:?} is not a valid session state"),
                advice,
            )
            .into());
        }
        check_stages(&request)?;
        self.check_project_permission(&caller, &request.project)?;
        if asks_for_similar(&request) {
            return Box::pin(self.list_similar_sessions(caller, request)).await;
        }
        self.await_final_reports(|state| {
            let since = crate::convert::id::now().minus(FINAL_REPORT_TIMEOUT.as_secs() * 1000);
            state.sessions_active_since(since).any(|row| is_final_report_imminent(row, state))
        })
        .await;
        let mut response = ListSessionsResponse::default();
        let first = request.page_token.parse().unwrap_or_default();
        let (mut candidates, omitted_found_count) = self.candidates(&caller, &request, first).await?;
        response.more_found = u32::try_from(omitted_found_count).unwrap_or(u32::MAX);
        let mut found_count = 0;
        let mut row_count = 0;
        let mut bytes = 0;
        for (id, excerpt) in candidates.split_off(&first) {
            if row_count + found_count == PAGE_SESSIONS_MAX
                || found_count == PAGE_FOUND_MAX
                || bytes > PAGE_BYTES_MAX
            {
                response.next_page_token = id.to_string();
                break;
            }
            let mut row = self.raft.read(|state| state.session(id).cloned());
            if row.is_none() {
                row = self.sessions.rebuild_row_from_store(id).await?;
                found_count += 1;
            } else {
                row_count += 1;
            }
            let Some(row) = row.filter(|row| self.may_list(&caller, row)) else { continue };
            let mut session =
                Session { excerpt, ..self.raft.read(|state| session_for(caller.actor(), &row, state)) };
            if is_selected(&request, &session) {
                self.add_preview_links(&mut session);
                bytes += prost::Message::encoded_len(&session);
                response.sessions.push(session);
            }
        }
        Ok(response)
    }

    /// Waits briefly while `is_pending` returns true. A session's final report arrives shortly after the session ends. Without
    /// this wait, a client that has just seen the session end would get outdated details.
    async fn await_final_reports(&self, is_pending: impl Fn(&State) -> bool) {
        let reports_arrived = async {
            while self.raft.read(&is_pending) {
                tokio::time::sleep(FINAL_REPORT_TIMEOUT / 50).await;
            }
        };
        tokio::time::timeout(FINAL_REPORT_TIMEOUT, reports_arrived).await.ok();
    }

    /// Returns the ids of the sessions that might match the request, for more than a page from `first` on.
    /// For a text search, each id comes with an excerpt of the
    /// matching text. Also returns how many found sessions were left out: an unfiltered listing omits them all if there are more
    /// than [`PAGE_FOUND_MAX`].
    async fn candidates(
        &self,
        caller: &Authorized<Operate>,
        request: &ListSessionsRequest,
        first: Uuid,
    ) -> Result<(BTreeMap<Uuid, String>, usize), ApiError> {
        if !request.search.trim().is_empty() {
            let hits =
                self.sessions.initialized_store().await?.search(&request.search, SEARCH_HITS_MAX).await?;
            return Ok((
                hits.into_iter().filter_map(|hit| Some((hit.scope.parse().ok()?, hit.excerpt))).collect(),
                0,
            ));
        }
        let (mut ids, mut omitted_found_count) = (Vec::new(), 0);
        let found = || self.sessions.found_ids(first..=Uuid::max(), PAGE_FOUND_MAX + 1);
        if request.states.iter().any(|status| status == FOUND_STATUS) {
            ids = found().await?;
        } else if request.states.is_empty() {
            let count_or_list = async {
                Ok::<_, ApiError>(match self.sessions.found_count().await? {
                    1..=PAGE_FOUND_MAX => (0, found().await?),
                    count => (count, Vec::new()),
                })
            };
            if let Ok(Ok(answer)) = tokio::time::timeout(STORE_TIMEOUT, Box::pin(count_or_list)).await {
                (omitted_found_count, ids) = answer;
            }
        }
        self.raft.read(|state| ids.extend(matching_rows(state, caller, request, first)));
        Ok((ids.into_iter().map(|id| (id, String::new())).collect(), omitted_found_count))
    }

    pub(crate) async fn get_session(
        &self,
        caller: Authorized<Operate>,
        mut request: GetSessionRequest,
    ) -> Result<GetSessionResponse, ApiError> {
        self.prepare_read(None).await?;
        if !request.session_or_task.is_empty() {
            let name = request.session_or_task;
            let attempt = self.raft.read(|state| leading_attempt(state, &caller, &name).map(|row| row.id));
            request.session = attempt.map_or(name, |id| id.to_string());
        }
        self.await_final_reports(|state| {
            resolve(state, &request.session).is_ok_and(|row| is_final_report_imminent(row, state))
        })
        .await;
        let row = match self.raft.read(|state| resolve_task(state, &caller, &request.session).cloned()) {
            Err(error) if error.code == Code::SessionNotFound => {
                Box::pin(self.sessions.find(&request.session)).await?.ok_or(error)?
            }
            result => result?,
        };
        self.raft.read(|state| caller.require_permission(state, Some(&row.project)))?;
        let notice = Box::pin(self.sessions.confirm_resting(&row)).await;
        let mut session = self.raft.read(|state| session_for(caller.actor(), &row, state));
        if let Some(notice) = notice {
            let missing = &mut session.summary.get_or_insert_default().missing;
            *missing = if missing.is_empty() { notice } else { format!("{missing}; {notice}") };
        }
        self.add_preview_links(&mut session);
        Ok(GetSessionResponse { session: Some(session) })
    }

    pub(crate) async fn adopt_session(
        &self,
        caller: Authorized<Operate>,
        request: AdoptSessionRequest,
    ) -> Result<AdoptSessionResponse, ApiError> {
        let id = parse_session_id(&request.session_id)?;
        let mut adoption = Box::pin(self.sessions.adoption_by_person(id))
            .await?
            .ok_or_else(|| not_found(&request.session_id))?;
        // An imported session has the placeholder `System` as its creator. The user who adopts it becomes the creator.
        if adoption.session.created_by == Actor::System {
            adoption.session.created_by = caller.actor().clone();
        }
        let respond = |state: &State, _: &_| {
            Some(AdoptSessionResponse {
                session: Some(session_for(caller.actor(), state.session(id)?, state)),
            })
        };
        self.propose_and_respond(&caller, &request.request_id, Ok(Command::AdoptSession(adoption)), respond)
            .await
    }

    pub(crate) async fn move_session(
        &self,
        caller: Authorized<Operate>,
        request: MoveSessionRequest,
    ) -> Result<MoveSessionResponse, ApiError> {
        let MoveSessionRequest { host, accept_loss, .. } = request;
        let session = self.session_id(&caller, &request.session_id).await?;
        let may_move = |state: &State| {
            state.session(session).is_some_and(|row| caller.is_allowed(state, Some(&row.project)))
        };
        if !accept_loss && self.raft.read(may_move) {
            self.checkpoint_before_leaving(caller.actor(), vec![session]).await;
        }
        let command = Command::MoveSession(MoveSession { session, host, accept_loss });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(MoveSessionResponse {})
        })
        .await
    }

    pub(crate) async fn delete_session(
        &self,
        caller: Authorized<Operate>,
        request: DeleteSessionRequest,
    ) -> Result<DeleteSessionResponse, ApiError> {
        let session = self.session_id(&caller, &request.session_id).await?;
        if !request.abandon_pull_request {
            self.confirm_state_is_current().await?;
            self.raft.read(|state| super::publishing::refuse_to_abandon(state, &caller, session))?;
        }
        let command = Command::DeleteSession(DeleteSession { session });
        self.propose_and_respond(&caller, &request.request_id, Ok(command), |_, _| {
            Some(DeleteSessionResponse {})
        })
        .await
    }

    /// Passes a user's request to the store. Users may read all data of their projects, but may write only the content from which
    /// a new session starts.
    pub(crate) async fn use_store(
        &self,
        caller: Authorized<Operate>,
        request: StoreRequest,
    ) -> Result<StoreResponse, ApiError> {
        // A node is quarantined, and serves nothing, while its replicated state differs from that of the majority.
        self.check_not_quarantined()?;
        let key = request.key.clone().unwrap_or_default();
        let is_read = matches!(request.verb, Some(Verb::Read(_) | Verb::List(_)));
        let is_image = key.scope.starts_with(names::IMAGE_PREFIX);
        if !is_image {
            self.require_scope(&caller, &key.scope, is_read).await?;
        } else if is_read {
            Box::pin(self.require_image(&caller, &key.scope)).await?;
        }
        let is_new_session = |id| self.raft.read(|state| state.session(id).is_none());
        // A project's sessions share three kinds of file: git packs; history files, which record the commits in those packs; and
        // people's settings for coding agents.
        let is_shared_file = [names::PACK, names::HISTORY, names::SETTINGS_PREFIX]
            .iter()
            .any(|kind| key.file.starts_with(kind));
        // Epoch 0 holds what exists before the first start.
        let may_write = key.epoch == 0
            && (key.scope.starts_with(names::UPLOAD_PREFIX)
                || (key.scope.starts_with(names::PROJECT) && is_shared_file)
                || key.scope.parse().is_ok_and(is_new_session));
        match &request.verb {
            Some(Verb::Append(data)) if is_image => {
                let end = request.offset.saturating_add(data.len() as u64).max(request.total);
                crate::sessions::images::check_upload(&key, end, self.clock.now())?;
                Box::pin(self.sessions.claim_image(&key.scope, caller.actor())).await?;
            }
            Some(Verb::Append(_)) if may_write && key.scope.parse::<Uuid>().is_ok() => {
                self.claim_import(caller.actor(), &key.scope).await?;
            }
            Some(Verb::Append(_)) if may_write => {}
            Some(Verb::Append(_) | Verb::Discard(_)) => {
                return Err(ApiError::Denied("only the hosts that run a session may write to it".into()));
            }
            _ => {}
        }
        self.sessions.call(request).await
    }

    async fn require_image(&self, caller: &Authorized<Operate>, scope: &str) -> Result<(), ApiError> {
        if self.raft.read(|state| caller.is_allowed(state, None)) {
            return Ok(());
        }
        let owners = self.sessions.image_owners(scope).await?;
        let is_developer =
            |project: &str| self.raft.read(|state| caller.is_allowed_in_project_named(state, project));
        if owners.is_uploader(caller.actor()) || owners.is_open_to(is_developer) {
            return Ok(());
        }
        let message = "this image belongs to no project in which you are a developer";
        Err(Rejected::new(Code::NotAllowed, message, "ask an admin for that role in the image's project")
            .into())
    }

    /// Binds the scope of an import to the first person who writes to it. The store takes the same bytes again and refuses others,
    /// through whichever node they come.
    async fn claim_import(&self, person: &Actor, scope: &str) -> Result<(), ApiError> {
        // Hashes have one length, so none is the beginning of another.
        let claim = Verb::Append(names::with_content_hash("", person.to_string().as_bytes()).into());
        match remote::call_store(&self.sessions, &names::object(scope, names::IMPORTER), 0, claim).await {
            Err(ApiError::Store(stratavore_store::Error::Conflict(_))) => {
                Err(ApiError::Denied("somebody else has begun this import".into()))
            }
            other => other.map(drop),
        }
    }

    /// Checks that the caller has the `Operate` permission in the project that owns this scope of the store. `is_read` is true
    /// for a read or a listing.
    pub(super) async fn require_scope(
        &self,
        caller: &Authorized<Operate>,
        scope: &str,
        is_read: bool,
    ) -> Result<(), ApiError> {
        // A seed needs no check, since its name is random and only users with the `Operate` permission in its project can see
        // that name. A caller who has `Operate` in all projects (`None`) needs no check either.
        if scope.starts_with(names::UPLOAD_PREFIX) || self.raft.read(|state| caller.is_allowed(state, None)) {
            return Ok(());
        }
        self.confirm_state_is_current().await?;
        let mut project = scope.strip_prefix(names::PROJECT).and_then(|name| name.parse().ok());
        if let Ok(id) = scope.parse() {
            project = self.raft.read(|state| state.session(id).map(|row| row.project.clone()));
            if project.is_none() {
                project = self.sessions.rebuild_row_from_store(id).await?.map(|row| row.project);
            }
            // A session that is being imported has no project yet. `claim_import` guards it.
            if project.is_none() && !is_read {
                return Ok(());
            }
        }
        Ok(self.raft.read(|state| caller.require_permission(state, project.as_ref()))?)
    }
}
