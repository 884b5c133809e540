//! Rare situations that a rule exists for. Any change of the simulation changes what a seed does, so the summary names the first
//! seed that reaches each situation, and a test checks that its seeds still do.

use stratavore_model::command::{HostConnect, OrderStep};
use stratavore_model::state::query::coverable_runners;
use stratavore_model::{Command, HostState, OnDisconnect, RunnerState, might_run_on_clone};

use super::invariants::Step;
use super::world::World;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Situation {
    /// A copy boots while its original has an order that it has not reported (rule P8).
    CopyMeetsUnreportedStart,
    /// A copy is noticed while its original runs a `stop` runner without a deadline (rule P8).
    NoticedCopyWithoutDeadlines,
    /// An original with live runners is admitted after its copy (rule P13).
    OriginalReturns,
    /// The hello of a boot that is over arrives after that of a later one (rule P8).
    DelayedHello,
    /// A host is removed between the commit of its hello and its welcome (rule P18).
    RemovedDuringHello,
    /// A fence is applied after its runners have ended (rule P7).
    FenceWithoutRunners,
    /// A host lists an order that it never started, of a runner that has been deleted (rule P14).
    OrderOfDeletedRunner,
    /// After a restore, a host lists a start of a queued runner that is known to be over (rule P30).
    SupersededStart,
    /// A restored cluster stops waiting for a silent host (rule P30).
    WaitEnded,
    /// A pool gives up a silent host.
    VanishedHostRetired,
}

impl Situation {
    pub const ALL: &'static [Self] = &[
        Self::CopyMeetsUnreportedStart,
        Self::NoticedCopyWithoutDeadlines,
        Self::OriginalReturns,
        Self::DelayedHello,
        Self::RemovedDuringHello,
        Self::FenceWithoutRunners,
        Self::OrderOfDeletedRunner,
        Self::SupersededStart,
        Self::WaitEnded,
        Self::VanishedHostRetired,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::CopyMeetsUnreportedStart => "copy-meets-unreported-start",
            Self::NoticedCopyWithoutDeadlines => "noticed-copy-without-deadlines",
            Self::OriginalReturns => "original-returns",
            Self::DelayedHello => "delayed-hello",
            Self::RemovedDuringHello => "removed-during-hello",
            Self::FenceWithoutRunners => "fence-without-runners",
            Self::OrderOfDeletedRunner => "order-of-deleted-runner",
            Self::SupersededStart => "superseded-start",
            Self::WaitEnded => "wait-ended",
            Self::VanishedHostRetired => "vanished-host-retired",
        }
    }
}

impl World {
    pub(super) fn reach(&mut self, situation: Situation) {
        if self.checks.situations.insert(situation) {
            self.note(|| format!("situation: {}", situation.name()));
        }
    }

    pub(super) fn note_situations(&mut self, step: &Step<'_>) {
        let is_accepted = step.outcome.reply.rejected().is_none();
        match &step.entry.command {
            Command::HostConnect(hello) => {
                self.situations_of_hello(step, hello).into_iter().for_each(|situation| self.reach(situation))
            }
            Command::FenceHost(fence) if coverable_runners(step.before, fence.host).is_empty() => {
                self.reach(Situation::FenceWithoutRunners)
            }
            Command::StopWaitingForHost(_) if is_accepted => self.reach(Situation::WaitEnded),
            Command::AdvanceOrder(advance) if is_accepted && advance.step == OrderStep::Retire => {
                let host = step.before.order(advance.id).and_then(|order| order.arrived_host(step.before));
                if host.is_some_and(|host| host.state == HostState::Unreachable) {
                    self.reach(Situation::VanishedHostRetired);
                }
            }
            _ => {}
        }
    }

    fn situations_of_hello(&self, step: &Step<'_>, hello: &HostConnect) -> Vec<Situation> {
        let state = &self.log.mirror;
        let (Some(old), Some(new)) = (step.before.host(hello.host), state.host(hello.host)) else {
            return Vec::new();
        };
        let is_accepted = step.outcome.reply.rejected().is_none();
        let sender = self
            .machines
            .iter()
            .enumerate()
            .find(|(number, machine)| machine.boot_id(*number) == hello.boot_id);
        let is_new_boot = old.boot_id != hello.boot_id && old.previous_boot_id != hello.boot_id;
        let is_copy = is_new_boot && sender.is_some_and(|(_, machine)| machine.copy_of.is_some());
        let has_unreported_start =
            step.before.runners_on(old.id).any(|runner| runner.state == RunnerState::Starting);
        let lacks_deadline = state
            .runners_on(old.id)
            .any(|runner| runner.on_disconnect == OnDisconnect::Stop && might_run_on_clone(new, runner));
        let live = || hello.observations.iter().filter(|listed| !listed.state.is_ended());
        let lists_deleted = live().any(|listed| {
            listed.rev == 0
                && listed.epoch.incarnation == state.incarnation()
                && step.before.runner(listed.runner).is_none()
        });
        let lists_superseded = hello.observations.iter().any(|listed| {
            let queued =
                step.before.runner(listed.runner).filter(|runner| runner.state == RunnerState::Pending);
            let last = queued.and_then(|runner| runner.earlier.last());
            last.is_some_and(|last| {
                listed.epoch <= last.epoch && last.epoch.incarnation < state.incarnation()
            })
        });
        let cases = [
            (Situation::CopyMeetsUnreportedStart, is_accepted && is_copy && has_unreported_start),
            (Situation::NoticedCopyWithoutDeadlines, lacks_deadline),
            (
                Situation::OriginalReturns,
                is_accepted && old.previous_boot_id == hello.boot_id && live().any(|listed| listed.rev > 0),
            ),
            (Situation::DelayedHello, is_new_boot && sender.is_none() && hello.connection < old.connection),
            (Situation::OrderOfDeletedRunner, is_accepted && lists_deleted),
            (Situation::SupersededStart, is_accepted && lists_superseded),
        ];
        cases.into_iter().filter_map(|(situation, applies)| applies.then_some(situation)).collect()
    }
}
