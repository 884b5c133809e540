//! The `GetDiff` call, with which the web UI shows how a coding agent's session has changed its files. The node compares two
//! checkpoints, which are in git format. Hosts upload checkpoints to the session store on the nodes.

use std::time::Duration;

use futures::{StreamExt, stream};
use stratavore_adapter::review::Reviews;
use stratavore_checkpoint::{Checkpoint, FileSummary, Patches, Span};
use stratavore_journal::conversation::{self, Records, covers_turn, is_closer_to_turn};
use stratavore_journal::{CheckpointRecord, Record, progress};
use stratavore_model::Millis;
use stratavore_proto::SessionState;
use stratavore_proto::v1::{
    self, ChangedFile, DiffDownload, GetDiffRequest, GetDiffResponse, attach_response, tunnel_open,
    tunnel_request,
};

use crate::api::Api;
use crate::api::caller::{Authorized, Operate};
use crate::convert::id;
use crate::error::ApiError;

// Limits on the response. What exceeds them is cut off.
const PATCH_BYTES_MAX: usize = 1 << 20;
const DOWNLOAD_BYTES_MAX: usize = 2 << 20;
const FILES_MAX: usize = 2000;
const PATH_BYTES_MAX: usize = 512;
/// A list by file comes with this much of the patch, which saves the requests for most changes.
const PREVIEW_BYTES_MAX: usize = 200_000;
/// Of the paths in one list by file.
const LIST_BYTES_MAX: usize = 1 << 20;
const CONTEXT_LINES_DEFAULT: u32 = 3;
const CONTEXT_LINES_MAX: u32 = 1_000_000;
/// How long a list by file waits for a project's history.
const HISTORY_TIMEOUT: Duration = Duration::from_secs(3);
/// How long to wait for the session's host to take a checkpoint.
const HOST_TIMEOUT: Duration = Duration::from_secs(5);

