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
    /// The export of events to Postgres and RabbitMQ.
    history: History,
    began: Instant,
    /// Decides when a trim is due.
    trimming: Trimming,
    /// Records the export's progress in the replicated state.
    notes: ProgressNotes,
}

impl Timers {
    pub(crate) fn new(term: Term, history: History) -> Self {
        let (began, trimming) = (Instant::now(), Trimming::default());
        Self { term, history, began, trimming, notes: ProgressNotes::default() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        // The first note also records the size limit for events that are not yet exported. Propose it now, because
        // until the state has that limit, those events can grow without bound.
        let ignore_interval = false;
        tokio::select! {
            () = stop.cancelled() => return,
            () = self.notes.propose_if_due(&self.history, &self.term, ignore_interval) => {}
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(Trimming::CHECK_INTERVAL) => {}
            }
            let is_trim_due = self.is_trim_due();
            // Before a trim, any progress of the export is noted without waiting for the usual interval.
            self.notes.propose_if_due(&self.history, &self.term, is_trim_due).await;
            if is_trim_due {
                self.trim().await;
            }
        }
    }

    fn is_trim_due(&self) -> bool {
        let applied = *self.term.raft.applied().borrow();
        self.term.raft.read(|state| self.trimming.is_due(self.began.elapsed(), applied, state))
    }

    /// Trims until everything is within its bounds.
    async fn trim(&mut self) {
        while self.is_trim_due() {
            let term_age = self.began.elapsed();
            let event_limits = self.history.retention(&self.term.raft);
            let trim = Trim { elapsed_ms: self.trimming.elapsed_ms(term_age), events: event_limits };
            match self.term.propose(Command::Trim(trim)).await {
                Ok(applied) => self.trimming.record_trim(term_age, applied.index),
                Err(error) => return tracing::info!(%error, "trim was not committed"),
            }
        }
    }
}
