//! A reference model: the state machine's rules a second time, written naively with vectors and full scans.
//! `sequences.rs` compares the two after each of hundreds of random commands.
#![allow(clippy::unwrap_used, reason = "a test fails by panicking")]

mod compare;
mod ends;
mod fences;
mod hosts;
mod restarts;
mod room;

use ends::Cause;
use stratavore_model::{
    Code, HostId, HostState, LeaseBound, LostReason, RestartPolicy, RunnerId, RunnerState,
};

#[derive(Debug, Clone)]
pub(crate) struct Project {
    pub(crate) name: String,
    pub(crate) max: u32,
}

#[derive(Debug, Clone)]
pub(crate) struct Runner {
    pub(crate) id: RunnerId,
    pub(crate) project: usize,
    pub(crate) slots: u32,
    /// Order in the queue.
    pub(crate) ticket: u64,
    pub(crate) state: RunnerState,
    pub(crate) lost: Option<LostReason>,
    /// Whether it was asked to stop; `Some(true)` means by force.
    pub(crate) stop: Option<bool>,
    /// Whether it restarts once it has stopped.
    pub(crate) again: bool,
    pub(crate) admitted: bool,
    pub(crate) host: Option<usize>,
    /// Log index of the placement.
    pub(crate) epoch: Option<u64>,
    pub(crate) rev: u64,
    pub(crate) settled: bool,
    pub(crate) restarts: u32,
    /// Whether it was launched with `OnDisconnect::Stop`.
    pub(crate) restartable: bool,
    pub(crate) hold_asked: u64,
    /// Whether it keeps running when its host loses contact. This is decided when it is placed.
    pub(crate) keep: bool,
    pub(crate) hold: u64,
    pub(crate) policy: RestartPolicy,
    /// Restarts in a row by the policy.
    pub(crate) attempts: u32,
    pub(crate) not_before: u64,
    pub(crate) placed_at: u64,
    /// Whether the product keeps a retry record for it: with a restart policy or, since version 6, after a
    /// restart.
    pub(crate) has_retry: bool,
    /// Restarts in a row that neither its command nor a person caused.
    pub(crate) involuntary: u32,
    /// Asked to stop by a drain.
    pub(crate) moves: bool,
    /// If its host has rebooted: the host's epoch in which the runner ran, and by how much maintenance had
    /// lengthened holds.
    pub(crate) boot: Option<(u64, u64)>,
    /// Whether its host set no deadlines in that boot.
    pub(crate) was_unbounded: bool,
    /// Host and epoch of its last start, while nobody has reported how that ended.
    pub(crate) assumed_lost: Option<(usize, u64)>,
}

#[derive(Debug, Clone)]
pub(crate) struct Host {
    pub(crate) id: HostId,
    pub(crate) name: String,
    pub(crate) slots: u32,
    pub(crate) state: HostState,
    pub(crate) cordoned: bool,
    pub(crate) epoch: Option<u64>,
    /// Every boot so far, the current one last.
    pub(crate) boots: Vec<u32>,
    pub(crate) connection: u64,
    /// Whether it cannot reliably kill a whole process tree (`KillMechanism::Weak`).
    pub(crate) weak: bool,
    pub(crate) bound: LeaseBound,
    /// By how much maintenance has lengthened its runners' holds, in ms.
    pub(crate) widened: u64,
    pub(crate) fenced: Option<u64>,
    pub(crate) covered: Vec<(RunnerId, u64)>,
    /// The host's epoch before its last reboot, and the index of the entry that recorded the reboot.
    pub(crate) rebooted: Option<(u64, u64)>,
    pub(crate) draining: bool,
    pub(crate) cloned: bool,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Reported {
    pub(crate) runner: RunnerId,
    pub(crate) epoch: u64,
    pub(crate) rev: u64,
    pub(crate) state: RunnerState,
}

#[derive(Debug, Clone, Default)]
pub(crate) struct Reference {
    /// Whether the cluster version is 6 or later.
    pub(crate) since_v6: bool,
    since_v7: bool,
    since_v8: bool,
    pub(crate) projects: Vec<Project>,
    pub(crate) runners: Vec<Runner>,
    pub(crate) hosts: Vec<Host>,
    /// When maintenance ends, and by how much it lengthens holds.
    maintenance: Option<(u64, u64)>,
    tickets: u64,
}

fn ended(state: RunnerState) -> bool {
    matches!(state, RunnerState::Terminated | RunnerState::Failed)
}

fn placed(runner: &Runner) -> bool {
    !ended(runner.state) && runner.state != RunnerState::Pending
}

impl Reference {
    /// An empty model for a cluster of this version.
    pub(crate) fn of(version: u32) -> Self {
        Self { since_v6: version >= 6, since_v7: version >= 7, since_v8: version >= 8, ..Self::default() }
    }

