//! Simulates a shim and the process tree of its runner. The shim kills the runner at a deadline unless the
//! host's lease is renewed. Decisions come from the product's own code: `Countdown`, `StopSequence` and
//! `ShimState`. A mutant is a bug that the simulation injects on purpose.

mod faults;

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::sans_io::{
    Countdown, DeadlineChange, DueStep, Outcome, ProcessExit, ShimState, StopAction, StopSequence,
};
use stratavore_agent::shim::wire;
use stratavore_agent::supervisor::{Deadline, DisconnectPolicy, RunnerEvent};
use stratavore_proto::v1;

use super::agent::Agent;
use super::clock::{MS, Ns, SECOND};
use super::mutant::Mutant;
use super::tree::Tree;
use super::world::{SimEvent, World};

/// The end reason of a runner that its shim stops at the deadline.
const LEASE_EXPIRED: &str = "lease_expired";

/// How far a start has come.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Stage {
    /// The process exists.
    Forked,
    /// Its deadline is armed (rule P10 in docs/internals/protocol.md).
    Armed,
    /// The command was executed.
    Running,
    /// The runner has ended, and its outcome is recorded.
    Ended,
}

#[derive(Debug)]
pub(super) struct Shim {
    countdown: Countdown,
    stop_sequence: StopSequence,
    state: ShimState,
    pub(super) stage: Stage,
    pub(super) alive: bool,
    /// The number of active faults that have sent it SIGSTOP.
    pub(super) stopped: u32,
    pub(super) unresponsive_since: Option<Ns>,
    /// Which agent process started it, as a count of the agent's restarts.
    spawner: u32,
    /// Whether the process tree dies with the shim (rule P11).
    strong: bool,
    tree: Tree,
    wakes_at: Ns,
}

impl Shim {
    pub(super) const fn tree_lives(&self) -> bool {
        self.tree.alive
    }

    pub(super) const fn is_stuck(&self) -> bool {
        self.tree.stuck
    }

    pub(super) const fn is_frozen(&self) -> bool {
        self.tree.frozen_at.is_some()
    }

    /// Whether the shim has frozen the tree at its deadline (rule P31), as opposed to a person's pause.
    pub(super) const fn is_frozen_at_deadline(&self) -> bool {
        self.is_frozen() && self.countdown.frozen_until_ns().is_some()
    }

    pub(super) const fn is_strong(&self) -> bool {
        self.strong
    }

    pub(super) fn timer_ns(&self) -> Option<u64> {
        self.countdown.kernel_timer_ns().filter(|_| self.alive)
    }

    /// Whether the shim answers on its socket.
    pub(super) const fn answers(&self) -> bool {
        self.alive && self.stopped == 0 && matches!(self.stage, Stage::Running | Stage::Ended)
    }

    /// The shim has written its identity.
    pub(super) const fn has_identity(&self) -> bool {
        self.alive && matches!(self.stage, Stage::Running | Stage::Ended)
    }

    pub(super) fn report(&self) -> v1::Observation {
        self.state.record().observation.clone().unwrap_or_default()
    }

    pub(super) fn held(&self) -> stratavore_agent::supervisor::DeadlineAndPolicy {
        let lease = self.countdown.lease();
        let policy = DisconnectPolicy { keep: lease.keep, hold_ms: lease.hold_ms };
        stratavore_agent::supervisor::DeadlineAndPolicy {
            deadline: Deadline::from_wire(lease.deadline_ns),
            policy,
        }
    }

    /// Sends SIGKILL to the processes that a dead shim left behind.
    pub(super) const fn kill_tree(&mut self) {
        self.tree.ends_at = Some(0);
        self.tree.alive = self.tree.alive && self.tree.stuck;
    }
}

impl World {
    fn shim(&mut self, machine: usize, key: &RunnerKey) -> Option<&mut Shim> {
        self.machines[machine].shims.get_mut(key)
    }

