//! `SessionService`: lists, moves and deletes sessions, and gives access to the session store, in which the nodes keep each session's
//! conversation and files. The service's `Tunnel` call is in `terminal.rs`.
//!
//! A "found" session exists in the store but not in the replicated state, for example after a restore; adopting it adds it to the state.
//! The store is divided into scopes: one for each session, one for each project's shared data, and seeds, which hold the uploaded files
//! of a new session.

use std::collections::BTreeMap;
use std::time::Duration;

use stratavore_journal::{Remote, names};
use stratavore_model::command::{AdoptSession, DeleteSession, MoveSession};
use stratavore_model::session::{STATES, not_found, resolve};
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
use crate::api::error::ApiError;
use crate::convert::session::{id_of, to_proto};

const PAGE_MAX: usize = 500;
/// The most found sessions in one page, since each takes three reads of the store.
const FOUND_MAX: usize = 50;
/// How long an unfiltered listing waits for the store. After that it leaves out the found sessions.
const STORE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a read waits for the final report of a session that has just ended.
const END_TIMEOUT: Duration = Duration::from_secs(2);
const HITS_MAX: usize = 1000;
const FOUND: &str = "found";

fn has_just_ended(row: &SessionRecord, state: &State) -> bool {
    row.is_being_stored(state)
        && Duration::from_millis(crate::convert::id::now().since(row.active_at)) < END_TIMEOUT
}

impl Api {
    pub(crate) async fn list_sessions(
        &self,
        who: Authorized<Operate>,
        request: ListSessionsRequest,
    ) -> Result<ListSessionsResponse, ApiError> {
        self.prepare_read(None).await?;
        if let Some(invalid) =
            request.states.iter().find(|state| *state != FOUND && !STATES.contains(&state.as_str()))
        {
            let next = format!("use one of {}, {FOUND}", STATES.join(", "));
            return Err(Rejected::bad_argument(
                "states",
                format!("{invalid:?} is not a valid session state"),
                next,
            )
            .into());
        }
        self.require_project_filter(&who, &request.project)?;
        self.await_final_reports(|state| state.sessions().any(|row| has_just_ended(row, state))).await;
        let mut response = ListSessionsResponse::default();
        let (mut candidates, more_found) = self.candidates(&request).await?;
        response.more_found = u32::try_from(more_found).unwrap_or(u32::MAX);
        let mut found = 0;
        for (id, excerpt) in candidates.split_off(&request.page_token.parse().unwrap_or_default()) {
            if response.sessions.len() == PAGE_MAX || found == FOUND_MAX {
                response.next_page_token = id.to_string();
                break;
            }
            let mut row = self.raft.read(|state| state.session(id).cloned());
            if row.is_none() {
                (row, found) = (self.sessions.found(id).await?, found + 1);
            }
            let is_shown = |row: &SessionRecord| {
                !row.deleted && self.raft.read(|state| who.may(state, Some(&row.project)))
            };
            let Some(row) = row.filter(is_shown) else { continue };
            let session = Session { excerpt, ..self.raft.read(|state| to_proto(&row, state)) };
            if (request.project.is_empty() || request.project == session.project)
                && (request.states.is_empty() || request.states.contains(&session.state))
            {
                response.sessions.push(session);
            }
        }
        Ok(response)
    }

    /// Waits briefly while `is_pending` holds. A host sends a session's final report shortly after its runner has ended, and a caller who
    /// waited for that end would otherwise see the session without it.
    async fn await_final_reports(&self, is_pending: impl Fn(&State) -> bool) {
        let closed = async {
            while self.raft.read(&is_pending) {
                tokio::time::sleep(END_TIMEOUT / 50).await;
            }
        };
        tokio::time::timeout(END_TIMEOUT, closed).await.ok();
    }

    /// Returns the ids of the sessions that may match the request, each with its search excerpt. Also returns the number of found
    /// sessions that were left out because there are too many.
    async fn candidates(
        &self,
        request: &ListSessionsRequest,
    ) -> Result<(BTreeMap<Uuid, String>, usize), ApiError> {
        if !request.search.trim().is_empty() {
            let hits = self.sessions.initialized_store().await?.search(&request.search, HITS_MAX).await?;
            return Ok((
                hits.into_iter().filter_map(|hit| Some((hit.scope.parse().ok()?, hit.excerpt))).collect(),
                0,
            ));
        }
        let (mut ids, mut more) = (Vec::new(), 0);
        if request.states.iter().any(|state| state == FOUND) {
            ids = self.sessions.found_ids().await?;
        } else if request.states.is_empty()
            && let Ok(Ok(found)) = tokio::time::timeout(STORE_TIMEOUT, self.sessions.found_ids()).await
        {
            (more, ids) = if found.len() > FOUND_MAX { (found.len(), Vec::new()) } else { (0, found) };
        }
        self.raft.read(|state| ids.extend(state.sessions().map(|session| session.id)));
        Ok((ids.into_iter().map(|id| (id, String::new())).collect(), more))
    }