    fn ticket(&mut self) -> u64 {
        self.tickets += 1;
        self.tickets
    }

    fn admitted(&self, project: usize) -> u32 {
        self.runners.iter().filter(|r| r.project == project && r.admitted).count() as u32
    }

    pub(crate) fn used(&self, host: usize) -> u32 {
        let on = |r: &&Runner| r.host == Some(host) && (placed(r) || !r.settled);
        self.runners.iter().filter(on).map(|r| r.slots).sum()
    }

    /// Whether the host takes new runners.
    fn open(&self, host: usize) -> bool {
        self.hosts[host].state == HostState::Ready && !self.hosts[host].cordoned
    }

    fn free(&self, host: usize) -> u32 {
        self.hosts[host].slots.saturating_sub(self.used(host))
    }

    /// Gives every free quota slot to the runner that has waited longest.
    fn fill_quotas(&mut self) {
        for project in 0..self.projects.len() {
            while self.admitted(project) < self.projects[project].max {
                let waits =
                    |r: &&mut Runner| r.project == project && r.state == RunnerState::Pending && !r.admitted;
                let Some(next) = self.runners.iter_mut().filter(waits).min_by_key(|r| r.ticket) else {
                    break;
                };
                next.admitted = true;
            }
        }
    }

    pub(crate) fn create_project(&mut self, name: &str, max: u32) -> Result<(), Code> {
        if self.projects.iter().any(|p| p.name == name) {
            return Err(Code::ProjectExists);
        }
        self.projects.push(Project { name: name.into(), max });
        Ok(())
    }

    pub(crate) fn set_quota(&mut self, project: usize, max: u32) -> Result<(), Code> {
        self.projects[project].max = max;
        while self.since_v6 && self.admitted(project) > max {
            let unused =
                |r: &&mut Runner| r.project == project && r.state == RunnerState::Pending && r.admitted;
            let Some(last) = self.runners.iter_mut().filter(unused).max_by_key(|r| r.ticket) else { break };
            last.admitted = false;
        }
        self.fill_quotas();
        Ok(())
    }

    pub(crate) fn launch(
        &mut self,
        project: usize,
        ids: &[RunnerId],
        slots: u32,
        no_queue: bool,
        (restartable, hold_asked, policy): (bool, u64, RestartPolicy),
    ) -> Result<(), Code> {
        if policy != RestartPolicy::Never && !restartable {
            return Err(Code::BadArgument);
        }
        if no_queue {
            let wanted = ids.len() as u32;
            if self.admitted(project) + wanted > self.projects[project].max {
                return Err(Code::QuotaReached);
            }
            let open: Vec<_> = (0..self.hosts.len()).filter(|h| self.open(*h)).collect();
            let queue = self.runners.iter().filter(|r| r.state == RunnerState::Pending && r.admitted);
            let queued: u32 = queue.map(|r| r.slots).sum();
            let free: u32 = open.iter().map(|h| self.free(*h)).sum();
            if open.is_empty() {
                return Err(Code::NoSuitableHost);
            }
            if queued + wanted * slots > free || !open.iter().any(|h| self.free(*h) >= slots) {
                return Err(Code::NoCapacity);
            }
            if self.since_v6 && self.places_behind_queue(&open, slots) < wanted {
                return Err(Code::NoCapacity);
            }
        }
        for id in ids {
            let ticket = self.ticket();
            self.runners.push(Runner {
                id: *id,
                project,
                slots,
                ticket,
                state: RunnerState::Pending,
                lost: None,
                stop: None,
                again: false,
                admitted: false,
                host: None,
                epoch: None,
                rev: 0,
                settled: true,
                restarts: 0,
                restartable,
                hold_asked,
                keep: true,
                hold: 0,
                policy,
                attempts: 0,
                not_before: 0,
                placed_at: 0,
                has_retry: policy != RestartPolicy::Never,
                involuntary: 0,
                moves: false,
                boot: None,
                was_unbounded: false,
                assumed_lost: None,
            });
        }
        self.fill_quotas();
        Ok(())
    }

