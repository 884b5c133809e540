//! The leader's loop that trims the replicated state: it deletes old events, ended runners and request ids
//! (rules P25, P26 in docs/protocol.md). The loop also records how far events have been exported to Postgres
//! and RabbitMQ, which decides which events may be deleted. It proposes nothing unless there is work, so an
//! idle cluster writes nothing.

use std::time::Instant;

use stratavore_model::Command;
use stratavore_model::command::Trim;
use tokio_util::sync::CancellationToken;

use crate::history::History;
use crate::history::progress_notes::ProgressNotes;
use crate::leader::Term;
use crate::leader::trimming::Trimming;

/// The task that runs for one term of this node as leader.
pub(crate) struct Timers {
    term: Term,
    history: History,
    began: Instant,
    trimming: Trimming,
    notes: ProgressNotes,
}

impl Timers {
    pub(crate) fn new(term: Term, history: History) -> Self {
        let (began, trimming) = (Instant::now(), Trimming::default());
        Self { term, history, began, trimming, notes: ProgressNotes::default() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        // Record the export limit at once. Until the state has it, events that are not yet exported can grow
        // without bound.
        tokio::select! {
            () = stop.cancelled() => return,
            () = self.notes.propose_if_due(&self.history, &self.term, false) => {}
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(Trimming::CHECK_INTERVAL) => {}
            }
            let due = self.due();
            self.notes.propose_if_due(&self.history, &self.term, due).await;
            if due {
                self.trim().await;
            }
        }
    }

    fn due(&self) -> bool {
        let applied = *self.term.raft.applied().borrow();
        self.term.raft.read(|state| self.trimming.is_due(self.began.elapsed(), applied, state))
    }

    /// Trims until everything is within its bounds.
    async fn trim(&mut self) {
        while self.due() {
            let now = self.began.elapsed();
            let events = self.history.retention(&self.term.raft);
            let trim = Trim { elapsed_ms: self.trimming.elapsed_ms(now), events };
            match self.term.propose(Command::Trim(trim)).await {
                Ok(applied) => self.trimming.record_trim(now, applied.index),
                Err(error) => return tracing::info!(%error, "trim was not committed"),
            }
        }
    }
}