    /// The agent starts a shim; from here on it is a process of its own.
    pub(super) fn fork_shim(
        &mut self,
        machine: usize,
        key: &RunnerKey,
        start: &v1::RunnerStart,
        deadline: Deadline,
    ) {
        let deadline = if self.is(Mutant::LateStart) { Deadline::NEVER } else { deadline };
        // Every second `stop` runner stands for a task.
        let freezes = !start.keep && key.epoch().index.is_multiple_of(2);
        let lease = wire::Lease {
            deadline_ns: deadline.to_wire(),
            keep: start.keep,
            hold_ms: start.hold_ms,
            freezes,
        };
        let grace_ms = if start.kill_grace_ms == 0 { 3000 } else { start.kill_grace_ms };
        let boot_id = self.machines[machine].boot_id(machine);
        let state = ShimState::starting(key.runner_id().to_owned(), Some(key.epoch().into()), boot_id);
        let shim = Shim {
            countdown: Countdown::new(lease, grace_ms),
            stop_sequence: StopSequence::new(grace_ms),
            state,
            stage: Stage::Forked,
            alive: true,
            stopped: 0,
            unresponsive_since: None,
            spawner: self.machines[machine].agent_life,
            strong: !self.machines[machine].plan.weak,
            tree: Tree {
                alive: false,
                ends_at: None,
                status: 0,
                ignores_term: false,
                stuck: false,
                frozen_at: None,
            },
            wakes_at: Ns::MAX,
        };
        self.machines[machine].shims.insert(key.clone(), shim);
        let slow = self.wrong.slow_start > 0;
        let arming = self.random.between(MS, if slow { 2 * SECOND } else { 5 * MS });
        let preparing = self.random.between(MS, if slow { 40 * SECOND } else { 30 * MS });
        self.at_machine(machine, arming, SimEvent::Armed(key.clone()));
        self.at_machine(machine, arming + preparing, SimEvent::Exec(key.clone()));
    }

