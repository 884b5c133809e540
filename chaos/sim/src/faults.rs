//! Fault injection: one table of fault kinds, with what each does when it begins and when it ends.

use super::clock::{Ns, SECOND, format_time};
use super::network::Endpoint;
use super::world::{SimEvent, World};

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $weight:literal;)*) => {
        /// A kind of fault.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub enum FaultKind {
            $($(#[$doc])* $variant,)*
        }

        impl FaultKind {
            /// Every kind.
            pub const ALL: &'static [Self] = &[$(Self::$variant,)*];

            /// The name used on the command line and in traces.
            #[must_use]
            pub const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// How likely the fault is to be chosen, in percent of the usual probability.
            pub(super) const fn weight_percent(self) -> u64 {
                match self { $(Self::$variant => $weight,)* }
            }
        }
    };
}

kinds! {
    /// Requests, relayed renewals and answers get lost.
    Drop = "drop", 100;
    Delay = "delay", 100;
    Duplicate = "duplicate", 100;
    /// Messages relayed between nodes are reordered.
    Reorder = "reorder", 100;
    /// A node or a host is cut off from all others.
    Partition = "partition", 130;
    /// The same, in one direction.
    OneWay = "one-way", 110;
    /// One node is cut off from the other nodes, but hosts still reach it.
    Split = "split", 110;
    /// One node and one host do not reach each other.
    LinkCut = "link-cut", 100;
    PauseNode = "pause-node", 110;
    PauseAgent = "pause-agent", 100;
    PauseShim = "pause-shim", 100;
    CrashNode = "crash-node", 110;
    CrashAgent = "crash-agent", 130;
    KillShim = "kill-shim", 80;
    /// Every node dies at once.
    CrashAll = "crash-all", 50;
    /// A host loses power and boots again.
    Reboot = "reboot", 100;
    /// A host stays off for a long time.
    HostOff = "host-off", 100;
    /// The whole farm, a host or a node is off for months.
    MonthsOff = "months-off", 50;
    /// The wall clock of a node or host jumps.
    ClockStep = "clock-step", 100;
    /// The wall clocks of all nodes and hosts are wrong, each by a different amount.
    AllClocks = "all-clocks", 50;
    /// The rate of a node's clock changes within what is allowed.
    ClockRate = "clock-rate", 70;
    /// A host is suspended; CLOCK_BOOTTIME keeps counting.
    Suspend = "suspend", 100;
    DiskFull = "disk-full", 80;
    /// Nodes sync their logs slowly: entries are committed late, while leadership checks stay fast.
    SlowLog = "slow-log", 100;
    /// Preparing a workspace takes seconds.
    SlowStart = "slow-start", 90;
    /// An election is held although the leader is healthy.
    Election = "election", 100;
    /// Answers to proposals get lost: the outcome is unknown.
    LostAnswer = "lost-answer", 100;
    /// Processes that no signal can kill (uninterruptible sleep).
    Stuck = "stuck", 40;
    /// A copy of a host's disk boots as a second machine. It stays, so this happens only on request.
    Clone = "clone", 0;
    /// The cluster is restored from a backup.
    Restore = "restore", 25;
    /// Nodes are restarted with the newer program, one by one; then an operator finalizes the upgrade.
    Upgrade = "upgrade", 60;
    /// A host boots again and again.
    BootLoop = "boot-loop", 60;
    /// A host shuts down cleanly.
    Shutdown = "shutdown", 90;
    /// The agent's directory is put back from a backup.
    OldDirectory = "old-directory", 60;
    /// A copy of a host boots beside it for a while.
    Copy = "copy", 40;
    /// A second cluster, restored from a backup, answers at one node's address while the other nodes serve.
    SecondCluster = "second-cluster", 50;
    /// A host gets thousands of runners. Only when asked for.
    Crowd = "crowd", 0;
    /// The leader and the hosts are cut off from the other nodes for longer than a hold.
    SplitLeader = "split-leader", 40;
    /// An agent is frozen until about the moment its host is fenced, while proposals are duplicated.
    BackAtFence = "back-at-fence", 40;
    /// Commands finish on a silent host that is being drained.
    DoneUnheard = "done-unheard", 30;
    /// A person pauses a runner.
    PauseRunner = "pause-runner", 100;
    /// An admin adds a pool, whose provider is slow and unreliable, and takes machines away.
    Pool = "pool", 70;
    /// After the other faults, the cluster is restored while a host is cut off for longer than the cluster waits for it.
    SilentRestore = "silent-restore", 15;
    /// The hello of a boot that is over reaches the log once more.
    LateHello = "late-hello", 50;
    /// For longer than a hold, no host reaches a node. In half of the cases the nodes do not reach each other either. Only when
    /// asked for.
    Blackout = "blackout", 0;
}

