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
    use super::World;
    use crate::FaultKind::{CrashAll, Election, Partition, PauseRunner};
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
    fn p31_a_thaw_that_is_lost_is_detected() {
        let detects = |seed| {
            let case = Case { only: vec![CrashAll], mutant: Some(Mutant::ThawIsLost), ..Case::new(seed, 3) };
            play(&case, false).broken.is_some_and(|broken| broken.rule == "I16")
        };
        assert!((1..60).any(detects));
    }

    #[test]
    fn p31_a_restore_that_has_lost_a_fence_thaws_nothing() {
        let broken_rule = |seed, mutant| {
            let mut world =
                World::new(Case { only: vec![Election], mutant, ..Case::new(seed, 1) }.plan(), false);
            world.play(world.plan.heals_at);
            world.restore_after_fence();
            world.plan.heals_at = world.now;
            world.play_healing();
            world.checks.broken.map(|broken| broken.rule)
        };
        let seed =
            (1..60).find(|seed| broken_rule(*seed, Some(Mutant::AnyGrantThaws)) == Some("I1")).unwrap();
        assert_eq!(broken_rule(seed, None), None);
    }
}
