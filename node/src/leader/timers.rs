//! The leader's time-driven work: trimming, within limits (P25, P26), and recording what may be trimmed. Proposes only when there is
//! something to record or trim, so that an idle cluster writes nothing.

use std::time::Instant;

use stratavore_model::Command;
use stratavore_model::command::Trim;
use tokio_util::sync::CancellationToken;

use crate::history::History;
use crate::history::progress_notes::ProgressNotes;
use crate::leader::Term;
use crate::leader::trimming::Trimming;

/// The loop of one term.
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
        // Immediately: until the state knows a limit, unexported events may use all the space there is.
        tokio::select! {
            () = stop.cancelled() => return,
            () = self.notes.look(&self.history, &self.term, false) => {}
        }
        loop {
            tokio::select! {
                () = stop.cancelled() => return,
                () = tokio::time::sleep(Trimming::LOOK) => {}
            }
            let due = self.due();
            self.notes.look(&self.history, &self.term, due).await;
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
                Ok(applied) => self.trimming.done(now, applied.index),
                Err(error) => return tracing::info!(%error, "trim was not committed"),
            }
        }
    }
}
