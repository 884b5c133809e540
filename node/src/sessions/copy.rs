//! Provides the initial content of a new session in the *store*, the nodes' replicated storage for session
//! data. The content has one of two sources. The first is the session's *origin*: an upload, or the session
//! that it forks. The second is a project directory that another host has. Because the content is copied,
//! deleting one session does not affect another.
//!
//! In the store, a *scope* holds one session's data, a *journal* records its conversation and its
//! checkpoints, and *packs* hold the files (the *tree*) of those checkpoints. A `Mark` is the journal record of
//! one checkpoint. A *turn* is the agent's work on one message.

use std::collections::BTreeSet;

use bytes::Bytes;
use stratavore_journal::conversation::{self, Records, is_of_turn};
use stratavore_journal::remote::{self, PIECE_BYTES};
use stratavore_journal::{Mark, Point, Record, Why, names};
use stratavore_model::session::{self, Origin};
use stratavore_model::{Actor, Code, HostId, HostState, Rejected, SessionRecord, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{self, StoreKey, attach_response, host_stream_reply, stream_header};
use stratavore_store::Error;

use super::calls::SessionRun;
use super::{Sessions, key_of};
use crate::api::error::ApiError;
use crate::convert::id;
use crate::peer::terminal::HostRoute;

/// How many other sessions of the project, newest first, are searched for a copy of the directory.
const SIBLINGS_MAX: usize = 16;

impl Sessions {
    /// Copies the origin's conversation and checkpoints into journal 0 of `session`. Every attempt writes the
    /// same bytes, so retrying is safe.
    pub(super) async fn copy(&self, origin: &Origin, session: &SessionRecord) -> Result<(), ApiError> {
        let (scope, end) =
            (session.id.to_string(), Point { epoch: origin.end.epoch, offset: origin.end.offset });
        let key = names::journal(&scope, 0);
        let mut records = Records::until(self, &origin.scope, Some(end)).await?;
        // `out` buffers the new journal, of which `written` bytes are stored. `copied` has the names of the packs that were copied.
        let (mut out, mut written, mut copied) = (Vec::new(), 0, BTreeSet::new());
        Record::Begin(Box::default()).write(&mut out);
        // A turn's checkpoint is recorded a few lines after the turn's end, so the two are tracked separately:
        // `has_conversation` and `has_tree` say that each has been copied up to the requested turn.
        // `within_turn` is the newest checkpoint that was taken in the middle of a turn. It is copied only if no other follows it.
        let (mut has_conversation, mut has_tree, mut within_turn) = (origin.turn == Some(0), false, None);
        while !(has_conversation && has_tree)
            && let Some(record) = records.next(self).await?
        {
            match &record {
                Record::Line { .. } | Record::Said { .. } | Record::Turn(_) if !has_conversation => {
                    has_conversation =
                        matches!(record, Record::Turn(turn) if origin.turn.is_some_and(|last| turn >= last));
                    record.write(&mut out);
                }
                Record::Checkpoint(mark) if mark.why == Why::Work => within_turn = Some(mark.clone()),
                Record::Checkpoint(mark) if !has_tree => {
                    (has_tree, within_turn) = (origin.turn.is_some_and(|turn| is_of_turn(mark, turn)), None);
                    self.copy_packs(mark, &origin.scope, &scope, &mut copied).await?;
                    record.write(&mut out);
                }
                _ => {}
            }
            if out.len() >= PIECE_BYTES as usize {
                written = self.append_all(&key, written, std::mem::take(&mut out).into()).await?;
            }
        }
        if let Some(mark) = within_turn {
            self.copy_packs(&mark, &origin.scope, &scope, &mut copied).await?;
            Record::Checkpoint(mark).write(&mut out);
        }
        Record::End { cut: false, by_itself: false }.write(&mut out);
        self.append_all(&key, written, out.into()).await.map(drop)
    }

    /// Copies the packs of a checkpoint. Packs that the store has lost are skipped, which affects only a
    /// later reader of this checkpoint.
    async fn copy_packs(
        &self,
        mark: &Mark,
        from: &str,
        to: &str,
        copied: &mut BTreeSet<String>,
    ) -> Result<(), ApiError> {
        for pack in &mark.checkpoint.packs {
            // A shared pack belongs to the project, so the new session can read it where it is.
            if pack.shared || !copied.insert(pack.name.clone()) {
                continue;
            }
            let (source, target) = (names::pack(from, "", pack), names::pack(to, "", pack));
            // `secure` makes sure that a majority of nodes has the data, and returns its length. An interrupted copy continues.
            let end = self.store.secure(&key_of(source.clone())).await?;
            let mut offset = self.store.secure(&key_of(target.clone())).await?;
            while offset < end {
                let data = remote::piece(self, &source, offset, end).await?;
                offset = self.append_all(&target, offset, data).await?;
            }
        }
        Ok(())
    }

    /// Writes `data` at `offset`, in pieces, and returns the new end.
    async fn append_all(&self, key: &StoreKey, mut offset: u64, mut data: Bytes) -> Result<u64, ApiError> {
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(PIECE_BYTES as usize));
            let end = offset + piece.len() as u64;
            if remote::ask(self, key, offset, Verb::Append(piece)).await?.length < end {
                return Err(Error::Unavailable("the store has lost a part of the copy".into()).into());
            }
            offset = end;
        }
        Ok(offset)
    }

    /// Gets the project directory for a session whose host lacks it, and returns it as a checkpoint in JSON. It comes from a
    /// host that has the directory or, failing that, from the first checkpoint of another session that
    /// started there.
    pub(super) async fn borrow(&self, session_run: SessionRun) -> Result<Bytes, ApiError> {
        let (session, person) = self.current_run(session_run)?;
        let (hosts, siblings) = self.raft.read(|state| sources(state, &session, session_run.host));
        for host in hosts {
            if let Some(checkpoint) = self.request_from_host(host, &session, &person, session_run).await {
                return Ok(checkpoint);
            }
        }
        for sibling in siblings {
            let end = conversation::ends(self, &sibling).await?.pop();
            let mut records = Records::until(self, &sibling, end).await?;
            while let Some(record) = records.next(self).await? {
                let Record::Checkpoint(mark) = record else { continue };
                if mark.why != Why::Start {
                    break;
                }
                self.copy_packs(&mark, &sibling, &session.id.to_string(), &mut BTreeSet::new()).await?;
                return Ok(serde_json::to_vec(&mark.checkpoint).unwrap_or_default().into());
            }
        }
        let message = format!("workdir_missing: neither a host nor the store has {}", session.spec.workdir);
        let next = format!("send your tree along: stratavore launch {} --from .", session.project);
        Err(Rejected::new(Code::NoHost, message, next).into())
    }

    /// Asks `host` to upload its copy of the directory, and returns the resulting checkpoint.
    async fn request_from_host(
        &self,
        host: HostId,
        session: &SessionRecord,
        person: &Actor,
        session_run: SessionRun,
    ) -> Option<Bytes> {
        let (route, _) = self
            .raft
            .read(|state| HostRoute::for_host(state.host(host)?, self.node, &self.hub, &self.channels))?;
        let lend = v1::LendStream {
            session: session.id.to_string(),
            epoch: Some(id::epoch(session_run.epoch)),
            project: session.project.to_string(),
            directory: session.spec.workdir.clone(),
            person: person.to_string(),
            isolated: session.spec.isolation == stratavore_model::Isolation::User,
        };
        let (_requests, mut replies) =
            route.open(host, person, stream_header::Request::Lend(lend)).await.ok()?;
        let host_stream_reply::Reply::Attach(reply) = replies.next().await.ok()?? else { return None };
        let attach_response::Message::Output(output) = reply.message? else { return None };
        Some(output.data)
    }
}