    /// The deadline is armed before the command is forked (rule P10).
    pub(super) fn armed(&mut self, machine: usize, key: &RunnerKey) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        // The event may be left from an earlier shim of this epoch, which was killed while it started.
        let is_forked = |shim: &&mut Shim| shim.alive && shim.stage == Stage::Forked;
        let Some(shim) = self.shim(machine, key).filter(is_forked) else { return };
        if shim.countdown.is_kill_due(now_ns) {
            let cause = "the deadline of its lease passed before the command could start".to_owned();
            self.notify_agent(machine, key, RunnerEvent::ShimStartFailed { cause });
            self.machines[machine].shims.remove(key);
            return;
        }
        shim.stage = Stage::Armed;
        self.schedule_wake(machine, key);
    }

    /// Executes the command, unless the deadline has passed since the fork (rule P10).
    pub(super) fn exec(&mut self, machine: usize, key: &RunnerKey) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        let wall = self.wall(self.machines[machine].ahead_ms);
        let (boot, weak) = (self.machines[machine].boot_id(machine), self.machines[machine].plan.weak);
        let tree = self.drawn_tree();
        if self.is(Mutant::LateStart) {
            self.refresh_deadline(machine, key);
        }
        let Some(shim) = self.shim(machine, key) else { return };
        if !shim.alive || shim.stage != Stage::Armed {
            return;
        }
        let started = i64::try_from(wall).unwrap_or(i64::MAX);
        if shim.countdown.is_kill_due(now_ns) {
            shim.state.mark_failed("lease_expired", String::new(), wall);
            shim.stage = Stage::Ended;
            shim.alive = false;
            let report = shim.report();
            self.record(machine, key, &report);
            return self.notify_agent(machine, key, RunnerEvent::Observed(report));
        }
        shim.stage = Stage::Running;
        shim.tree = tree;
        shim.state.mark_running(if weak { "weak" } else { "pidns" }, started, 7);
        let (report, held) = (shim.report(), shim.held());
        let deadline_ns = shim.countdown.lease().deadline_ns;
        if let Some(dir) = self.machines[machine].disk.dirs.get_mut(key) {
            dir.identity = Some((boot, started));
            dir.deadline_ns = deadline_ns;
        }
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{key} starts on {name}"));
        self.check_start(machine, key);
        let subject = &mut self.machines[machine];
        let started_it = subject.shims.get(key).is_some_and(|shim| shim.spawner == subject.agent_life);
        if let Some(agent) = subject.agent.as_mut().filter(|_| started_it) {
            agent.attached.insert(key.clone());
        }
        self.notify_agent(machine, key, RunnerEvent::Observed(report));
        self.notify_agent(machine, key, RunnerEvent::DeadlineReported(Some(held)));
        self.schedule_wake(machine, key);
    }

    fn drawn_tree(&mut self) -> Tree {
        let ends_at = match self.random.below(10) {
            0..=5 => None,
            6..=8 => Some(self.now + self.random.between(SECOND, 120 * SECOND)),
            _ => Some(self.now + self.random.between(MS, SECOND)),
        };
        let code = i32::try_from(self.random.below(3)).unwrap_or(0);
        let stuck = self.wrong.stuck > 0 && self.random.chance(300);
        Tree {
            alive: true,
            ends_at,
            status: code << 8,
            ignores_term: self.random.chance(200),
            stuck,
            frozen_at: None,
        }
    }

    /// Does everything that is due for a shim, and schedules its next wake-up.
    pub(super) fn wake_shim(&mut self, machine: usize, key: &RunnerKey) {
        let (now, now_ns) = (self.now, self.machines[machine].boottime_ns(self.now));
        let Some(shim) = self.shim(machine, key) else { return };
        shim.wakes_at = Ns::MAX;
        // The kernel's timer kills the shim even while it is stopped (rule P11).
        if shim.timer_ns().is_some_and(|timer_ns| timer_ns <= now_ns) {
            return self.shim_dies(machine, key, "its deadline has come");
        }
        let over = shim.tree.due_end().is_some_and(|ends_at| ends_at <= now);
        if over && !shim.tree.stuck {
            shim.tree.alive = false;
        }
        if shim.alive && shim.stopped == 0 && shim.stage == Stage::Running {
            self.run_shim(machine, key, now_ns);
        }
        self.schedule_wake(machine, key);
    }

    fn run_shim(&mut self, machine: usize, key: &RunnerKey, now_ns: u64) {
        let now = self.now;
        let Some(shim) = self.shim(machine, key) else { return };
        if !shim.tree.alive {
            return self.finish_shim(machine, key, Vec::new());
        }
        match shim.countdown.take_due_step(now_ns) {
            Some(DueStep::Freeze) if shim.strong && !shim.tree.stuck && !shim.state.is_stop_requested() => {
                shim.tree.frozen_at.get_or_insert(now);
                shim.countdown.mark_frozen();
                self.note(|| format!("{key} is frozen at its deadline"));
            }
            Some(step) => self.stop_shim(machine, key, step == DueStep::Kill, LEASE_EXPIRED),
            None => {}
        }
        let Some(shim) = self.shim(machine, key).filter(|shim| shim.stage == Stage::Running) else { return };
        if let Some(step) = shim.stop_sequence.tick(now_ns / MS) {
            self.apply_stop_action(machine, key, step);
        }
    }

    /// Sets a new deadline, as if it had arrived on the shim's socket.
    pub(super) fn set_lease(&mut self, machine: usize, key: &RunnerKey, to: wire::SetLease) {
        let (now, now_ns) = (self.now, self.machines[machine].boottime_ns(self.now));
        let is_thaw_lost = self.is(Mutant::ThawIsLost);
        let Some(shim) = self.shim(machine, key) else { return };
        match shim.countdown.set_deadline(to, now_ns) {
            DeadlineChange::Ignored | DeadlineChange::Moved => {}
            DeadlineChange::Doomed => self.stop_shim(machine, key, true, LEASE_EXPIRED),
            DeadlineChange::Thawed => {
                if !shim.state.is_paused() && !is_thaw_lost {
                    shim.tree.thaw(now);
                }
                self.note(|| format!("{key} is thawed"));
                self.check_thaw(machine, key);
            }
        }
    }

    pub(super) fn stop_shim(&mut self, machine: usize, key: &RunnerKey, force: bool, reason: &str) {
        let is_frozen = self.shim(machine, key).is_some_and(|shim| shim.is_frozen_at_deadline());
        let (force, reason) = if is_frozen { (true, LEASE_EXPIRED) } else { (force, reason) };
        let now_ns = self.machines[machine].boottime_ns(self.now);
        let (now, expired) = (self.now, reason == LEASE_EXPIRED);
        let subject = &mut self.machines[machine];
        let by_machine = expired || subject.power.going_down.is_some();
        let Some(shim) = subject.shims.get_mut(key).filter(|shim| shim.stage == Stage::Running) else {
            return;
        };
        // A runner that is already stopping keeps its first reason, so it does not count as stopped by the
        // machine (lease expiry or shutdown).
        if by_machine && shim.report().state() != v1::RunnerState::Stopping {
            self.taken.note(key, now);
        }
        let step = shim.stop_sequence.stop(now_ns / MS, force);
        shim.state.mark_stopping(reason);
        let report = shim.report();
        self.notify_agent(machine, key, RunnerEvent::Observed(report));
        if let Some(step) = step {
            self.apply_stop_action(machine, key, step);
        }
        self.schedule_wake(machine, key);
    }

    /// The agent makes one attempt, which is lost if the shim does not answer.
    pub(super) fn set_paused(&mut self, machine: usize, key: &RunnerKey, paused: bool) {
        let now = self.now;
        let lifts_deadline = self.is(Mutant::PauseLiftsDeadline);
        let is_lost = !paused && self.is(Mutant::UnpauseIsLost);
        let Some(shim) = self.shim(machine, key).filter(|shim| shim.answers() && !is_lost) else { return };
        if shim.stage == Stage::Ended || shim.state.is_stop_requested() || shim.state.is_paused() == paused {
            return;
        }
        if paused {
            shim.tree.frozen_at.get_or_insert(now);
        } else if !shim.is_frozen_at_deadline() {
            shim.tree.thaw(now);
        }
        if lifts_deadline {
            shim.countdown.disarm();
        }
        shim.state.mark_paused(paused);
        let report = shim.report();
        self.notify_agent(machine, key, RunnerEvent::Observed(report));
        self.schedule_wake(machine, key);
    }

    fn apply_stop_action(&mut self, machine: usize, key: &RunnerKey, step: StopAction) {
        let (now, obeys_interrupt) = (self.now, self.random.chance(500));
        let Some(shim) = self.shim(machine, key) else { return };
        if !shim.is_frozen_at_deadline() {
            shim.tree.thaw(now);
        }
        let tree = &mut shim.tree;
        let soon = now + 40 * MS;
        match step {
            StopAction::Interrupt if obeys_interrupt => {
                tree.ends_at = Some(tree.ends_at.unwrap_or(soon).min(soon))
            }
            StopAction::Interrupt => {}
            StopAction::Terminate if !tree.ignores_term => {
                tree.ends_at = Some(tree.ends_at.unwrap_or(soon).min(soon));
                tree.status = 15;
            }
            StopAction::Terminate => {}
            StopAction::Kill => {
                tree.status = 9;
                tree.ends_at = Some(now);
                if !tree.stuck {
                    tree.alive = false;
                    self.finish_shim(machine, key, Vec::new());
                }
            }
            StopAction::GiveUp => self.finish_shim(machine, key, vec!["7 stuck".into()]),
        }
    }

    fn finish_shim(&mut self, machine: usize, key: &RunnerKey, leftovers: Vec<String>) {
        let wall = self.wall(self.machines[machine].ahead_ms);
        let Some(shim) = self.shim(machine, key) else { return };
        shim.stop_sequence.mark_done();
        shim.countdown.disarm();
        shim.stage = Stage::Ended;
        let ended = ProcessExit { status: shim.tree.status, user_us: 0, system_us: 0, max_rss_bytes: 0 };
        let ended = leftovers.is_empty().then_some(ended);
        shim.state.mark_ended(
            Outcome {
                is_disk_full: false,
                process_exit: ended,
                oom_killed: false,
                leftovers,
                dropped_bytes: 0,
            },
            0,
            wall,
        );
        let report = shim.report();
        if report.reason == "not_wanted" && self.is_wanted(key) {
            self.broken(
                "P8",
                format!("{key} lived, nobody asked for its end, and its host was told to end it"),
            );
        }
        self.record(machine, key, &report);
        self.notify_agent(machine, key, RunnerEvent::Observed(report));
    }

    fn is_wanted(&self, key: &RunnerKey) -> bool {
        let state = &self.log.mirror;
        let epoch =
            stratavore_model::Epoch { incarnation: key.epoch().incarnation, index: key.epoch().index };
        let runner = key.runner_id().parse().ok().and_then(|id| state.runner(id));
        // A command from before a restore does not belong to this state.
        epoch.incarnation == state.incarnation()
            && runner.is_some_and(|runner| {
                runner.is_live() && runner.epoch == Some(epoch) && runner.want == stratavore_model::Want::Run
            })
    }

    /// Writes the runner's final report to its directory.
    pub(super) fn record(&mut self, machine: usize, key: &RunnerKey, report: &v1::Observation) {
        if let Some(dir) = self.machines[machine].disk.dirs.get_mut(key) {
            dir.record.get_or_insert_with(|| report.clone());
        }
        let name = self.machines[machine].name.clone();
        self.note(|| format!("{key} has ended on {name}: {}", report.reason));
    }

    /// Kills the shim. Its process tree dies with it, if the host supports that (rule P11).
    pub(super) fn shim_dies(&mut self, machine: usize, key: &RunnerKey, why: &str) {
        let name = self.machines[machine].name.clone();
        let silent = self.is(Mutant::SilentShimDeath);
        let now = self.now;
        let Some(shim) = self.machines[machine].shims.get_mut(key).filter(|shim| shim.alive) else { return };
        shim.alive = false;
        shim.unresponsive_since = None;
        if shim.tree.alive && shim.report().state() != v1::RunnerState::Stopping {
            self.taken.note(key, now);
        }
        if shim.strong && !silent {
            shim.tree.ends_at = Some(0);
            shim.tree.alive &= shim.tree.stuck;
        }
        let armed_ns = shim.countdown.lease().deadline_ns;
        if let Some(dir) = self.machines[machine].disk.dirs.get_mut(key) {
            dir.deadline_ns = armed_ns;
        }
        self.note(|| format!("the shim of {key} on {name} dies: {why}"));
        if !silent {
            self.at_agent(machine, 5 * MS, SimEvent::Readopt(key.clone()));
        }
        self.schedule_wake(machine, key);
    }

    /// Used only by mutants: sets a deadline as if a grant had just arrived.
    pub(super) fn refresh_deadline(&mut self, machine: usize, key: &RunnerKey) {
        let now_ns = self.machines[machine].boottime_ns(self.now);
        let Some(shim) = self.shim(machine, key) else { return };
        let lease = shim.countdown.lease();
        let lower = lease.deadline_ns == 0 && !lease.keep;
        if lease.deadline_ns != 0 || lower {
            let deadline_ns = now_ns + lease.hold_ms * MS;
            self.set_lease(machine, key, wire::SetLease { deadline_ns, lower, may_thaw: true });
        }
    }

    /// Schedules the next wake-up: the timer, the stop sequence, or the end of the command.
    pub(super) fn schedule_wake(&mut self, machine: usize, key: &RunnerKey) {
        let (now, subject) = (self.now, &mut self.machines[machine]);
        let clock = subject.clock;
        let Some(shim) = subject.shims.get_mut(key) else { return };
        let timer = shim.timer_ns().filter(|_| shim.stage != Stage::Forked);
        let runs = shim.alive && shim.stopped == 0 && shim.stage == Stage::Running;
        let stop_sequence = shim.stop_sequence.deadline().filter(|_| runs).map(|ms| ms * MS);
        let countdown = shim.countdown.next_step_at_ms().filter(|_| runs).map(|ms| ms * MS);
        let local = [timer, stop_sequence, countdown].into_iter().flatten().min();
        let end = shim.tree.due_end().filter(|_| shim.tree.alive && !shim.tree.stuck);
        let wake = [local.map(|local| clock.when(local)), end].into_iter().flatten().min();
        let Some(wake) = wake.map(|wake| wake.max(now + 1)).filter(|wake| *wake < shim.wakes_at) else {
            return;
        };
        shim.wakes_at = wake;
        self.at_machine(machine, wake - now, SimEvent::ShimWake(key.clone()));
    }

    /// Sends the event to the agent, if the agent is connected to this shim.
    pub(super) fn notify_agent(&mut self, machine: usize, key: &RunnerKey, event: RunnerEvent) {
        let after = self.random.between(MS / 10, 2 * MS);
        let subject = &mut self.machines[machine];
        let started_it = subject.shims.get(key).is_some_and(|shim| shim.spawner == subject.agent_life);
        let follows = |agent: &&mut Agent| started_it || agent.attached.contains(key);
        let at = subject.agent.as_mut().filter(follows).map(|agent| {
            // In order per runner, as the task that follows the runner reports them.
            let last = agent.last_event_at.entry(key.clone()).or_insert(0);
            *last = (*last + 1).max(self.now + after);
            *last
        });
        if let Some(at) = at {
            self.at_agent(machine, at - self.now, SimEvent::FromShim(key.clone(), Box::new(event)));
        }
    }
}
