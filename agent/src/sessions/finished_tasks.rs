//! Counts the disk space that finished tasks take on this host.

use std::collections::BTreeMap;

use super::session_dir::SessionDir;
use super::{disk_use, run_blocking};

#[derive(Debug, Clone, Copy)]
struct Measured {
    ended_ms: u64,
    bytes: u64,
}

/// By session. A task is measured once after each run.
#[derive(Debug, Default)]
pub(super) struct FinishedTasks(BTreeMap<String, Measured>);

impl FinishedTasks {
    pub(super) async fn refresh(&mut self, session_dirs: Vec<SessionDir>) {
        let known = std::mem::take(&mut self.0);
        let measure = move |dir: SessionDir| {
            let plan = dir.read_plans().pop().filter(|plan| plan.work.is_task && plan.ended_ms != 0)?;
            let known = known.get(&dir.session).filter(|known| known.ended_ms == plan.ended_ms);
            let bytes = known
                .map_or_else(|| disk_use::bytes_at_rest(&dir.for_plan(&plan)), |known| Ok(known.bytes))
                .inspect_err(
                    |error| tracing::warn!(session = dir.session, %error, "cannot measure a finished task"),
                )
                .ok()?;
            Some((dir.session, Measured { ended_ms: plan.ended_ms, bytes }))
        };
        self.0 = run_blocking(move || Ok(session_dirs.into_iter().filter_map(measure).collect()))
            .await
            .unwrap_or_default();
    }

    pub(super) fn total_bytes(&self) -> u64 {
        self.0.values().map(|task| task.bytes).sum()
    }

    pub(super) fn contains(&self, session: &str) -> bool {
        self.0.contains_key(session)
    }

    /// Returns how much the session took.
    pub(super) fn remove(&mut self, session: &str) -> u64 {
        self.0.remove(session).map_or(0, |task| task.bytes)
    }

    /// The host's feature from which `stratavore doctor` learns the count, the size and the limit.
    pub(super) fn feature(&self, limit: u64) -> Option<String> {
        (!self.0.is_empty())
            .then(|| format!("finished-tasks:{}:{}:{limit}", self.0.len(), self.total_bytes()))
    }
}
