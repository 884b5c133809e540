//! The `GetDiff` call, with which the web UI shows how a coding agent's session has changed its files. The node compares two
//! checkpoints, which are in git format. Hosts upload checkpoints to the session store on the nodes.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use stratavore_journal::compare::Comparison;
use stratavore_journal::conversation::{self, Records, covers_turn};
use stratavore_journal::trees::Trees;
use stratavore_journal::{CheckpointRecord, Record, progress};
use stratavore_model::{Code, Millis, Rejected};
use stratavore_proto::SessionState;
use stratavore_proto::v1::{
    self, ChangedFile, GetDiffRequest, GetDiffResponse, Session, attach_response, tunnel_open, tunnel_request,
};
use tokio::sync::{Mutex, OwnedMutexGuard};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::id;
use crate::error::ApiError;

// Limits on the response. What exceeds them is cut off.
const PATCH_BYTES_MAX: usize = 1 << 20;
const FILES_MAX: usize = 2000;
const PATH_BYTES_MAX: usize = 512;
/// The limit on the total size of the git packs that hold the two checkpoints and their history. For a larger session, the user
/// must run the diff in a clone of the repository.
const PACK_BYTES_MAX: u64 = 512_000_000;
/// How long to wait for the session's host to take a checkpoint.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for other comparisons to release the [`DiffDir`].
const QUEUE_TIMEOUT: Duration = Duration::from_secs(30);

/// The directory in which a node compares checkpoints. It is locked for one comparison at a time, so that git does not starve
/// Raft of CPU and disk.
#[derive(Debug)]
pub(crate) struct DiffDir(Arc<Mutex<PathBuf>>);

impl DiffDir {
    pub(crate) fn new(data_dir: &Path) -> Self {
        let dir = data_dir.join("diff");
        // A node that was killed might have left files here. Remove them, since they could belong to a session that has been
        // deleted.
        std::fs::remove_dir_all(&dir).ok();
        Self(Arc::new(Mutex::new(dir)))
    }

    async fn lock(&self) -> Result<DiffDirGuard, ApiError> {
        let guard = tokio::time::timeout(QUEUE_TIMEOUT, Arc::clone(&self.0).lock_owned()).await;
        guard.map(DiffDirGuard).map_err(|_| ApiError::Deadline("this node is busy with other diffs".into()))
    }
}

/// Exclusive use of the [`DiffDir`]. Dropping it deletes the directory.
struct DiffDirGuard(OwnedMutexGuard<PathBuf>);

impl AsRef<Path> for DiffDirGuard {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for DiffDirGuard {
    fn drop(&mut self) {
        std::fs::remove_dir_all(&*self.0).ok();
    }
}

/// Whether the host's last message in answer to a checkpoint request reports success.
fn is_success(end: &v1::AttachExit) -> bool {
    end.exit.as_ref().is_some_and(|exit| exit.code == Some(0))
}

impl Api {
    pub(crate) async fn get_diff(
        &self,
        caller: Authorized<Operate>,
        request: GetDiffRequest,
    ) -> Result<GetDiffResponse, ApiError> {
        let session = self.get_session_checked(&caller, request.session).await?;
        let summary = session.summary.clone().unwrap_or_default();
        let mut response = GetDiffResponse::default();
        // The host of a running (`live`) session might have files that are newer than the last checkpoint. So might the host of an
        // ended session, until that host has stored everything and reported the session as `closed`. The state "found" means that
        // only the session store knows the session, so there is no host to ask.
        let might_have_newer_files = session.live
            || !summary.problem.is_empty()
            || (!summary.closed && session.state() != SessionState::Found);
        // With `fresh`, the caller asks that the host first stores the current files.
        if request.fresh && might_have_newer_files && !session.host.is_empty() {
            let was_stored =
                tokio::time::timeout(HOST_TIMEOUT, Box::pin(self.request_checkpoint(caller, &session.id)))
                    .await;
            if was_stored != Ok(true) {
                let note =
                    "The session's host did not store the current files, so the files shown may be older.";
                response.notes.push(note.into());
            }
        }
        // `problem` says why the session cannot be stored at the moment.
        response.notes.extend([summary.problem, summary.missing].into_iter().filter(|text| !text.is_empty()));
        let Some(comparison) = Box::pin(self.find_checkpoints(&session.id, request.turn)).await? else {
            response.notes.push("No files are stored for this session or turn yet.".into());
            return Ok(response);
        };
        let Comparison(_, to) = &comparison;
        if request.turn > 0 && to.turn > request.turn {
            let note =
                format!("This turn has no checkpoint of its own, so the diff extends to turn {}.", to.turn);
            response.notes.push(note);
        }
        if !to.checkpoint.left_out.is_empty() {
            let paths = to.checkpoint.left_out.join(", ");
            response.notes.push(format!("Paths left out of the checkpoint: {paths}"));
        }
        response.stored_at_unix_ms = id::millis_to_proto(Millis(to.at_ms));
        if !comparison.is_empty() {
            Box::pin(self.compare(&session, comparison, &mut response)).await?;
        }
        Ok(response)
    }

