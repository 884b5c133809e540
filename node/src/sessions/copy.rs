//! Provides the initial content of a new coding-agent session in the store. The content comes from one of two sources:
//!
//! - The session's *origin*: files that a user has uploaded, or the session of which the new session is a fork.
//! - The project's directory on another host, if the session's own host does not have that directory.
//!
//! The content is copied, so deleting one session does not affect another.
//!
//! In the store, a *scope* holds one session's data. A `CheckpointRecord` is the journal record of one checkpoint, and packs hold
//! the checkpoint's files.

use std::collections::BTreeSet;

use bytes::Bytes;
use stratavore_checkpoint::Checkpoint;
use stratavore_journal::conversation::{self, Records, covers_turn};
use stratavore_journal::handing_on::Source;
use stratavore_journal::publishing::{Statement, TurnKind, TurnReport};
use stratavore_journal::remote::{self, PIECE_BYTES};
use stratavore_journal::{CheckpointReason, Point, Record, names};
use stratavore_model::session::{self, Origin};
use stratavore_model::{Actor, Code, HostId, HostState, Rejected, SessionRecord, State};
use stratavore_proto::v1::store_request::Verb;
use stratavore_proto::v1::{self, StoreKey, attach_response, host_stream_reply, stream_header};
use stratavore_store::Error;
use uuid::Uuid;

use super::calls::SessionRun;
use super::{Sessions, store_key_from_proto};
use crate::convert::id;
use crate::error::ApiError;
use crate::peer::terminal::HostRoute;

/// A *sibling* is another session with the same project and directory. At most this many siblings, newest first, are searched for
/// a copy of that directory.
const SIBLINGS_MAX: usize = 16;

impl Sessions {
    /// Stores the first files of `session` as a new upload, since its own is deleted once it has started. `origin` is where they
    /// are until then.
    pub(crate) async fn upload_again(
        &self,
        session: Uuid,
        origin: Option<Origin>,
        last_turn: Option<u32>,
    ) -> Result<v1::SessionOrigin, ApiError> {
        let (scope, end) = if let Some(Origin { scope, end, .. }) = origin {
            (scope, end)
        } else {
            let scope = session.to_string();
            let ends = conversation::journal_ends(self, &scope).await?;
            let Some(first) = ends.into_iter().find(|end| end.epoch == 0) else {
                let message = "the store no longer has the files with which that task began";
                return Err(Rejected::bad_argument(
                    "retry_of",
                    message,
                    "start it again with `stratavore run`",
                )
                .into());
            };
            (scope, session::JournalPosition { epoch: 0, offset: first.offset })
        };
        let upload = format!("{}{}", names::UPLOAD_PREFIX, Uuid::now_v7());
        let offset = self.copy_origin(&Origin { scope, end, turn: last_turn }, upload.clone()).await?;
        Ok(v1::SessionOrigin { scope: upload, epoch: 0, offset, turn: None })
    }

