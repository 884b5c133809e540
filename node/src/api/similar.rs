//! Answers `ListSessions` when it asks for the sessions that are like a session or a text.

use std::collections::HashSet;

use stratavore_model::{Rejected, SessionRecord};
use stratavore_proto::v1::{GetSessionRequest, ListSessionsRequest, ListSessionsResponse, Ranking};
use stratavore_store::Store;

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::api::sessions::is_selected;
use crate::error::ApiError;
use crate::persons::session_for;

const SESSIONS_MAX: usize = 20;
/// The most sessions without a row that one request reads from the store, to learn their project.
const STORE_READS_MAX: usize = 200;

/// Whether the request asks for similar sessions.
pub(super) fn asks_for_similar(request: &ListSessionsRequest) -> bool {
    !request.like_session.is_empty() || !request.like_text.is_empty()
}

impl Api {
    pub(super) async fn list_similar_sessions(
        &self,
        caller: Authorized<Operate>,
        request: ListSessionsRequest,
    ) -> Result<ListSessionsResponse, ApiError> {
        let exclusive = [&request.like_session, &request.like_text, &request.search, &request.page_token];
        if exclusive.iter().filter(|field| !field.is_empty()).count() > 1 {
            let message = "like_session, like_text, search and page_token exclude each other";
            return Err(Rejected::bad_argument("like_text", message, "give one of them").into());
        }
        let store = self.sessions.initialized_store().await?;
        let mut ranking = Ranking::default();
        if !store.await_index().await {
            ranking
                .notes
                .push("this node has not yet indexed all conversations, so some may be missing".into());
        }
        let (own_id, text) = self.text_to_compare(&caller, store, &request).await?;
        let mut scores = self.score(&caller, store, &text, own_id.as_deref(), &mut ranking).await?;
        scores.retain(|(id, score)| *score > 0.0 && Some(id) != own_id.as_ref());
        scores.sort_unstable_by(|one, other| other.1.total_cmp(&one.1).then_with(|| one.0.cmp(&other.0)));

        let (mut sessions, mut store_reads) = (Vec::new(), 0);
        for (id, score) in scores {
            let Ok(uuid) = id.parse() else { continue };
            let mut row = self.raft.read(|state| state.session(uuid).cloned());
            if row.is_none() {
                store_reads += 1;
                if store_reads <= STORE_READS_MAX {
                    row = self.sessions.rebuild_row_from_store(uuid).await?;
                }
            }
            let Some(row) = row.filter(|row| self.may_list(&caller, row)) else { continue };
            let session = self.raft.read(|state| session_for(caller.actor(), &row, state));
            if is_selected(&request, &session) {
                ranking.percent.insert(id, (score.min(1.0) * 100.0).round() as u32);
                sessions.push(session);
            }
            if sessions.len() == SESSIONS_MAX {
                break;
            }
        }
        if store_reads > STORE_READS_MAX {
            ranking.notes.push(format!(
                "of the cluster's sessions in the state found, only the {STORE_READS_MAX} most similar were considered"
            ));
        }
        Ok(ListSessionsResponse { sessions, ranking: Some(ranking), ..Default::default() })
    }

    pub(super) fn may_list(&self, caller: &Authorized<Operate>, row: &SessionRecord) -> bool {
        !row.deleted && self.raft.read(|state| caller.is_allowed(state, Some(&row.project)))
    }

    /// Returns the text, and the id of the session that it is from.
    async fn text_to_compare(
        &self,
        caller: &Authorized<Operate>,
        store: &Store,
        request: &ListSessionsRequest,
    ) -> Result<(Option<String>, String), ApiError> {
        let has_words = |text: &str| text.contains(char::is_alphanumeric);
        if request.like_session.is_empty() {
            if !has_words(&request.like_text) {
                let advice = "describe what the sessions are about";
                return Err(Rejected::bad_argument("like_text", "the text has no words", advice).into());
            }
            return Ok((None, request.like_text.clone()));
        }
        let wanted = GetSessionRequest { session: request.like_session.clone(), ..Default::default() };
        let session = self.get_session(caller.clone(), wanted).await?.session.unwrap_or_default();
        let text = store.sample_text(&session.id).await?;
        if !has_words(&text) {
            let message = format!("session {} has no conversation to compare yet", session.name);
            let advice = "wait until it has said something, or give a text instead";
            return Err(Rejected::bad_argument("like_session", message, advice).into());
        }
        Ok((Some(session.id), text))
    }

    /// Scores sessions of all projects, by meaning if that is possible. Writes into `ranking` how it did that.
    async fn score(
        &self,
        caller: &Authorized<Operate>,
        store: &Store,
        text: &str,
        own_id: Option<&str>,
        ranking: &mut Ranking,
    ) -> Result<Vec<(String, f64)>, ApiError> {
        // Scores and notes depend only on these sessions, so that they say nothing about the words of other projects.
        let sees_all = self.raft.read(|state| caller.is_allowed(state, None));
        let mut visible = HashSet::new();
        if !sees_all {
            crate::paged::for_each_session(&self.raft, |row, state| {
                visible.extend(caller.is_allowed(state, Some(&row.project)).then(|| row.id.to_string()));
            });
        }
        let is_visible = move |scope: &str| sees_all || visible.contains(scope);
        if self.history.has_embeddings() {
            match self.history.rank_by_meaning(text, own_id).await {
                Ok(scores) => {
                    let compared: HashSet<_> =
                        scores.iter().map(|(id, _)| id.as_str()).chain(own_id).collect();
                    let is_missing = |(scope, bytes): &(String, u64)| {
                        *bytes > 0
                            && !compared.contains(scope.as_str())
                            && is_visible(scope)
                            && scope.parse::<uuid::Uuid>().is_ok()
                    };
                    let missing = store.searchable_lengths().into_iter().filter(is_missing).count();
                    ranking.notes.extend((missing > 0).then(|| {
                        format!(
                            "sessions that have no vector yet were left out: {missing}; \
                             if that lasts, `stratavore status` says why"
                        )
                    }));
                    ranking.by = "meaning".into();
                    return Ok(scores);
                }
                Err(problem) => ranking.notes.push(format!("cannot compare by meaning: {problem}")),
            }
        }
        ranking.by = "words".into();
        Ok(store.rank_by_words(text, is_visible).await?)
    }
}
