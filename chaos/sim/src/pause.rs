//! A person pauses a runner for a while. Its shim goes on, so that its deadline and every rule about fences still apply.

use stratavore_model::command::PauseRunner;
use stratavore_model::{Command, RunnerRecord, RunnerState};

use super::acts::drawn_runner;
use super::world::World;

impl World {
    /// Unpausing picks its own runner, so some stay paused through other faults, and beyond the end of all of them.
    pub(super) fn pause_runner(&mut self, whom: u64, paused: bool) {
        let fits = |runner: &RunnerRecord| match runner.state {
            state if paused => state.is_placed(),
            _ => runner.is_live() && runner.run_details.is_paused && !whom.is_multiple_of(3),
        };
        if let Some(runner) = drawn_runner(&self.log.mirror, whom, fits) {
            self.ask(Command::PauseRunner(PauseRunner { runner: runner.to_string(), paused }));
        }
    }

    /// Compares the person's wish with what is shown, and with what the processes do.
    pub(super) fn pause_discrepancy(&self, runner: &RunnerRecord) -> Option<String> {
        let is_wanted = runner.run_details.is_paused;
        let is_shown = runner.state == RunnerState::Paused;
        let runs = self.running_epochs(runner.id);
        let is_frozen = runs.iter().any(|(machine, key)| self.machines[*machine].shims[key].is_frozen());
        (is_shown != is_wanted || is_frozen != is_wanted)
            .then(|| format!("a pause is wanted: {is_wanted}, shown: {is_shown}, in force: {is_frozen}"))
    }
}

#[cfg(test)]
mod tests {
    use crate::FaultKind::{CrashAll, Partition, PauseRunner, Restore};
    use crate::{Case, Mutant, play};

    #[test]
    fn bugs_in_pausing_are_detected_within_a_few_seeds() {
        for (mutant, rule) in [(Mutant::PauseLiftsDeadline, "I1"), (Mutant::UnpauseIsLost, "I16")] {
            let detects = |seed| {
                let case =
                    Case { only: vec![Partition, PauseRunner], mutant: Some(mutant), ..Case::new(seed, 6) };
                play(&case, false).broken.is_some_and(|broken| broken.rule == rule)
            };
            assert!((1..60).any(detects), "no seed detects {}", mutant.id());
        }
    }

    #[test]
    fn p31_bugs_in_thawing_are_detected() {
        for (mutant, rule, only) in [
            (Mutant::AnyGrantThaws, "I1", vec![Partition, Restore]),
            (Mutant::ThawIsLost, "I16", vec![Partition, CrashAll]),
        ] {
            let detects = |seed| {
                let case = Case { only: only.clone(), mutant: Some(mutant), ..Case::new(seed, 6) };
                play(&case, false).broken.is_some_and(|broken| broken.rule == rule)
            };
            assert!((1..200).any(detects), "no seed detects {}", mutant.id());
        }
    }
}
