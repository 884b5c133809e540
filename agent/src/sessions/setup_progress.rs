//! The host agent's part in a setup task that runs. The rest is in [`super::assessment::setup_lab`].

use stratavore_journal::Record;
use stratavore_journal::setup::SetupProgress;

use super::SessionRun;
use super::assessment::setup_lab::read_progress;
use super::journal::{Journal, redact};
use super::work::NO_BUDGET_FILE;

impl SessionRun {
    /// Queues what the warden has published since the last call. This blocks, like the next.
    pub(super) fn record_setup(&self, journal: &mut Journal) {
        let json = self.plan.work.setup.as_ref().and_then(|_| read_progress(&self.run_dir()?));
        let progress =
            json.and_then(|json| serde_json::from_str::<SetupProgress>(&redact(&self.secrets(), json)).ok());
        let progress = progress.filter(|progress| journal.setup.as_ref() != Some(progress));
        journal.queue(progress.map(|progress| Record::Setup(progress.into())));
    }

    /// Has a setup task go on without its coding agent, which may spend no more. Returns whether the run is one.
    pub(super) fn end_repair(&self, why: &str) -> bool {
        let run = self.run_dir().filter(|_| self.plan.work.setup.is_some());
        run.is_some_and(|run| run.show_file(NO_BUDGET_FILE, why).is_ok())
    }
}