/// Returns where the directory may be found: the hosts to ask, starting with those where a session has worked
/// in it, and the scopes of other sessions that started from it.
fn sources(state: &State, session: &SessionRecord, requesting_host: HostId) -> (Vec<HostId>, Vec<String>) {
    let mut siblings: Vec<_> = state
        .sessions()
        .filter(|other| other.project == session.project && other.spec.workdir == session.spec.workdir)
        .filter(|other| other.id != session.id && !other.summary.checkpoint.is_empty())
        .filter(|other| {
            other.spec.session.as_ref().is_some_and(|spec| spec.workspace != session::Workspace::Scratch)
        })
        .collect();
    siblings.sort_by_key(|other| std::cmp::Reverse(other.created_at));
    let worked_in_dir = siblings.iter().filter(|other| other.summary.tree == session.spec.workdir);
    let likely: BTreeSet<_> = worked_in_dir.filter_map(|other| Some(other.resume_point?.host)).collect();
    let mut hosts: Vec<_> = state
        .hosts()
        .filter(|host| host.id != requesting_host && host.state == HostState::Ready)
        .filter(|host| host.features.iter().any(|feature| feature == session::FEATURE))
        // A host that lacks the session's isolation mode would read the directory with its agent's privileges
        // instead of the user's.
        .filter(|host| session.spec.isolation.is_offered_by(host))
        .map(|host| host.id)
        .collect();
    hosts.sort_by_key(|host| !likely.contains(host));
    (hosts, siblings.iter().take(SIBLINGS_MAX).map(|other| other.id.to_string()).collect())
}