impl FaultKind {
    /// Whether this fault happens at most once per run, because more would crowd out everything else.
    pub(super) const fn happens_once(self) -> bool {
        matches!(
            self,
            Self::Clone
                | Self::Restore
                | Self::MonthsOff
                | Self::Copy
                | Self::SecondCluster
                | Self::Crowd
                | Self::Blackout
                | Self::SilentRestore
        )
    }

    /// Looks up a kind by its name.
    #[must_use]
    pub fn named(name: &str) -> Option<Self> {
        Self::ALL.iter().copied().find(|kind| kind.name() == name)
    }
}

/// One fault of a plan.
#[derive(Debug, Clone, Copy)]
pub(super) struct Fault {
    pub(super) at: Ns,
    pub(super) lasts: Ns,
    pub(super) kind: FaultKind,
    /// Random numbers that select the fault's targets.
    pub(super) whom: u64,
    pub(super) other: u64,
}

/// How many faults of each kind are active; faults of one kind can overlap.
#[derive(Debug, Default)]
pub(super) struct ActiveFaults {
    pub(super) drop: u32,
    pub(super) delay: u32,
    pub(super) duplicate: u32,
    pub(super) reorder: u32,
    pub(super) lost_answer: u32,
    pub(super) slow_log: u32,
    pub(super) slow_start: u32,
    pub(super) stuck: u32,
}

impl World {
    /// Begins the fault, and schedules its end.
    pub(super) fn begin_fault(&mut self, at: usize) {
        let fault = self.aim(self.plan.faults[at]);
        self.plan.faults[at] = fault;
        self.note(|| format!("fault: {} for {}", fault.kind.name(), format_time(fault.lasts).trim_start()));
        *self.checks.faults.entry(fault.kind.name()).or_insert(0) += 1;
        self.turn(&fault, true);
        self.at(self.now + fault.lasts, SimEvent::EndFault(at));
    }

    pub(super) fn end_fault(&mut self, at: usize) {
        let fault = self.plan.faults[at];
        self.turn(&fault, false);
    }

