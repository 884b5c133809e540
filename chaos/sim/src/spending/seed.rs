//! Runs one seed of the spending simulation: a few minutes around the end of a budget period, with random
//! faults. Then the faults end, and the totals have to add up.

use stratavore_model::spending::{Action, GLOBAL, Period, Unit, budgets};

use super::berlin::{self, CHANGE_DAYS, HOUR, MONTHS};
use super::host::{Program, Start};
use super::judge::{BudgetSpec, Judge, Times};
use super::world::{DELAY_MAX, SECOND, World};
use super::{Failure, Step, Tally};
use crate::Mutant;
use crate::plan::CLOCK_PPM_MAX;
use crate::random::Random;

const PROJECTS: [&str; 3] = ["api", "docs", "web"];
const PERIODS: [Period; 4] = [Period::Hourly, Period::Daily, Period::Weekly, Period::Monthly];
/// How many seconds of faults are simulated before and after the end of the period.
const BEFORE: u64 = 120;
const AFTER: u64 = 90;
/// Time enough for all reports, for unused grants to be recalled, and for all waiting requests to be
/// answered.
const SETTLE: u64 = 30 * SECOND;

#[derive(Debug, Clone, Copy)]
enum Fault {
    Cut,
    Lossy,
    Election,
    AgentKill,
    ProxyKill,
    ProxyUpgrade,
    PowerCut,
    WallClock,
}

const FAULTS: [(Fault, &str); 8] = [
    (Fault::Cut, "host cut off"),
    (Fault::Lossy, "lossy network"),
    (Fault::Election, "leader killed"),
    (Fault::AgentKill, "agent killed"),
    (Fault::ProxyKill, "proxy killed"),
    (Fault::ProxyUpgrade, "proxy upgraded"),
    (Fault::PowerCut, "power cut"),
    (Fault::WallClock, "wall clock set"),
];

fn one_of<T: Copy, const N: usize>(random: &mut Random, all: [T; N]) -> T {
    all[random.index(N)]
}

/// Runs a seed.
///
/// # Errors
///
/// The check that failed.
pub fn play(seed: u64, mutant: Option<Mutant>) -> Result<Tally, Failure> {
    let mut random = Random::new(seed, "spending");
    let (day, month_start) = (random.between(1, 300), MONTHS[random.index(10)]);
    let changes = CHANGE_DAYS.map(berlin::change);
    let period_ends = [
        berlin::midnight(day) + 9 * HOUR,
        berlin::midnight(day),
        berlin::midnight(month_start),
        changes[0],
        changes[1],
    ];
    let start_time = one_of(&mut random, period_ends) - BEFORE * SECOND + random.below(SECOND / 4);
    let mut clocks: Vec<_> =
        (0..random.between(1, 3)).map(|_| one_of(&mut random, [-CLOCK_PPM_MAX, 0, CLOCK_PPM_MAX])).collect();
    // The clock of the host that the targeted fault cuts off.
    clocks.insert(0, -CLOCK_PPM_MAX);
    let hold = one_of(&mut random, [20, 120]) * SECOND;
    World::new(random, start_time, &clocks, hold, mutant)?.run(|world| {
        world.set_up()?;
        world.inject_faults()?;
        world.heal()
    })
}

impl World {
    fn set_up(&mut self) -> Step {
        // Short answers keep the allowed overrun small. Large budgets give grants that last through an
        // outage.
        let (longest, scale) = (one_of(&mut self.random, [10, 10, 2000]), one_of(&mut self.random, [1, 40]));
        for project in PROJECTS {
            self.lab.create_project(project, 100)?;
            let random = &mut self.random;
            let program = Program {
                input: one_of(random, [200, 1000]),
                output: one_of(random, [10, longest, longest]),
                at_once: one_of(random, [1, 4]),
                pause_ms: one_of(random, [SECOND, 6 * SECOND]),
                answer_ms: one_of(random, [SECOND, 5 * SECOND]),
                ends: 15,
                idles: one_of(random, [0, 30]),
                subscription: random.chance(150),
            };
            self.programs.push((project.into(), program));
        }
        for scope in [GLOBAL, "user:admin", "project:api", "project:web"] {
            if scope == GLOBAL || self.random.chance(300) {
                self.add_random_budget(scope, scale * if scope == GLOBAL { 150_000 } else { 80_000 })?;
            }
        }
        let (once, every) = (self.random.between(1, BEFORE + AFTER), one_of(&mut self.random, [10, 15, 30]));
        self.add_schedule(Times::Once(self.now + once * SECOND), 1)?;
        self.add_schedule(Times::EverySeconds(every), 2)
    }

    /// Adds a random budget of at most about `max_tokens` tokens.
    fn add_random_budget(&mut self, scope: &str, max_tokens: u64) -> Step {
        let random = &mut self.random;
        let (unit, per_token) = one_of(random, [(Unit::Tokens, 1), (Unit::MicroUsd, 3)]);
        let budget = BudgetSpec {
            scope: scope.into(),
            period: if random.chance(600) { Period::Hourly } else { one_of(random, PERIODS) },
            unit,
            action: if random.chance(750) {
                Action::Park
            } else {
                one_of(random, [Action::Stop, Action::Warn])
            },
            amount: random.between(max_tokens / 10, max_tokens) * per_token,
        };
        self.add_budget(budget)
    }

