//! Tells the cluster which tasks are quiet, so that it sends only as many new ones as this host can carry.
//!
//! A task is busy while it starts, and while its threads mostly want a core or the disk. The time that they *get* would not do: on an
//! overloaded host each gets little.

use std::collections::BTreeMap;
use std::fs;
use std::sync::Arc;
use std::time::{Duration, Instant};

use stratavore_adapter::{Kind, Mode};
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{RunnerState, Words};
use stratavore_settings::agent::AgentSection;

use super::session_run::SessionRun;
use super::{Sessions, run_blocking};
use crate::epoch::RunnerKey;
use crate::isolation::setup::AWAITING_BUILD_FILE;
use crate::shim::fence::descendants::descendants;
use crate::shim::identity::Identity;

const SAMPLE_INTERVAL: Duration = Duration::from_millis(200);
const SAMPLE_INTERVAL_MAX: Duration = Duration::from_secs(1);
/// Up to the longest interval, sampling takes at most this part of the time.
const TIME_DIVISOR: u32 = 20;
/// A report that changes anything is an entry in the Raft log.
const REPORT_PAUSE: Duration = Duration::from_millis(500);
/// The cluster forgets the list whenever the host agent reconnects.
const REPEAT_INTERVAL: Duration = Duration::from_secs(3);
/// Starting tasks also wait for the cluster and the disk, so a few more than cores keep those busy.
const TASKS_BEYOND_CORES: usize = 2;

pub(crate) fn busy_tasks_max(config: &AgentSection) -> usize {
    match config.busy_tasks {
        0 => std::thread::available_parallelism().map_or(1, usize::from) + TASKS_BEYOND_CORES,
        count => count as usize,
    }
}

/// A bit for each of the last five samples, set if the task was running.
#[derive(Debug, Clone, Copy)]
struct Samples(u8);

impl Samples {
    const NEW: Self = Self(0b1_1111);

    fn with(self, is_running: bool) -> Self {
        Self((self.0 << 1 | u8::from(is_running)) & Self::NEW.0)
    }

    fn is_quiet(self) -> bool {
        self.0.count_ones() <= 2
    }
}

/// Runs until the host agent exits.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let gateway = sessions.gateway("", 0);
    let limit = busy_tasks_max(&sessions.config);
    let mut samples = BTreeMap::<RunnerKey, Samples>::new();
    // `None` after a report without an answer.
    let mut reported = Some(Vec::new());
    let mut reported_at = Instant::now();
    loop {
        let began = Instant::now();
        let run_count = sessions.ports.lock().len();
        let shared = Arc::clone(&sessions);
        // With fewer runs the host has room anyway.
        let found = if run_count < limit {
            Vec::new()
        } else {
            run_blocking(move || Ok(sample(&shared))).await.unwrap_or_default()
        };
        let next = |(key, is_running): (RunnerKey, bool)| {
            let earlier = samples.get(&key).copied().unwrap_or(Samples::NEW);
            (key, earlier.with(is_running))
        };
        samples = found.into_iter().map(next).collect();
        let interval = (began.elapsed() * TIME_DIVISOR).clamp(SAMPLE_INTERVAL, SAMPLE_INTERVAL_MAX);
        let quiet = Vec::from_iter(
            samples
                .iter()
                .filter(|(_, samples)| samples.is_quiet())
                .map(|(key, _)| key.runner_id().to_owned()),
        );
        let is_news = reported.as_ref() != Some(&quiet);
        if (is_news && reported_at.elapsed() > REPORT_PAUSE)
            || (!quiet.is_empty() && reported_at.elapsed() > REPEAT_INTERVAL)
        {
            let call = gateway.call_once(Call::QuietTasks(Words { words: quiet.clone() }));
            let answer = tokio::time::timeout(REPEAT_INTERVAL, call).await;
            reported = (!matches!(answer, Err(_) | Ok(Err(super::Error::Transient(_))))).then_some(quiet);
            reported_at = Instant::now();
        }
        tokio::time::sleep(if run_count == 0 { SAMPLE_INTERVAL_MAX } else { interval }).await;
    }
}

/// The tasks whose files are in place, each with whether it is running at this moment.
fn sample(sessions: &Sessions) -> Vec<(RunnerKey, bool)> {
    let runs = Vec::from_iter(sessions.active_runs.lock().values().cloned());
    let tasks = runs.iter().filter(|run| {
        run.plan.work.is_task || run.plan.start.mode == Mode::Task || run.plan.start.kind == Kind::Command
    });
    let look_at = |run: &Arc<SessionRun>| {
        let key: RunnerKey = run.plan.runner.parse().ok()?;
        let shim = Identity::read(&sessions.registry.data_dir().epoch_dir(&key)).ok().flatten();
        // Frozen threads can look as if they waited for the disk.
        let is_paused = sessions
            .registry
            .client(&key)
            .is_some_and(|client| client.observation().state() == RunnerState::Paused);
        // Otherwise a whole burst would gather behind one build, and start at its end. A long build must not keep other projects away.
        let awaits_build = run.run_dir().is_some_and(|dir| {
            let since = dir.0.join(AWAITING_BUILD_FILE).metadata().and_then(|file| file.modified());
            since.is_ok_and(|since| since.elapsed().unwrap_or_default() < crate::isolation::setup::LONG_BUILD)
        });
        let is_running = awaits_build
            || shim.is_some_and(|shim| descendants(shim.pid).into_iter().any(has_running_thread));
        Some((key, is_running && !is_paused))
    };
    tasks.filter_map(look_at).collect()
}

fn has_running_thread(pid: i32) -> bool {
    fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten().any(|thread| {
        let stat = fs::read(thread.path().join("stat")).unwrap_or_default();
        matches!(stat.rsplit(|byte| *byte == b')').next(), Some([b' ', b'R' | b'D', ..]))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_task_is_busy_at_first_and_a_moment_changes_nothing() {
        for (seen, is_quiet) in [
            ("", false),
            ("..", false),
            ("...", true),
            (".....R.R", true),
            (".....RRR", false),
            ("RR.R.", false),
        ] {
            assert_eq!(
                seen.chars().fold(Samples::NEW, |samples, state| samples.with(state == 'R')).is_quiet(),
                is_quiet,
                "{seen}"
            );
        }
    }
}