    /// Asks the session's host to take a checkpoint now. The request goes through a tunnel, a stream that the node relays
    /// to the host. Returns whether the checkpoint was taken.
    async fn request_checkpoint(&self, caller: Authorized<Operate>, session: &str) -> bool {
        let purpose = Some(tunnel_open::Purpose::Checkpoint(true));
        let open = tunnel_request::Message::Open(v1::TunnelOpen { session_id: session.into(), purpose });
        // Keep the request stream open, since the host treats its end as a disconnect.
        let requests = stream::iter([v1::TunnelRequest { message: Some(open) }]).chain(stream::pending());
        let Ok(mut responses) = Box::pin(self.tunnel(caller, requests)).await else { return false };
        while let Some(Ok(response)) = responses.next().await {
            if let Some(attach_response::Message::Exit(end)) = response.message {
                return is_success(&end);
            }
        }
        false
    }

    /// Finds the checkpoints before and after a turn. Turn 0 means the whole session. For turn 0, and for a turn that has not
    /// ended, the second checkpoint is the session's newest checkpoint.
    async fn find_checkpoints(&self, session: &str, turn: u32) -> Result<Option<Comparison>, ApiError> {
        // Each time a session is started or resumed, it writes a new journal. Read the session's records up to the end of the
        // newest journal.
        let end = conversation::journal_ends(&self.sessions, session).await?.pop();
        let mut records = Records::until(&self.sessions, session, end).await?;
        // The first checkpoint for which `covers_turn` is true has the files as of the end of the given turn.
        let (mut from, mut to) = (None::<CheckpointRecord>, None);
        while let Some(record) = records.next(&self.sessions).await? {
            let Record::Checkpoint(checkpoint) = record else { continue };
            if from.is_none() && covers_turn(&checkpoint, turn.saturating_sub(1)) {
                from = Some((*checkpoint).clone());
            }
            let is_last = turn > 0 && covers_turn(&checkpoint, turn);
            to = Some(*checkpoint);
            if is_last {
                break;
            }
        }
        Ok(from.zip(to).map(|(from, to)| Comparison(from, to)))
    }

    /// Fetches both checkpoints, compares them, and puts the result into `response`.
    async fn compare(
        &self,
        session: &Session,
        comparison: Comparison,
        response: &mut GetDiffResponse,
    ) -> Result<(), ApiError> {
        if comparison.download_size() > PACK_BYTES_MAX {
            let (size, limit) =
                (progress::format_size(comparison.download_size()), progress::format_size(PACK_BYTES_MAX));
            let message = format!(
                "the session's files and their history take {size}, and a node compares at most {limit}"
            );
            let advice =
                format!("run `stratavore sessions diff {}` in a clone of the repository", session.name);
            return Err(Rejected::new(Code::TooMany, message, advice).into());
        }
        // `Trees` says where the checkpoints' git packs are in the session store. Packs that the project's sessions share are
        // stored under `project`. The other packs are stored under `scope`, which is the session's id.
        let (trees, dir) =
            (Trees { scope: &session.id, project: &session.project }, self.diff_dir.lock().await?);
        let difference = Box::pin(comparison.run(&self.sessions, trees, dir, PATCH_BYTES_MAX)).await?;
        response.patch = String::from_utf8_lossy(&difference.patch).into_owned();
        response.truncated = difference.is_truncated;
        response.files_changed = u32::try_from(difference.files.len()).unwrap_or(u32::MAX);
        for mut change in difference.files.into_iter().take(FILES_MAX) {
            change.path.truncate(change.path.floor_char_boundary(PATH_BYTES_MAX));
            response.files.push(ChangedFile { path: change.path, kind: change.kind });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_exit_code_zero_means_that_the_checkpoint_was_taken() {
        let with_code = |code| v1::AttachExit { exit: Some(v1::Exit { code, ..Default::default() }) };
        let ends = [with_code(Some(0)), with_code(Some(1)), with_code(None), v1::AttachExit::default()];
        assert_eq!(ends.each_ref().map(is_success), [true, false, false, false]);
    }
}
