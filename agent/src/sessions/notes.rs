//! Sends notes about this host's sessions to the cluster. A *note* carries the current summary of one session, such as its
//! activity, title and token counts. The cluster keeps the summaries in its replicated state. Queued notes are sent in batches,
//! so that each batch becomes only one entry in the Raft log.

use std::collections::VecDeque;
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use stratavore_journal::names;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{SessionNote, SessionNotes, SessionSummary};
use tokio::sync::{Notify, oneshot};
use tracing::warn;

use super::Sessions;

/// A batch takes no further note once it has reached this size.
const BATCH_BYTES: usize = 256 * 1024;
/// Each free-text field of a summary is truncated to this size. Nothing is lost by that, because the cluster truncates these
/// fields further.
const TEXT_BYTES_MAX: usize = 1024;

/// The notes that have not been sent yet. The queue holds at most one note for each running session, because [`Self::submit`]
/// does not return until its note has been handled.
#[derive(Debug, Default)]
pub(super) struct NoteQueue {
    /// Each note is paired with the sending half of a channel. Dropping that half tells [`Self::submit`] that the note has been
    /// handled.
    queued: Mutex<VecDeque<(SessionNote, oneshot::Sender<()>)>>,
    has_notes: Notify,
}

impl NoteQueue {
    /// Queues a note, and returns when the cluster has committed or permanently refused it. `epoch` identifies the run of the
    /// session that the summary describes.
    pub(super) async fn submit(&self, session: &str, epoch: u64, mut summary: SessionSummary) {
        for text in
            [&mut summary.detail, &mut summary.problem, &mut summary.title, &mut summary.last_sentence]
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let (wake_on_drop, handled) = oneshot::channel();
        let note = SessionNote {
            session: session.into(),
            // An epoch consists of two numbers. The argument `epoch` packs them into one `u64`, whereas the protobuf message has a
            // field for each.
            epoch: Some(names::unpack_epoch(epoch)),
            summary: Some(summary),
        };
        self.queued.lock().push_back((note, wake_on_drop));
        self.has_notes.notify_one();
        handled.await.ok();
    }

    /// Takes the next batch from the queue.
    fn take_batch(&self) -> (Vec<SessionNote>, Vec<oneshot::Sender<()>>) {
        let (mut queued, mut bytes) = (self.queued.lock(), 0);
        std::iter::from_fn(|| {
            (bytes < BATCH_BYTES)
                .then(|| queued.pop_front())?
                .inspect(|(note, _)| bytes += note.encoded_len())
        })
        .unzip()
    }
}

/// Sends the queued notes, for as long as the host agent runs.
pub(super) async fn send_queued_notes(sessions: Arc<Sessions>) {
    // The arguments are a session id and an epoch. They are empty and 0 here, because these calls are not made for one particular
    // session.
    let gateway = sessions.gateway("", 0);
    loop {
        // `pending_summaries` is the `NoteQueue`. The senders in `_wake_on_drop` are dropped at the end of this iteration, so
        // `submit` returns only after the call to the gateway.
        let (notes, _wake_on_drop) = sessions.pending_summaries.take_batch();
        if notes.is_empty() {
            sessions.pending_summaries.has_notes.notified().await;
        } else if let Err(error) = gateway.call_with_retry(Call::Notes(SessionNotes { notes })).await {
            warn!(%error, "the status of sessions cannot be reported");
        }
    }
}