    pub(crate) fn assign(&mut self, runner: usize, host: usize, (index, now): (u64, u64)) -> bool {
        let fits = self.open(host) && self.free(host) >= self.runners[runner].slots;
        let weak = self.hosts[host].weak;
        let lender = Some(&self.runners[runner]).filter(|runner| !runner.admitted);
        let lender = lender.map(|runner| self.lender(runner.project));
        let runner = &mut self.runners[runner];
        let may = lender != Some(None) && now >= runner.not_before;
        let ok = fits && runner.state == RunnerState::Pending && may;
        if ok {
            runner.admitted = true;
            if runner.has_retry {
                (runner.not_before, runner.placed_at) = (0, now);
            }
            (runner.state, runner.host, runner.epoch) = (RunnerState::Starting, Some(host), Some(index));
            runner.keep = !runner.restartable || weak;
            runner.hold = if runner.hold_asked == 0 { 120_000 } else { runner.hold_asked };
            if let Some(lender) = lender.flatten() {
                self.runners[lender].admitted = false;
            }
        }
        ok
    }

    fn end(&mut self, at: usize, state: RunnerState, settled: bool) {
        let ticket = self.ticket();
        let runner = &mut self.runners[at];
        (runner.state, runner.lost, runner.admitted, runner.settled) = (state, None, false, settled);
        (runner.moves, runner.boot) = (false, runner.boot.filter(|_| !settled));
        let not_before = std::mem::take(&mut runner.not_before);
        if runner.again && settled {
            (runner.state, runner.host, runner.epoch) = (RunnerState::Pending, None, None);
            (runner.stop, runner.rev, runner.ticket) = (None, 0, ticket);
            runner.restarts += 1;
            runner.not_before = not_before;
            // The runner reuses its own quota slot, ahead of any waiting runner.
            let project = runner.project;
            if self.admitted(project) < self.projects[project].max {
                self.runners[at].admitted = true;
            }
        }
        self.runners[at].again = false;
        self.fill_quotas();
    }

    fn observe(&mut self, host: usize, seen: Reported, now: u64) {
        let Some(at) = self.runners.iter().position(|r| r.id == seen.runner) else { return };
        let silent = self.since_v6 && self.hosts[host].state == HostState::Unreachable;
        let runner = &mut self.runners[at];
        if runner.epoch != Some(seen.epoch) || runner.host != Some(host) {
            if runner.assumed_lost == Some((host, seen.epoch)) && ended(seen.state) {
                self.correct(at, seen, now);
            }
            return;
        }
        if ended(runner.state) {
            if ended(seen.state) && seen.rev >= runner.rev && !runner.settled {
                (runner.settled, runner.rev, runner.boot) = (true, seen.rev, None);
            }
            return;
        }
        if seen.rev < runner.rev {
            return;
        }
        let rebooted = runner.lost.filter(|lost| *lost == LostReason::HostRebooted);
        runner.lost = if silent { rebooted.or(Some(LostReason::HostUnreachable)) } else { None };
        if seen.rev > 0 && !ended(seen.state) && !silent {
            runner.boot = None;
        }
        let order = |state: RunnerState| match state {
            RunnerState::Pending => 0,
            RunnerState::Starting => 1,
            RunnerState::Running | RunnerState::Paused => 2,
            RunnerState::Stopping => 3,
            RunnerState::Terminated | RunnerState::Failed => 4,
        };
        if (seen.rev == runner.rev && runner.rev > 0) || order(seen.state) < order(runner.state) {
            return;
        }
        runner.rev = seen.rev;
        if ended(seen.state) { self.end_by_itself(at, seen.state, now) } else { runner.state = seen.state }
    }

    pub(crate) fn report(&mut self, host: usize, seen: Reported, now: u64) -> Result<(), Code> {
        match self.hosts[host].state {
            HostState::Removed => return Err(Code::IdentityRemoved),
            _ if self.hosts[host].epoch.is_none() => return Err(Code::Fenced),
            _ => {}
        }
        self.observe(host, seen, now);
        Ok(())
    }