    pub(crate) async fn get_session(
        &self,
        who: Authorized<Operate>,
        request: GetSessionRequest,
    ) -> Result<GetSessionResponse, ApiError> {
        self.prepare_read(None).await?;
        self.await_final_reports(|state| {
            resolve(state, &request.session).is_ok_and(|row| has_just_ended(row, state))
        })
        .await;
        let row = match self.raft.read(|state| resolve(state, &request.session).cloned()) {
            Err(unknown) if unknown.code == Code::SessionNotFound => {
                self.lookup_found_session(&request.session).await?.ok_or(unknown)?
            }
            known => known?,
        };
        self.raft.read(|state| who.require(state, Some(&row.project)))?;
        Ok(GetSessionResponse { session: Some(self.raft.read(|state| to_proto(&row, state))) })
    }

    /// Looks a found session up by a unique prefix of its id, or by its name if there are at most [`FOUND_MAX`] found sessions.
    async fn lookup_found_session(&self, text: &str) -> Result<Option<SessionRecord>, ApiError> {
        let ids = self.sessions.found_ids().await?;
        let with_prefix: Vec<_> =
            ids.iter().filter(|id| !text.is_empty() && id.to_string().starts_with(text)).collect();
        if let [only] = with_prefix[..] {
            return self.sessions.found(*only).await;
        }
        let mut named = Vec::new();
        if ids.len() <= FOUND_MAX {
            for id in ids {
                named.extend(self.sessions.found(id).await?.filter(|row| row.name.as_str() == text));
            }
        }
        Ok(named.into_iter().max_by_key(|row| row.active_at))
    }

    pub(crate) async fn adopt_session(
        &self,
        who: Authorized<Operate>,
        request: AdoptSessionRequest,
    ) -> Result<AdoptSessionResponse, ApiError> {
        let id = id_of(&request.session_id)?;
        let mut session = self.sessions.found(id).await?.ok_or_else(|| not_found(&request.session_id))?;
        // An imported session names no creator.
        if session.created_by == Actor::System {
            session.created_by = who.actor().clone();
        }
        let respond = |state: &State, _: &_| {
            Some(AdoptSessionResponse { session: Some(to_proto(state.session(id)?, state)) })
        };
        self.mutate(
            &who,
            &request.request_id,
            Ok(Command::AdoptSession(Box::new(AdoptSession { session }))),
            respond,
        )
        .await
    }

    pub(crate) async fn move_session(
        &self,
        who: Authorized<Operate>,
        request: MoveSessionRequest,
    ) -> Result<MoveSessionResponse, ApiError> {
        let command =
            Command::MoveSession(MoveSession { session: id_of(&request.session_id)?, host: request.host });
        self.mutate(&who, &request.request_id, self.if_finalized(command), |_, _| {
            Some(MoveSessionResponse {})
        })
        .await
    }

    pub(crate) async fn delete_session(
        &self,
        who: Authorized<Operate>,
        request: DeleteSessionRequest,
    ) -> Result<DeleteSessionResponse, ApiError> {
        let command = Command::DeleteSession(DeleteSession { session: id_of(&request.session_id)? });
        self.mutate(&who, &request.request_id, self.if_finalized(command), |_, _| {
            Some(DeleteSessionResponse {})
        })
        .await
    }

    /// Passes a user's request to the store. Users may read everything of their projects, but may write only the initial content of a new
    /// session.
    pub(crate) async fn use_store(
        &self,
        who: Authorized<Operate>,
        request: StoreRequest,
    ) -> Result<StoreResponse, ApiError> {
        self.check_not_quarantined()?;
        let key = request.key.clone().unwrap_or_default();
        let reads = matches!(request.verb, Some(Verb::Read(_) | Verb::List(_)));
        self.require_scope(&who, &key.scope, reads).await?;
        let is_new = |id| self.raft.read(|state| state.session(id).is_none());
        let is_shared =
            [names::PACK, names::HISTORY, names::HOME].iter().any(|kind| key.file.starts_with(kind));
        let may_write = key.epoch == 0
            && (key.scope.starts_with(names::SEED)
                || (key.scope.starts_with(names::PROJECT) && is_shared)
                || key.scope.parse().is_ok_and(is_new));
        match request.verb {
            Some(Verb::Append(_)) if may_write => {}
            Some(Verb::Append(_) | Verb::Discard(_)) => {
                return Err(ApiError::Denied("only its hosts write to a session".into()));
            }
            _ => {}
        }
        self.sessions.call(request).await
    }

    /// Checks that the caller has permission in the project to which a scope of the store belongs. `reads` is true for a read or a
    /// listing.
    pub(super) async fn require_scope(
        &self,
        who: &Authorized<Operate>,
        scope: &str,
        reads: bool,
    ) -> Result<(), ApiError> {
        // A seed needs no check, since its name is random and only developers of its project can see that name.
        if scope.starts_with(names::SEED) || self.raft.read(|state| who.may(state, None)) {
            return Ok(());
        }
        self.confirm_read().await?;
        let mut project = scope.strip_prefix(names::PROJECT).and_then(|name| name.parse().ok());
        if let Ok(id) = scope.parse() {
            project = self.raft.read(|state| state.session(id).map(|row| row.project.clone()));
            if project.is_none() {
                project = self.sessions.found(id).await?.map(|row| row.project);
            }
            // A session that is being imported has no project yet.
            if project.is_none() && !reads {
                return Ok(());
            }
        }
        Ok(self.raft.read(|state| who.require(state, project.as_ref()))?)
    }

    /// Returns the command, or an error while the cluster's version is too old for sessions.
    pub(super) fn if_finalized(&self, command: Command) -> Result<Command, Rejected> {
        self.raft.read(crate::sessions::check_version).map(|()| command)
    }
}
