//! A year in Berlin without a fault. Sessions with unlimited demand run on an hourly, a daily, a weekly and a monthly budget,
//! and a schedule fires at 02:30, which daylight saving time skips on one night and repeats on another. Time is simulated around
//! each midnight, each firing, and every hour of the two days on which the clocks change.

use std::collections::BTreeSet;

use stratavore_model::spending::{Action, Period, Unit};

use super::berlin::{self, CHANGE_DAYS, HOUR};
use super::host::Program;
use super::judge::{BudgetSpec, Times};
use super::world::{SECOND, World};
use super::{Failure, Step, Tally, broken};
use crate::Mutant;
use crate::random::Random;

const PROGRAM: Program = Program {
    input: 100,
    output: 2,
    at_once: 1,
    pause_ms: 0,
    answer_ms: 0,
    ends: 0,
    idles: 0,
    subscription: false,
};
const AMOUNT: u64 = 150;
/// The time within which sessions resume after a period begins.
const TIMEOUT: u64 = 20 * SECOND;

/// Simulates the year.
///
/// # Errors
///
/// The check that failed.
pub fn play_year(mutant: Option<Mutant>) -> Result<Tally, Failure> {
    let mut stops: BTreeSet<_> =
        (0..365).flat_map(|day| [berlin::half_past_two(day), berlin::midnight(day + 1)]).collect();
    for day in CHANGE_DAYS {
        let (first, next) = (berlin::midnight(day), berlin::midnight(day + 1));
        stops.extend((0..).map(|hour| first + hour * HOUR).take_while(|at| *at < next));
        // When 02:30 comes for the second time, or would have come without the change.
        stops.insert(berlin::change(day) + HOUR / 2);
    }
    World::new(Random::new(0, "year"), berlin::midnight(0), &[0, 0], 60 * SECOND, mutant)?.run(|world| {
        for period in [Period::Hourly, Period::Daily, Period::Weekly, Period::Monthly] {
            let (project, action) = (period.as_str(), Action::Park);
            world.lab.create_project(project, 1)?;
            world.programs.push((project.into(), PROGRAM));
            world.add_budget(BudgetSpec {
                scope: format!("project:{project}"),
                period,
                unit: Unit::Tokens,
                action,
                amount: AMOUNT,
            })?;
            world.launch(project);
        }
        world.add_schedule(Times::HalfPastTwo, 1)?;
        world.spend()?;
        for stop in stops {
            world.skip_to(stop - 2 * SECOND);
            world.pass(6 * SECOND)?;
            world.spend()?;
        }
        world.is_busy = false;
        world.pass(TIMEOUT)?;
        world.judge.compare(&world.lab.state, world.now)
    })
}

impl World {
    /// Runs until each session has spent something in its current period and is waiting for the next period.
    fn spend(&mut self) -> Step {
        let began = self.now;
        loop {
            let unused =
                (0..self.judge.budget_specs.len()).find(|budget| self.judge.spent(*budget, self.now) == 0);
            let all_waiting = self.hosts.iter().flat_map(|host| &host.starts).all(|start| {
                let inputs = start.waiting_inputs();
                !inputs.is_empty()
                    && self.judge.waits(&self.lab.state, self.now, &start.spender, &inputs).is_ok()
            });
            if unused.is_none() && all_waiting {
                return Ok(());
            }
            if self.now > began + TIMEOUT {
                let budget = unused.map(|budget| &self.judge.budget_specs[budget]);
                return broken("waits", format!("sessions do not go on in a new period: {budget:?}"));
            }
            self.pass(SECOND)?;
        }
    }
}
