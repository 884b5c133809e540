//! Reads *found* sessions: those that exist in the nodes' session store but have no row in the replicated
//! state, for example after a restore (rule S3 in docs/protocol.md). Their rows are rebuilt from their
//! *journals*, the records that each run of a session writes to the store.
//!
//! The store keeps a session's data in a *scope* that is named after the session's id. A journal is numbered by the *epoch* of its run.

use std::sync::Arc;

use stratavore_journal::conversation::{self, Records};
use stratavore_journal::{Begin, Record, Totals, names};
use stratavore_model::session::{ResumePoint, Summary, Workspace};
use stratavore_model::{Actor, Millis, OnDisconnect, RunnerSpec, SessionRecord, SessionSpec};
use stratavore_store::Error;
use uuid::Uuid;

use super::Sessions;
use crate::api::error::ApiError;
use crate::convert::id;

/// How much of a journal's end is read to find the latest totals, which are recorded after every turn.
const TAIL_BYTES: u64 = 256 * 1024;

impl Sessions {
    /// The sorted ids of all found sessions.
    pub(crate) async fn found_ids(&self) -> Result<Vec<Uuid>, ApiError> {
        if !self.may_hold_any() {
            return Ok(Vec::new());
        }
        let mut ids: Vec<Uuid> = self
            .initialized_store()
            .await?
            .scopes()
            .await?
            .iter()
            .filter_map(|scope| scope.parse().ok())
            .collect();
        self.raft.read(|state| ids.retain(|id| state.session(*id).is_none()));
        ids.sort_unstable();
        Ok(ids)
    }

    /// Rebuilds a session's row from its newest journal. Returns `None` if it has none, was deleted, or
    /// cannot be parsed.
    pub(crate) async fn found(&self, id: Uuid) -> Result<Option<SessionRecord>, ApiError> {
        match Box::pin(self.read_row(id)).await {
            Err(ApiError::Store(Error::Deleted | Error::Conflict(_))) => Ok(None),
            other => other,
        }
    }

    async fn read_row(&self, id: Uuid) -> Result<Option<SessionRecord>, ApiError> {
        let scope = id.to_string();
        // `ends` returns the end position of each journal, the oldest first.
        let Some(end) = conversation::ends(self, &scope).await?.pop() else { return Ok(None) };
        // The journal's first record, which describes the session.
        let mut begin = conversation::begin(self, &scope, end).await?;
        if end.epoch == 0 {
            // A client may have uploaded journal 0, so do not trust the identities in it.
            (begin.person, begin.runner, begin.host) = Default::default();
        }
        let mut tail = Records::of(&scope, vec![end]).skipping(end.offset.saturating_sub(TAIL_BYTES));
        let (mut totals, mut closed) = (Totals::default(), false);
        while let Some(record) = tail.next(self).await? {
            match record {
                Record::Totals(newer) => totals = newer,
                Record::End { .. } => closed = true,
                _ => {}
            }
        }
        Ok(build_row(id, end.epoch, begin, totals, closed))
    }
}

/// `closed` says that the journal records the end of its run. Returns `None` if the session's name or project is not valid.
fn build_row(id: Uuid, epoch: u64, begin: Begin, totals: Totals, closed: bool) -> Option<SessionRecord> {
    let Totals {
        at_ms,
        own_id,
        title,
        turns,
        last_sentence,
        input_tokens,
        output_tokens,
        cache_tokens,
        files_changed,
    } = totals;
    let Begin { agent, needs, chat, command, env, workdir, tty, isolated, .. } = begin;
    // A session of a plain command keeps running when its host loses contact with the cluster; one of an AI agent stops.
    let on_disconnect = if agent == "command" { OnDisconnect::Keep } else { OnDisconnect::Stop };
    let session =
        SessionSpec { id, agent, needs, chat, workspace: Workspace::Worktree, ..SessionSpec::default() };
    let session = Some(Box::new(session));
    let resume_point_on = |host| ResumePoint {
        epoch: id::epoch_of(names::epoch(epoch)),
        host,
        after: None,
        at: Millis(begin.at_ms),
    };
    Some(SessionRecord {
        id,
        name: begin.name.parse().ok()?,
        project: begin.project.parse().ok()?,
        spec: Arc::new(RunnerSpec {
            command,
            env,
            workdir,
            tty,
            on_disconnect,
            session,
            isolation: isolated.into(),
            ..RunnerSpec::default()
        }),
        created_by: begin.person.parse().unwrap_or(Actor::System),
        runner: begin.runner.parse().ok(),
        resume_point: begin.host.parse().ok().map(resume_point_on),
        requested_host: None,
        summary: Summary {
            own_id,
            title,
            turns,
            last_sentence,
            input_tokens,
            output_tokens,
            cache_tokens,
            files_changed,
            closed,
            ..Summary::default()
        },
        created_at: Millis(begin.created_at_ms),
        active_at: Millis(at_ms.max(begin.at_ms)),
        losses: Vec::new(),
        deleted: false,
    })
}