struct Checkpoints {
    /// The files with which the session or its chain of tasks began.
    root: Checkpoint,
    from: CheckpointRecord,
    to: CheckpointRecord,
    /// As far as the records up to `to` say.
    reviewed_turn: Option<u32>,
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
        let session = self.get_session_checked(&caller, request.session.clone()).await?;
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
        let found = Box::pin(self.find_checkpoints(&session.id, request.turn, request.since_turn)).await?;
        let Some(Checkpoints { root, from, mut to, reviewed_turn }) = found else {
            response.notes.push("No files are stored for this session or turn yet.".into());
            return Ok(response);
        };
        response.reviewed_turn = reviewed_turn.filter(|_| request.turn == 0);
        if request.uncommitted_at_start {
            to.checkpoint = to.checkpoint.without_base();
        }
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
        let is_unchanged = from.checkpoint.tree == to.checkpoint.tree && to.checkpoint.moved_base().is_none();
        if is_unchanged && !request.uncommitted_at_start {
            return Ok(response);
        }
        if request.by_file {
            let fetch = Box::pin(self.sessions.fetch_history(&session, &to.checkpoint));
            if tokio::time::timeout(HISTORY_TIMEOUT, fetch).await.ok().transpose()?.is_none() {
                let left = self
                    .sessions
                    .missing_history(&session, &to.checkpoint)
                    .iter()
                    .map(|pack| pack.bytes)
                    .sum();
                response.notes.push(format!("This node is verifying the project's history, of which {} are left. It keeps that for later diffs.", progress::format_size(left)));
                return Ok(GetDiffResponse { is_pending: true, ..response });
            }
        }
        if request.uncommitted_at_start {
            let listed = self.list_uncommitted(&session, root, to.checkpoint);
            response.uncommitted_at_start = Some(uncommitted_to_proto(Box::pin(listed).await?));
            return Ok(response);
        }
        let pair = [from.checkpoint, to.checkpoint];
        let span = if request.turn > 0 || request.since_turn.is_some() { Span::Turns } else { Span::Change };
        Box::pin(
            self.sessions.diff(&session, span, pair, move |patches| describe(patches, &request, response)),
        )
        .await
    }

    /// The paths that were uncommitted in the first files of a session or an upload. `None` if no files are stored, or while this node
    /// verifies the project's history.
    pub(in crate::api) async fn uncommitted_at_start(
        &self,
        session: &v1::Session,
    ) -> Result<Option<Vec<String>>, ApiError> {
        let Some(Checkpoints { root, to, .. }) =
            Box::pin(self.find_checkpoints(&session.id, 0, None)).await?
        else {
            return Ok(None);
        };
        let newest = to.checkpoint.without_base();
        let fetch = Box::pin(self.sessions.fetch_history(session, &newest));
        if tokio::time::timeout(HISTORY_TIMEOUT, fetch).await.ok().transpose()?.is_none() {
            return Ok(None);
        }
        Box::pin(self.list_uncommitted(session, root, newest)).await.map(Some)
    }

    async fn list_uncommitted(
        &self,
        session: &v1::Session,
        root: Checkpoint,
        newest: Checkpoint,
    ) -> Result<Vec<String>, ApiError> {
        let pair = [root.clone(), newest];
        self.sessions.diff(session, Span::Change, pair, move |patches| patches.uncommitted_paths(&root)).await
    }

    /// Asks the session's host to take a checkpoint now. The request goes through a tunnel, a stream that the node relays
    /// to the host. Returns whether the checkpoint was taken.
    async fn request_checkpoint(&self, caller: Authorized<Operate>, session: &str) -> bool {
        let purpose = Some(tunnel_open::Purpose::Checkpoint(true));
        let open = tunnel_request::Message::Open(v1::TunnelOpen {
            session_id: session.into(),
            purpose,
            preview_server: None,
        });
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
    /// ended, the second checkpoint is the session's newest checkpoint. With `since_turn`, the first is that turn's.
    async fn find_checkpoints(
        &self,
        session: &str,
        turn: u32,
        since_turn: Option<u32>,
    ) -> Result<Option<Checkpoints>, ApiError> {
        // Each time a session is started or resumed, it writes a new journal. Read the session's records up to the end of the
        // newest journal.
        let end = conversation::journal_ends(&self.sessions, session).await?.pop();
        let mut records = Records::until(&self.sessions, session, end).await?;
        // The first checkpoint for which `covers_turn` is true has the files as of the end of the given turn.
        let (mut from, mut to) = (None::<CheckpointRecord>, None);
        let mut root = None;
        let (mut reviews, mut ended_turns) = (Reviews::default(), 0);
        while let Some(record) = records.next(&self.sessions).await? {
            match &record {
                Record::Handover(handover) => root = Some(handover.root.clone()),
                Record::Turn(turns) => ended_turns = *turns,
                Record::Message(message) if message.is_request() => reviews.see(&message.text, ended_turns),
                _ => {}
            }
            let Record::Checkpoint(checkpoint) = record else { continue };
            root.get_or_insert_with(|| checkpoint.checkpoint.clone());
            let is_start = match since_turn {
                Some(since) => is_closer_to_turn(&checkpoint, from.as_ref(), since),
                None => from.is_none() && covers_turn(&checkpoint, turn.saturating_sub(1)),
            };
            if is_start {
                from = Some((*checkpoint).clone());
            }
            let is_last = turn > 0 && covers_turn(&checkpoint, turn);
            to = Some(*checkpoint);
            if is_last {
                break;
            }
        }
        let reviewed_turn = reviews.reviewed_turn();
        Ok(root.zip(from).zip(to).map(|((root, from), to)| Checkpoints { root, from, to, reviewed_turn }))
    }
}

