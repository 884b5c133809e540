//! A new session's initial content: a copy of its origin, or of a directory that another host has. It is a copy, so that deleting one
//! session takes nothing from another.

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

/// How many of the project's sessions are searched for a first tree, newest first.
const SIBLINGS_MAX: usize = 16;

impl Sessions {
    /// Writes the origin's conversation as epoch 0 of the session. The bytes are the same at each attempt.
    pub(super) async fn copy(&self, origin: &Origin, session: &SessionRecord) -> Result<(), ApiError> {
        let (scope, end) =
            (session.id.to_string(), Point { epoch: origin.end.epoch, offset: origin.end.offset });
        let key = names::journal(&scope, 0);
        let mut records = Records::until(self, &origin.scope, Some(end)).await?;
        let (mut out, mut written, mut copied) = (Vec::new(), 0, BTreeSet::new());
        Record::Begin(Box::default()).write(&mut out);
        // A turn's tree is recorded a few lines after the turn's end.
        let (mut said_all, mut has_tree, mut within_turn) = (origin.turn == Some(0), false, None);
        while !(said_all && has_tree)
            && let Some(record) = records.next(self).await?
        {
            match &record {
                Record::Line { .. } | Record::Said { .. } | Record::Turn(_) if !said_all => {
                    said_all =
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

    /// Packs that the store has lost are skipped: that only affects a reader that needs this very checkpoint.
    async fn copy_packs(
        &self,
        mark: &Mark,
        from: &str,
        to: &str,
        copied: &mut BTreeSet<String>,
    ) -> Result<(), ApiError> {
        for pack in &mark.checkpoint.packs {
            if pack.shared || !copied.insert(pack.name.clone()) {
                continue;
            }
            let (source, target) = (names::pack(from, "", pack), names::pack(to, "", pack));
            let end = self.store.secure(&key_of(source.clone())).await?;
            let mut offset = self.store.secure(&key_of(target.clone())).await?;
            while offset < end {
                let data = remote::piece(self, &source, offset, end).await?;
                offset = self.append_all(&target, offset, data).await?;
            }
        }
        Ok(())
    }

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

    /// A checkpoint, as JSON, of the directory that a session run's host lacks: from a host that has it, else as another session found
    /// it.
    pub(super) async fn borrow(&self, session_run: SessionRun) -> Result<Bytes, ApiError> {
        let (session, person) = self.placed(session_run)?;
        let (hosts, siblings) = self.raft.read(|state| sources(state, &session, session_run.host));
        for host in hosts {
            if let Some(checkpoint) = self.lent(host, &session, &person, session_run).await {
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
        let message = format!("workdir_missing: no host has {}, nor has the store", session.spec.workdir);
        let next = format!("send your tree along: stratavore launch {} --from .", session.project);
        Err(Rejected::new(Code::NoHost, message, next).into())
    }

    async fn lent(
        &self,
        host: HostId,
        session: &SessionRecord,
        person: &Actor,
        session_run: SessionRun,
    ) -> Option<Bytes> {
        let (way, _) =
            self.raft.read(|state| HostRoute::to(state.host(host)?, self.node, &self.hub, &self.channels))?;
        let lend = v1::LendStream {
            session: session.id.to_string(),
            epoch: Some(id::epoch(session_run.epoch)),
            project: session.project.to_string(),
            directory: session.spec.workdir.clone(),
            person: person.to_string(),
            isolated: session.spec.isolation == stratavore_model::Isolation::User,
        };
        let (_up, mut down) = way.open(host, person, stream_header::Request::Lend(lend)).await.ok()?;
        let host_stream_reply::Reply::Attach(reply) = down.next().await.ok()?? else { return None };
        let attach_response::Message::Output(output) = reply.message? else { return None };
        Some(output.data)
    }
}

/// The hosts to ask, starting with those on which a session has worked in the directory; and the scopes of the sessions that began
/// there.
fn sources(state: &State, session: &SessionRecord, asker: HostId) -> (Vec<HostId>, Vec<String>) {
    let mut siblings: Vec<_> = state
        .sessions()
        .filter(|other| other.project == session.project && other.spec.workdir == session.spec.workdir)
        .filter(|other| other.id != session.id && !other.summary.checkpoint.is_empty())
        .filter(|other| {
            other.spec.session.as_ref().is_some_and(|spec| spec.workspace != session::Workspace::Scratch)
        })
        .collect();
    siblings.sort_by_key(|other| std::cmp::Reverse(other.created_at));
    let in_place = siblings.iter().filter(|other| other.summary.tree == session.spec.workdir);
    let likely: BTreeSet<_> = in_place.filter_map(|other| Some(other.joint?.host)).collect();
    let mut hosts: Vec<_> = state
        .hosts()
        .filter(|host| host.id != asker && host.state == HostState::Ready)
        .filter(|host| host.features.iter().any(|feature| feature == session::FEATURE))
        // Any other host would read the directory with its agent's rights.
        .filter(|host| session.spec.isolation.is_offered_by(host))
        .map(|host| host.id)
        .collect();
    hosts.sort_by_key(|host| !likely.contains(host));
    (hosts, siblings.iter().take(SIBLINGS_MAX).map(|other| other.id.to_string()).collect())
}
