//! Sends notes to the cluster. A note is the current summary of one session (activity, title, tokens, ...), which the cluster keeps
//! in the session's row in its state. Pending notes are sent together, so that they become one entry in the Raft log.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};

use prost::Message;
use stratavore_journal::names;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{SessionNote, SessionNotes, SessionSummary};
use tokio::sync::{Notify, oneshot};
use tracing::warn;

use super::{Sessions, locked};

const BATCH_BYTES: usize = 256 * 1024;
/// Longer texts are truncated. The cluster stores even less of them.
const TEXT_BYTES_MAX: usize = 1024;

/// The queue holds at most one note for each running session, because each sender waits for its note.
#[derive(Debug, Default)]
pub(super) struct NoteQueue {
    waiting: Mutex<VecDeque<(SessionNote, oneshot::Sender<()>)>>,
    has_notes: Notify,
}

impl NoteQueue {
    /// Queues a note, and returns when the cluster has committed or permanently refused it.
    pub(super) async fn submit(&self, session: &str, epoch: u64, mut summary: SessionSummary) {
        for text in
            [&mut summary.detail, &mut summary.problem, &mut summary.title, &mut summary.last_sentence]
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let (done, committed) = oneshot::channel();
        let note =
            SessionNote { session: session.into(), epoch: Some(names::epoch(epoch)), summary: Some(summary) };
        locked(&self.waiting).push_back((note, done));
        self.has_notes.notify_one();
        committed.await.ok();
    }

    fn batch(&self) -> (Vec<SessionNote>, Vec<oneshot::Sender<()>>) {
        let (mut waiting, mut bytes) = (locked(&self.waiting), 0);
        std::iter::from_fn(|| {
            (bytes < BATCH_BYTES)
                .then(|| waiting.pop_front())?
                .inspect(|(note, _)| bytes += note.encoded_len())
        })
        .unzip()
    }
}

/// Runs as long as the agent does.
pub(super) async fn send(sessions: Arc<Sessions>) {
    let gateway = sessions.gateway("", 0);
    loop {
        let (notes, _waiting) = sessions.notes.batch();
        if notes.is_empty() {
            sessions.notes.has_notes.notified().await;
        } else if let Err(error) = gateway.call_with_retry(Call::Notes(SessionNotes { notes })).await {
            warn!(%error, "the status of sessions cannot be reported");
        }
    }
}