/// Adds to `response` the part of the comparison that was asked for.
fn describe(
    patches: &Patches,
    request: &GetDiffRequest,
    mut response: GetDiffResponse,
) -> stratavore_checkpoint::Result<GetDiffResponse> {
    if request.download() != DiffDownload::Unspecified {
        (response.data, response.truncated) =
            download(patches, request).map(|(data, has_more)| (data.into(), has_more))?;
        return Ok(response);
    }
    let context_lines = request.context_lines.unwrap_or(CONTEXT_LINES_DEFAULT).min(CONTEXT_LINES_MAX);
    let mut patch = Vec::new();
    if let Some(path) = &request.path {
        if let Some(file) = &patches.summary(path)? {
            (patch, response.truncated) = patches.beginning(Some(file), context_lines, PATCH_BYTES_MAX)?;
            response.files.push(file_to_proto(file));
            response.files_changed = 1;
        } else {
            response.notes.push("This file is not among the changes.".into());
        }
    } else if request.by_file {
        list_files(&patches.summaries()?, request.skip_files as usize, &mut response);
        (patch, response.truncated) = patches.beginning(None, context_lines, PREVIEW_BYTES_MAX)?;
        if response.truncated {
            const HEADER: &[u8] = b"\ndiff --git ";
            patch.truncate(
                patch.windows(HEADER.len()).rposition(|bytes| bytes == HEADER).map_or(0, |at| at + 1),
            );
        }
    } else {
        (patch, response.truncated) = patches.beginning(None, context_lines, PATCH_BYTES_MAX)?;
        let files = patches.changed_files()?;
        response.files_changed = u32::try_from(files.len()).unwrap_or(u32::MAX);
        for mut change in files.into_iter().take(FILES_MAX) {
            change.path.truncate(change.path.floor_char_boundary(PATH_BYTES_MAX));
            response.files.push(ChangedFile {
                path: change.path,
                kind: change.kind,
                ..ChangedFile::default()
            });
        }
    }
    Ok(GetDiffResponse { patch: String::from_utf8_lossy(&patch).into_owned(), ..response })
}

/// A side that a file lacks is empty.
fn download(patches: &Patches, request: &GetDiffRequest) -> stratavore_checkpoint::Result<(Vec<u8>, bool)> {
    if request.download() == DiffDownload::Patch {
        return patches.part_of_patch(request.offset, DOWNLOAD_BYTES_MAX);
    }
    let side = usize::from(request.download() == DiffDownload::After);
    match patches.summary(request.path())? {
        Some(file) if file.ids[side].bytes().any(|digit| digit != b'0') => {
            patches.part_of_content(&file.ids[side], request.offset, DOWNLOAD_BYTES_MAX)
        }
        _ => Ok((Vec::new(), false)),
    }
}

fn list_files(all: &[FileSummary], skipped: usize, response: &mut GetDiffResponse) {
    let sum = |side: usize| {
        all.iter().filter_map(|file| file.lines).fold(0, |sum, lines| lines[side].saturating_add(sum))
    };
    response.lines_added = sum(0);
    response.lines_removed = sum(1);
    response.files_changed = u32::try_from(all.len()).unwrap_or(u32::MAX);
    let mut bytes = 0;
    let fits = |file: &ChangedFile| {
        bytes += file.path.len() + file.renamed_from.as_ref().map_or(0, String::len);
        bytes <= LIST_BYTES_MAX
    };
    response.files = all.iter().skip(skipped).take(FILES_MAX).map(file_to_proto).take_while(fits).collect();
}

fn uncommitted_to_proto(mut paths: Vec<String>) -> v1::UncommittedWork {
    let files = u32::try_from(paths.len()).unwrap_or(u32::MAX);
    paths.truncate(FILES_MAX);
    paths.iter_mut().for_each(|path| path.truncate(path.floor_char_boundary(PATH_BYTES_MAX)));
    v1::UncommittedWork { paths, files }
}

fn file_to_proto(file: &FileSummary) -> ChangedFile {
    let text = |path: &Vec<u8>| String::from_utf8_lossy(path).into_owned();
    ChangedFile {
        path: text(&file.path),
        kind: file.kind.into(),
        renamed_from: file.renamed_from.as_ref().map(text),
        lines_added: file.lines.map(|[added, _]| added),
        lines_removed: file.lines.map(|[_, removed]| removed),
        contents: format!("{:.12}..{:.12}", file.ids[0], file.ids[1]),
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
