//! Sends updates (notes) for the rows of sessions. Pending notes are batched into one log entry.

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
/// The row stores less than this of any text.
const TEXT_BYTES_MAX: usize = 1024;

/// Bounded by the number of session runs, since each waits for its note.
#[derive(Debug, Default)]
pub(super) struct NoteQueue {
    waiting: Mutex<VecDeque<(SessionNote, oneshot::Sender<()>)>>,
    more: Notify,
}

impl NoteQueue {
    /// Returns when the note is committed, or permanently refused.
    pub(super) async fn tell(&self, session: &str, epoch: u64, mut summary: SessionSummary) {
        for text in
            [&mut summary.detail, &mut summary.problem, &mut summary.title, &mut summary.last_sentence]
        {
            text.truncate(text.floor_char_boundary(TEXT_BYTES_MAX));
        }
        let (done, told) = oneshot::channel();
        let note =
            SessionNote { session: session.into(), epoch: Some(names::epoch(epoch)), summary: Some(summary) };
        locked(&self.waiting).push_back((note, done));
        self.more.notify_one();
        told.await.ok();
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

/// Runs for the agent's life.
pub(super) async fn send(sessions: Arc<Sessions>) {
    let gateway = sessions.gateway("", 0);
    loop {
        let (notes, _waiting) = sessions.notes.batch();
        if notes.is_empty() {
            sessions.notes.more.notified().await;
        } else if let Err(error) = gateway.ask(Call::Notes(SessionNotes { notes })).await {
            warn!(%error, "the status of sessions cannot be reported");
        }
    }
}
