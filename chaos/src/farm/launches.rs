//! Keeps launching runners while a test injects faults into its cluster, and checks that no acknowledged launch is lost.
//! Such tests have a short and a long form: see [`survival`].

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crate::eventually::{SOON, eventually};
use crate::ran::run;
use crate::survival;

use super::LocalFarm;
use super::commands::text;

/// The pause after a failed launch, which avoids a busy loop while all nodes are down.
const PAUSE: Duration = Duration::from_millis(100);

/// In the short form, the pause after an acknowledged launch is this many times the launch's duration, which leaves CPU
/// for the rest of the test.
const PAUSE_FACTOR: u32 = 4;

/// Launches runners until `enough` is set, and returns the ids of the acknowledged ones.
fn launches(mut command: impl FnMut() -> std::process::Command, enough: &AtomicBool) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    while !enough.load(Ordering::Acquire) {
        let ran = run(&mut command());
        if ran.code == Some(0) {
            ids.extend(ran.items("RunnerList").iter().map(|runner| text(runner, "id")));
            std::thread::sleep(survival::either(ran.took * PAUSE_FACTOR, Duration::ZERO));
        } else {
            std::thread::sleep(PAUSE);
        }
    }
    ids
}

impl LocalFarm {
    /// In the short form, runs `faults` once. In the long form, repeats it while launching runners in project `demo`,
    /// and checks that every acknowledged launch has run.
    #[track_caller]
    pub fn survives(&mut self, mut faults: impl FnMut(&mut Self)) {
        if !survival::is_long() {
            return faults(self);
        }
        let acknowledged = self.under_launches(|farm| {
            for round in 1..=survival::rounds() {
                survival::print_round(round);
                faults(farm);
            }
        });
        self.all_ran(&acknowledged);
    }

    /// Runs `change` while launching runners in project `demo`, and returns the ids of the acknowledged ones.
    ///
    /// # Panics
    /// When `change` panics.
    #[must_use]
    pub fn under_launches(&mut self, change: impl FnOnce(&mut Self)) -> BTreeSet<String> {
        let enough = AtomicBool::new(false);
        let command = self.launcher();
        std::thread::scope(|scope| {
            let worker = scope.spawn(|| launches(command, &enough));
            let changed = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| change(self)));
            enough.store(true, Ordering::Release);
            let ids = worker.join().expect("the launching thread");
            changed.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
            ids
        })
    }

    /// Returns a factory of launch commands for the current nodes. It does not borrow the farm, which the test is
    /// changing.
    fn launcher(&self) -> impl FnMut() -> std::process::Command + use<> {
        let template =
            self.cli_command(&["--timeout", "30s", "launch", "demo", "--detach", "-o", "json", "--", "true"]);
        move || {
            let mut command = std::process::Command::new(template.get_program());
            command.args(template.get_args()).env_clear();
            command.envs(template.get_envs().filter_map(|(name, value)| Some((name, value?))));
            command.current_dir(template.get_current_dir().expect("a work directory"));
            command
        }
    }

    /// Checks that all acknowledged launches are listed and have run.
    ///
    /// # Panics
    /// When there are fewer than four, one is lost, or one has not run within a minute.
    #[track_caller]
    pub fn all_ran(&self, acknowledged: &BTreeSet<String>) {
        assert!(acknowledged.len() > 3, "too few launches were acknowledged: {acknowledged:?}");
        eventually("every launch to have run", SOON, || {
            let runners = self.runners();
            let known: BTreeSet<String> = runners.iter().map(|runner| text(runner, "id")).collect();
            let missing: Vec<_> = acknowledged.difference(&known).collect();
            assert!(missing.is_empty(), "acknowledged launches are lost: {missing:?}");
            let is_unfinished = |runner: &serde_json::Value| {
                runner["state"] != "terminated" && acknowledged.contains(&text(runner, "id"))
            };
            runners.into_iter().find(is_unfinished).map_or(Ok(()), Err)
        });
    }
}
