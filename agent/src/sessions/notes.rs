//! Sends notes to the cluster. A note is the current summary of one session (activity, title, tokens, ...), which the cluster keeps
//! in its replicated state. Pending notes are sent together, so that they become one entry in the Raft log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use prost::Message;
use stratavore_journal::names;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{SessionNote, SessionNotes, SessionSummary};
use tokio::sync::{Notify, oneshot};
use tracing::warn;

use super::{Sessions, locked};

/// A batch takes no further note once it has reached this size.
const BATCH_BYTES: usize = 256 * 1024;
/// Longer texts are truncated. The cluster stores even less of them.
const TEXT_BYTES_MAX: usize = 1024;

/// The queue holds at most one note for each running session, because each sender waits for its note.
#[derive(Debug, Default)]
pub(super) struct NoteQueue {
    /// Each note with a sender. Dropping the sender tells [`Self::submit`] that the note has been handled.
    waiting: Mutex<VecDeque<(SessionNote, oneshot::Sender<()>)>>,
    has_notes: Notify,
}

impl NoteQueue {
    /// Queues a note, and returns when the cluster has committed or permanently refused it. `epoch` is the start of the session
    /// that the summary is about, packed into one number.
    pub(super) async fn submit(&self, session: &str, epoch: u64, mut summary: SessionSummary) {
        for text in
            [&mut summary.detail, &mut summary.problem, &mut summary.title, &mut summary.last_sentence]
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let (wake_on_drop, handled) = oneshot::channel();
        let note =
            SessionNote { session: session.into(), epoch: Some(names::epoch(epoch)), summary: Some(summary) };
        locked(&self.waiting).push_back((note, wake_on_drop));
        self.has_notes.notify_one();
        handled.await.ok();
    }

    /// Takes the next batch from the queue.
    fn take_batch(&self) -> (Vec<SessionNote>, Vec<oneshot::Sender<()>>) {
        let (mut waiting, mut bytes) = (locked(&self.waiting), 0);
        std::iter::from_fn(|| {
            (bytes < BATCH_BYTES)
                .then(|| waiting.pop_front())?
                .inspect(|(note, _)| bytes += note.encoded_len())
        })
        .unzip()
    }
}

/// Sends the queued notes, for as long as the agent runs.
pub(super) async fn send(sessions: Arc<Sessions>) {
    // The gateway is the node to which the agent is connected. An empty session and epoch 0 make calls for the whole host.
    let gateway = sessions.gateway("", 0);
    loop {
        let (notes, _wake_on_drop) = sessions.notes.take_batch();
        if notes.is_empty() {
            sessions.notes.has_notes.notified().await;
        } else if let Err(error) = gateway.call_with_retry(Call::Notes(SessionNotes { notes })).await {
            warn!(%error, "the status of sessions cannot be reported");
        }
    }
}