    pub(crate) fn kill(&mut self, at: usize, force: bool) -> Result<(), Code> {
        let runner = &mut self.runners[at];
        match runner.state {
            state if ended(state) => return Err(Code::RunnerEnded),
            RunnerState::Pending => self.end(at, RunnerState::Terminated, true),
            _ if force && runner.lost.is_some() => {
                (runner.again, runner.moves) = (false, false);
                self.end(at, RunnerState::Failed, false);
            }
            _ => {
                runner.stop = Some(force || runner.stop == Some(true));
                (runner.again, runner.moves) = (false, false);
            }
        }
        Ok(())
    }

    pub(crate) fn kill_project(&mut self, project: usize) -> Result<(), Code> {
        let mut live: Vec<_> = (0..self.runners.len()).collect();
        live.retain(|at| self.runners[*at].project == project && !ended(self.runners[*at].state));
        // Sort by id, as the real command does. A runner that gets a quota slot during the loop is killed too.
        live.sort_by_key(|at| self.runners[*at].id);
        for at in live {
            self.kill(at, false)?;
        }
        Ok(())
    }

    pub(crate) fn restart(&mut self, at: usize) -> Result<(), Code> {
        let ticket = self.ticket();
        let runner = &mut self.runners[at];
        if runner.lost.is_some() {
            return Err(Code::HostDisconnected);
        }
        // A runner that is queued with no delay already starts as soon as it can, so nothing is restarted.
        let queued = runner.state == RunnerState::Pending && runner.not_before == 0;
        if !queued && (!ended(runner.state) || runner.settled) {
            (runner.attempts, runner.involuntary, runner.not_before) = (0, 0, 0);
        }
        match runner.state {
            RunnerState::Pending => {}
            RunnerState::Terminated | RunnerState::Failed => {
                if !runner.settled {
                    return Err(Code::RunnerUnsettled);
                }
                runner.has_retry |= self.since_v6 && runner.epoch.is_some();
                (runner.state, runner.host, runner.epoch) = (RunnerState::Pending, None, None);
                (runner.stop, runner.rev, runner.ticket, runner.assumed_lost) = (None, 0, ticket, None);
                runner.restarts += 1;
                self.fill_quotas();
            }
            _ => {
                runner.stop = Some(runner.stop == Some(true));
                (runner.again, runner.moves) = (true, false);
            }
        }
        Ok(())
    }

    pub(crate) fn cordon(&mut self, host: usize, cordoned: bool) -> Result<(), Code> {
        if self.hosts[host].state == HostState::Removed {
            return Err(Code::HostRemoved);
        }
        self.hosts[host].cordoned = cordoned;
        self.hosts[host].draining &= cordoned;
        self.hosts[host].cloned &= cordoned;
        Ok(())
    }

    pub(crate) fn remove_host(&mut self, host: usize, force: bool, now: u64) -> Result<(), Code> {
        if self.hosts[host].state == HostState::Removed {
            return Err(Code::HostRemoved);
        }
        let on = self.on(host);
        if !force && on.iter().any(|at| placed(&self.runners[*at])) {
            return Err(Code::HostHasRunners);
        }
        let silent = self.hosts[host].state != HostState::Ready;
        for at in on {
            if ended(self.runners[at].state) {
                (self.runners[at].settled, self.runners[at].boot) = (true, None);
            } else if self.may_be_fenced(at) || self.waits_for_reboot(at) {
                self.runners[at].lost = self.runners[at].lost.or(Some(LostReason::HostRemoved));
            } else if self.since_v6 {
                let hold = self.runners[at].hold;
                self.conclude(at, RunnerState::Failed, Cause::Machine, now);
                if self.runners[at].state == RunnerState::Pending && !silent {
                    self.runners[at].not_before = now + hold.min(300_000);
                }
            } else {
                self.runners[at].again = false;
                self.end(at, RunnerState::Failed, true);
            }
        }
        let record = &mut self.hosts[host];
        record.fenced = record.epoch.or(record.fenced);
        (record.state, record.epoch, record.draining) = (HostState::Removed, None, false);
        self.follow_host_count();
        Ok(())
    }
}