    /// Copies the origin's conversation and checkpoints into journal 0 of `scope`, and returns the length of that. Journal 0
    /// precedes the journals of a session's runs. Every attempt writes the same bytes, so retrying is safe.
    pub(super) async fn copy_origin(&self, origin: &Origin, scope: String) -> Result<u64, ApiError> {
        // `end` is the position in the origin's journals up to which they are copied.
        let end = Point { epoch: origin.end.epoch, offset: origin.end.offset };
        let key = names::journal(&scope, 0);
        let mut records = Records::until(self, &origin.scope, Some(end)).await?;
        // `buffer` holds the part of the new journal that is not stored yet.
        let (mut buffer, mut stored_bytes, mut copied_pack_names) = (Vec::new(), 0, BTreeSet::new());
        Record::Begin(Box::default()).write(&mut buffer);
        // An upload can come from a runner, which must not choose its base or its results (rule G9).
        let copies_change = !origin.scope.starts_with(names::UPLOAD_PREFIX);
        // `origin.turn`, if set, is the last turn to copy. A turn's checkpoint comes a few records after the turn's end, so the
        // loop finishes copying the conversation before it finishes copying the tree. `is_conversation_done` and `is_tree_done`
        // track the two separately.
        //
        // `mid_turn_checkpoint` is the newest checkpoint that was taken during a turn (reason `Work`). It is copied only if no
        // other checkpoint follows it.
        let (mut is_conversation_done, mut is_tree_done, mut mid_turn_checkpoint) =
            (origin.turn == Some(0), false, None);
        let mut warnings = Box::<Source>::default();
        while !(is_conversation_done && is_tree_done)
            && let Some(record) = records.next(self).await?
        {
            if copies_change && !is_tree_done {
                warnings.see(&record);
            }
            match &record {
                // These records make up the conversation: a raw transcript line, a message for display, and the end of a turn.
                Record::Line { .. } | Record::Said { .. } | Record::Turn(_) if !is_conversation_done => {
                    is_conversation_done =
                        matches!(record, Record::Turn(turn) if origin.turn.is_some_and(|last| turn >= last));
                    record.write(&mut buffer);
                }
                // An upload can come from a runner, which must not choose where tokens go.
                Record::Pinned(_) if !origin.scope.starts_with(names::UPLOAD_PREFIX) => {
                    record.write(&mut buffer)
                }
                Record::Checkpoint(checkpoint_record) if checkpoint_record.why == CheckpointReason::Work => {
                    mid_turn_checkpoint = Some(checkpoint_record.clone())
                }
                Record::Checkpoint(checkpoint_record) if !is_tree_done => {
                    (is_tree_done, mid_turn_checkpoint) =
                        (origin.turn.is_some_and(|turn| covers_turn(checkpoint_record, turn)), None);
                    self.copy_packs(
                        &checkpoint_record.checkpoint,
                        &origin.scope,
                        &scope,
                        &mut copied_pack_names,
                    )
                    .await?;
                    record.write(&mut buffer);
                }
                _ if copies_change && !is_tree_done => {
                    part_of_change(record).iter().for_each(|part| part.write(&mut buffer))
                }
                _ => {}
            }
            if buffer.len() >= PIECE_BYTES as usize {
                stored_bytes =
                    self.append_all(&key, stored_bytes, std::mem::take(&mut buffer).into()).await?;
            }
        }
        if let Some(checkpoint_record) = mid_turn_checkpoint {
            self.copy_packs(&checkpoint_record.checkpoint, &origin.scope, &scope, &mut copied_pack_names)
                .await?;
            Record::Checkpoint(checkpoint_record).write(&mut buffer);
        }
        for record in self.raft.read(|state| warning_records(state, origin, &warnings)) {
            record.write(&mut buffer);
        }
        // The flags say how a run's coding agent ended: stopped during a turn (`cut`), or exited on its own (`by_itself`). No
        // coding agent has run for this journal, so both are false.
        Record::End { cut: false, by_itself: false }.write(&mut buffer);
        self.append_all(&key, stored_bytes, buffer.into()).await
    }

    /// Copies the packs of a checkpoint from one scope to another. A pack that the store has lost is skipped. The missing pack
    /// causes an error only if someone later reads this checkpoint.
    pub(super) async fn copy_packs(
        &self,
        checkpoint: &Checkpoint,
        from_scope: &str,
        to_scope: &str,
        copied_pack_names: &mut BTreeSet<String>,
    ) -> Result<(), ApiError> {
        for pack in &checkpoint.packs {
            // A shared pack belongs to the project, so the new session can read it where it is.
            if pack.shared || !copied_pack_names.insert(names::pack("", "", pack).file) {
                continue;
            }
            // `names::pack` uses the project's name only for a shared pack, and this pack is not shared.
            let project = "";
            let (source, target) =
                (names::pack(from_scope, project, pack), names::pack(to_scope, project, pack));
            self.copy_object(&source, &target).await?;
        }
        Ok(())
    }

    pub(crate) async fn copy_object(&self, source: &StoreKey, target: &StoreKey) -> Result<(), ApiError> {
        // These two calls only serve to get the lengths of the source and the target. The nodes' replicas of an object can
        // differ in length, so `replicate_longest_copy` writes the longest one it finds to a majority and returns its length.
        let end = self.store.replicate_longest_copy(&store_key_from_proto(source.clone())).await?;
        let mut offset = self.store.replicate_longest_copy(&store_key_from_proto(target.clone())).await?;
        // Starting at the target's length resumes an earlier attempt that was interrupted.
        while offset < end {
            let data = remote::read_piece(self, source, offset, end).await?;
            offset = self.append_all(target, offset, data).await?;
        }
        Ok(())
    }

    /// Writes `data` at `offset`, in pieces, and returns the new end.
    pub(super) async fn append_all(
        &self,
        key: &StoreKey,
        mut offset: u64,
        mut data: Bytes,
    ) -> Result<u64, ApiError> {
        while !data.is_empty() {
            let piece = data.split_to(data.len().min(PIECE_BYTES as usize));
            let end = offset + piece.len() as u64;
            if remote::call_store(self, key, offset, Verb::Append(piece)).await?.length < end {
                return Err(Error::Unavailable("the store has lost a part of the copy".into()).into());
            }
            offset = end;
        }
        Ok(offset)
    }