    fn turn(&mut self, fault: &Fault, on: bool) {
        let (node, machine) = (self.node_of(fault.whom), self.machine_of(fault.whom));
        match fault.kind {
            FaultKind::Drop => count(&mut self.wrong.drop, on),
            FaultKind::Delay => count(&mut self.wrong.delay, on),
            FaultKind::Duplicate => count(&mut self.wrong.duplicate, on),
            FaultKind::Reorder => count(&mut self.wrong.reorder, on),
            FaultKind::LostAnswer => count(&mut self.wrong.lost_answer, on),
            FaultKind::SlowLog => count(&mut self.wrong.slow_log, on),
            FaultKind::SlowStart => count(&mut self.wrong.slow_start, on),
            FaultKind::Stuck => count(&mut self.wrong.stuck, on),
            FaultKind::Partition => self.cut_off(self.endpoint_of(fault), [true, true], on),
            FaultKind::OneWay => {
                let out = fault.other.is_multiple_of(2);
                self.cut_off(self.endpoint_of(fault), [out, !out], on);
            }
            FaultKind::Split | FaultKind::SplitLeader => {
                for other in (0..self.nodes.len()).filter(|other| *other != node) {
                    self.network.cut(Endpoint::Node(node), Endpoint::Node(other), on);
                    for machine in (0..self.plan.hosts.len()).filter(|_| fault.kind == FaultKind::SplitLeader)
                    {
                        self.network.cut(Endpoint::Machine(machine), Endpoint::Node(other), on);
                    }
                }
            }
            FaultKind::Blackout => self.black_out(fault, on),
            FaultKind::LinkCut => {
                let machine = self.machine_of(fault.other);
                self.network.cut(Endpoint::Node(node), Endpoint::Machine(machine), on);
            }
            FaultKind::PauseNode => self.pause_node(node, on),
            FaultKind::PauseAgent => self.pause_agent(machine, on),
            FaultKind::BackAtFence => {
                count(&mut self.wrong.duplicate, on);
                self.pause_agent(machine, on);
            }
            FaultKind::DoneUnheard => self.finish_unheard(machine, on),
            FaultKind::PauseShim => self.pause_shim(machine, fault.other, on),
            FaultKind::PauseRunner => self.pause_runner(fault.whom, on),
            FaultKind::Suspend => self.suspend(machine, on),
            FaultKind::DiskFull => self.fill_disk(machine, on),
            FaultKind::CrashNode if on => self.crash_node(node, fault.lasts),
            FaultKind::CrashAll if on => {
                (0..self.nodes.len()).for_each(|node| self.crash_node(node, fault.lasts));
            }
            FaultKind::CrashAgent if on => self.crash_agent(machine, fault.lasts),
            FaultKind::KillShim if on => self.kill_shim(machine, fault.other),
            FaultKind::Reboot if on => self.power_off(machine, fault.lasts.min(5 * SECOND)),
            FaultKind::HostOff if on => self.power_off(machine, fault.lasts * 5),
            FaultKind::ClockStep if on => self.step_clock(node, machine, fault.other),
            FaultKind::AllClocks if on => self.set_all_clocks(),
            FaultKind::MonthsOff if on => self.months_off(fault),
            FaultKind::ClockRate if on => self.change_rate(node, fault.other),
            FaultKind::Election if on => self.depose(fault.other),
            FaultKind::Clone if on => self.clone_machine(machine, 3 * fault.lasts),
            FaultKind::Restore if on => self.restore(self.backup(fault.other)),
            FaultKind::Upgrade if on => self.upgrade_node(fault.other),
            FaultKind::BootLoop if on => self.boot_again(machine, self.boots_until(fault.other)),
            FaultKind::Shutdown if on => self.shut_down(machine, fault.lasts),
            FaultKind::OldDirectory => self.set_directory_back(machine, fault.other, on),
            FaultKind::Copy => self.copy_machine(machine, on),
            FaultKind::SecondCluster if on => self.start_rival(node, fault.other, fault.lasts),
            FaultKind::Pool if on => self.add_or_disturb_pool(fault.whom, fault.other),
            FaultKind::LateHello if on => self.repeat_old_hello(node, machine),
            FaultKind::Crowd if on => self.prepare_crowd(machine),
            _ => {}
        }
    }

    fn black_out(&mut self, fault: &Fault, on: bool) {
        let keeps_quorum = fault.other.is_multiple_of(2);
        for node in (0..self.nodes.len()).map(Endpoint::Node) {
            for other in self.endpoints() {
                if matches!(other, Endpoint::Machine(_)) || !keeps_quorum {
                    self.network.cut(node, other, on);
                }
            }
        }
    }

    /// Chooses the fault's target, which is a node or a machine.
    fn endpoint_of(&self, fault: &Fault) -> Endpoint {
        if fault.other % 4 < 2 {
            Endpoint::Node(self.node_of(fault.whom))
        } else {
            Endpoint::Machine(self.machine_of(fault.whom))
        }
    }

    /// Blocks or unblocks the outgoing and incoming messages of `target`, as `out` and `into` select.
    pub(super) fn cut_off(&mut self, target: Endpoint, [out, into]: [bool; 2], on: bool) {
        for other in self.endpoints() {
            if other != target {
                if out {
                    self.network.block(target, other, on);
                }
                if into {
                    self.network.block(other, target, on);
                }
            }
        }
    }
}

fn count(active: &mut u32, on: bool) {
    *active = if on { *active + 1 } else { active.saturating_sub(1) };
}
