//! The Raft leader's loop that *trims* the replicated state. A trim deletes old events, old records of ended runners, and old
//! request ids, which are kept to recognize retries (rules P25, P26 in docs/internals/protocol.md).
//!
//! The loop also records how far events have been exported to Postgres and RabbitMQ. Such a record is a *progress note*. A trim
//! keeps the events that are not exported yet according to the latest note. The loop proposes a Raft entry only when there is
//! work, so an idle cluster writes nothing.

use std::time::Instant;

use stratavore_model::Command;
use stratavore_model::command::Trim;
use tokio_util::sync::CancellationToken;

use crate::history::History;
use crate::history::progress_notes::ProgressNotes;
use crate::leader::trimming::TrimSchedule;
use crate::term::Term;

/// The state of the loop, for one term in which this node is the leader.
pub(crate) struct TrimLoop {
    term: Term,
    /// The export of events to Postgres and RabbitMQ.
    event_export: History,
    term_started_at: Instant,
    /// Decides when a trim is due.
    trimming: TrimSchedule,
    /// Writes the progress notes.
    progress_notes: ProgressNotes,
}

impl TrimLoop {
    pub(crate) fn new(term: Term, event_export: History) -> Self {
        let (term_started_at, trimming) = (Instant::now(), TrimSchedule::default());
        Self { term, event_export, term_started_at, trimming, progress_notes: ProgressNotes::default() }
    }

    /// Runs until the term ends.
    pub(crate) async fn run(mut self, stop: CancellationToken) {
        // A progress note also writes a size limit into the replicated state: how many bytes of events may wait for export. Until
        // the first note there is no limit, so check whether a note is due before the loop sleeps for the first time. There is
        // normally a minimum interval between two notes. It need not be ignored here, because this leader has written no note yet.
        let ignore_interval = false;
        tokio::select! {
            () = stop.cancelled() => return,
            () = self.progress_notes.propose_if_due(&self.event_export, &self.term, ignore_interval) => {}
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(TrimSchedule::CHECK_INTERVAL) => {}
            }
            let is_trim_due = self.is_trim_due();
            // If a trim is due, any progress of the export is noted first, without waiting for the minimum interval.
            let ignore_interval = is_trim_due;
            self.progress_notes.propose_if_due(&self.event_export, &self.term, ignore_interval).await;
            if is_trim_due {
                self.trim().await;
            }
        }
    }

    fn is_trim_due(&self) -> bool {
        let applied_index = *self.term.raft.subscribe_to_applied_index().borrow();
        self.term
            .raft
            .read(|state| self.trimming.is_due(self.term_started_at.elapsed(), applied_index, state))
    }

    /// Proposes trims until none is due or a proposal fails. One trim deletes only a limited number of records.
    async fn trim(&mut self) {
        while self.is_trim_due() {
            let term_age = self.term_started_at.elapsed();
            let event_limits = self.event_export.retention(&self.term.raft);
            // `elapsed_ms` is the time since this leader's previous trim.
            let trim = Trim { elapsed_ms: self.trimming.elapsed_ms(term_age), events: event_limits };
            match self.term.propose(Command::Trim(trim)).await {
                Ok(applied) => self.trimming.record_trim(term_age, applied.index),
                Err(error) => return tracing::info!(%error, "trim was not committed"),
            }
        }
    }
}