    fn inject_faults(&mut self) -> Step {
        // A few kinds of faults together find more bugs than all at once.
        let faults: Vec<_> = FAULTS.into_iter().filter(|_| self.random.chance(550)).collect();
        // A targeted fault: one host is cut off from long before the period's end until after it.
        let cut_off_at = self.random.between(5, 25) * one_of(&mut self.random, [1, 1, 100]);
        // A targeted load: every program sends a request in the first moment of the next period.
        let all_at_once = self.random.chance(600);
        for second in 0..BEFORE + AFTER {
            if second == cut_off_at {
                self.note("host cut off", "(host-0, until the next period)".into());
                self.hosts[0].cut_until = self.now + BEFORE * SECOND;
            }
            self.is_busy = !(all_at_once && (BEFORE - 6..BEFORE).contains(&second));
            if self.has_leader() {
                self.act()?;
            }
            for (fault, name) in &faults {
                if self.random.chance(14) {
                    self.fail(*fault, name)?;
                }
            }
            self.pass(SECOND)?;
        }
        Ok(())
    }

    /// Performs the users' actions for one second.
    fn act(&mut self) -> Step {
        let sessions =
            self.lab.state.runners().filter(|it| it.is_live() && it.spec.session.is_some()).count();
        let project = one_of(&mut self.random, PROJECTS);
        if sessions < 5
            && let Some(scope) = self.launch(project)
            && self.random.chance(250)
        {
            self.add_random_budget(&scope, 20_000)?;
        }
        let budget = self.random.index(self.judge.budget_specs.len());
        match self.random.below(300) {
            0..3 => self.set_budget(budget, self.judge.budget_specs[budget].amount * 3 / 2),
            3 => self.set_budget(budget, self.judge.budget_specs[budget].amount / 2),
            4 => self.reset_budget(budget),
            _ => Ok(()),
        }
    }

    fn fail(&mut self, fault: Fault, name: &'static str) -> Step {
        let (at, longest) = (self.random.index(self.hosts.len()), one_of(&mut self.random, [10, 40, 150]));
        let (now, lasts) = (self.now, self.random.between(longest / 2, longest) * SECOND);
        self.note(name, format!("(host-{at}, {} s)", lasts / SECOND));
        let loses_estimates = self.is(Mutant::NoEstimate);
        let host = &mut self.hosts[at];
        match fault {
            Fault::Cut => host.cut_until = host.cut_until.max(now + lasts),
            Fault::Lossy => self.lossy_until = self.lossy_until.max(now + lasts),
            Fault::Election => (self.elected_at, self.lab.term) = (now + lasts / 3, self.lab.term + 1),
            Fault::AgentKill => host.kill_agent(now + lasts / 5),
            Fault::ProxyKill => host.kill_proxy(loses_estimates)?,
            Fault::ProxyUpgrade => host.upgrade_proxy(),
            Fault::PowerCut => host.cut_power(now, now + lasts / 2)?,
            Fault::WallClock => host.wall_ahead_ms += one_of(&mut self.random, [-2, 2]) * HOUR.cast_signed(),
        }
        Ok(())
    }

    fn heal(&mut self) -> Step {
        self.note("everything heals", String::new());
        (self.elected_at, self.lossy_until) = (self.elected_at.min(self.now), self.lossy_until.min(self.now));
        self.hosts.iter_mut().for_each(|host| (host.cut_until, host.agent_back_at) = (0, 0));
        self.pass(DELAY_MAX)?;
        if self.random.chance(600) {
            self.force_recall()?;
        }
        self.is_busy = false;
        self.settle()?;
        // Removes every reason to wait: either all periods end, or all budgets are raised.
        if self.random.chance(500) {
            self.skip_to(self.now + 32 * 24 * HOUR);
        } else {
            (0..self.judge.budget_specs.len()).try_for_each(|budget| self.set_budget(budget, 100_000_000))?;
        }
        self.settle()?;
        self.hosts.iter_mut().flat_map(|host| &mut host.starts).for_each(Start::end);
        self.pass(10 * SECOND)?;
        self.judge.compare(&self.lab.state, self.now)?;
        Judge::nothing_is_granted(&self.lab.state)
    }

    /// Lowers the global budget to what is spent or granted and launches a new session, so that grants have
    /// to be recalled over a lossy network.
    fn force_recall(&mut self) -> Step {
        let spent_or_granted =
            budgets(&self.lab.state, Some(GLOBAL)).map(|row| row.spent + row.granted).sum();
        self.set_budget(0, spent_or_granted)?;
        self.launch(PROJECTS[1]);
        self.pass(3 * SECOND)?;
        self.lossy_until = self.now + DELAY_MAX;
        self.pass(2 * DELAY_MAX)
    }

    fn settle(&mut self) -> Step {
        self.pass(SETTLE)?;
        for start in self.hosts.iter().flat_map(|host| &host.starts) {
            self.judge.waits(&self.lab.state, self.now, &start.spender, &start.waiting_inputs())?;
        }
        self.judge.compare(&self.lab.state, self.now)
    }
}