    /// Gets the project's directory for a session whose host lacks that directory. The result is a checkpoint in JSON. The other
    /// hosts are asked first. If none of them can provide the directory, the checkpoint from the start of a sibling is used.
    pub(super) async fn fetch_project_directory(&self, session_run: SessionRun) -> Result<Bytes, ApiError> {
        // `session_run` is the run that needs the directory, and `person` is the user who launched it.
        let (session, person) = self.current_run(session_run)?;
        let (hosts, siblings) = self.raft.read(|state| directory_sources(state, &session, session_run.host));
        for host in hosts {
            if let Some(checkpoint) = self.request_from_host(host, &session, &person, session_run).await {
                return Ok(checkpoint);
            }
        }
        for sibling in siblings {
            let end = conversation::journal_ends(self, &sibling).await?.pop();
            let mut records = Records::until(self, &sibling, end).await?;
            while let Some(record) = records.next(self).await? {
                let Record::Checkpoint(checkpoint_record) = record else { continue };
                if checkpoint_record.why != CheckpointReason::Start {
                    break;
                }
                self.copy_packs(
                    &checkpoint_record.checkpoint,
                    &sibling,
                    &session.id.to_string(),
                    &mut BTreeSet::new(),
                )
                .await?;
                return Ok(serde_json::to_vec(&checkpoint_record.checkpoint).unwrap_or_default().into());
            }
        }
        let message = format!("workdir_missing: neither a host nor the store has {}", session.spec.workdir);
        let next_step = format!("upload your local files: stratavore launch {} --from .", session.project);
        Err(Rejected::new(Code::NoSuitableHost, message, next_step).into())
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
        // A `LendStream` request asks a host to upload a directory for a session that runs on another host.
        let lend = v1::LendStream {
            session: session.id.to_string(),
            epoch: Some(id::epoch_to_proto(session_run.epoch)),
            project: session.project.to_string(),
            directory: session.spec.workdir.clone(),
            person: person.to_string(),
            isolated: session.spec.isolation == stratavore_model::Isolation::User,
        };
        let (_requests, mut replies) =
            route.open(host, person, stream_header::Request::Lend(lend)).await.ok()?;
        // The host's answer reuses the message type for the output of an attached terminal. Its data is the checkpoint.
        let host_stream_reply::Reply::Attach(reply) = replies.next().await.ok()?? else { return None };
        let attach_response::Message::Output(output) = reply.message? else { return None };
        Some(output.data)
    }
}

/// Tells a fork where its warnings came from, and which of them a person has dismissed.
fn warning_records(state: &State, origin: &Origin, warnings: &Source) -> Vec<Record> {
    match origin.scope.parse().ok().and_then(|id| state.session(id)) {
        Some(row) => warnings.records_for_fork(row.name.as_str(), &row.task.dismissed_warnings),
        None => warnings.records_for_fork(&origin.scope, &[]),
    }
}

/// What a fork keeps of a record about its origin's change.
fn part_of_change(record: Record) -> Option<Record> {
    match record {
        Record::Terms(_) | Record::Change(_) | Record::Assessment(_) => Some(record),
        // Its replies and comments were for the origin's pull request.
        Record::Report(report) if report.statement.kind != Some(TurnKind::Review) => {
            let Statement { title, description, commit_message, .. } = report.statement;
            let statement = Statement { title, description, commit_message, ..Statement::default() };
            Some(Record::Report(TurnReport { id: report.id, statement, ..TurnReport::default() }.into()))
        }
        _ => None,
    }
}

/// Returns the places that might have the project's directory: the hosts to ask, and the scopes of the siblings. Hosts on which
/// a sibling has worked directly in that directory come first.
fn directory_sources(
    state: &State,
    session: &SessionRecord,
    requesting_host: HostId,
) -> (Vec<HostId>, Vec<String>) {
    let mut siblings: Vec<_> = state
        .sessions()
        .filter(|other| other.project == session.project && other.spec.workdir == session.spec.workdir)
        .filter(|other| other.id != session.id && !other.summary.checkpoint.is_empty())
        .filter(|other| {
            // A `Scratch` session began in an empty directory, so it has no copy of the project's directory.
            other.spec.session.as_ref().is_some_and(|spec| spec.workspace != session::Workspace::Scratch)
        })
        .collect();
    siblings.sort_by_key(|other| std::cmp::Reverse(other.created_at));
    // `summary.tree` is the path of a session's files on its host, and `resume_point` names the host of its latest run.
    let worked_in_dir = siblings.iter().filter(|other| other.summary.tree == session.spec.workdir);
    let likely_hosts: BTreeSet<_> =
        worked_in_dir.filter_map(|other| Some(other.resume_point?.host)).collect();
    let mut hosts: Vec<_> = state
        .hosts()
        .filter(|host| host.id != requesting_host && host.state == HostState::Ready)
        // An isolated session runs under its user's own Unix account. For such a session, skip hosts that do not support
        // isolation: they would read the directory with their daemon's privileges instead of the user's.
        .filter(|host| session.spec.isolation.is_sandboxed() || session.spec.isolation.is_offered_by(host))
        .map(|host| host.id)
        .collect();
    hosts.sort_by_key(|host| !likely_hosts.contains(host));
    (hosts, siblings.iter().take(SIBLINGS_MAX).map(|other| other.id.to_string()).collect())
}
