//! Simulates what people do: users launch, kill and restart runners; operators drain hosts, declare runners
//! dead and announce outages. Each such action is an `Act`. The seed decides when it happens, and gives it
//! random numbers that choose its target and its details.

use stratavore_model::command::{
    CordonHost, DeclareHostDead, DeclareRunnerDead, DrainHost, Finalize, Joiner, Kill, Launch, RedeemToken,
    RemoveHost, RemoveNode, Restart, Selector, SetMaintenance, SetQuota,
};
use stratavore_model::pool::PoolRecord;
use stratavore_model::{
    Command, Epoch, HostId, HostRecord, HostState, NEWEST_CLUSTER_VERSION, OnDisconnect, RestartPolicy, Role,
    RunnerId, RunnerRecord, RunnerSpec, State,
};

use super::clients::Question;
use super::clock::Ns;
use super::founding::{PROJECTS, addresses};
use super::world::World;

macro_rules! kinds {
    ($($(#[$doc:meta])* $variant:ident = $name:literal, $seconds:literal;)*) => {
        /// A kind of act.
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
        pub(super) enum ActKind {
            $($(#[$doc])* $variant,)*
        }

        impl ActKind {
            pub(super) const ALL: &'static [Self] = &[$(Self::$variant,)*];

            pub(super) const fn name(self) -> &'static str {
                match self { $(Self::$variant => $name,)* }
            }

            /// Minimum number of seconds between two such actions.
            pub(super) const fn seconds(self) -> u64 {
                match self { $(Self::$variant => $seconds,)* }
            }
        }
    };
}

kinds! {
    Launch = "act-launch", 5;
    Kill = "act-kill", 20;
    KillForce = "act-kill-force", 60;
    Restart = "act-restart", 30;
    Quota = "act-quota", 80;
    /// Lowers a quota right after some launches, so that some runners are waiting and some are running.
    QuotaFalls = "act-quota-falls", 60;
    ClockReset = "act-clock-reset", 120;
    Cordon = "act-cordon", 80;
    Uncordon = "act-uncordon", 30;
    Drain = "act-drain", 120;
    RemoveHost = "act-remove-host", 250;
    /// Two machines try to join with the same token.
    AddHost = "act-add-host", 150;
    RemoveNode = "act-remove-node", 200;
    AddNode = "act-add-node", 200;
    Maintenance = "act-maintenance", 150;
    /// Done only for a runner that is really dead.
    DeclareRunnerDead = "act-declare-runner-dead", 60;
    DeclareHostDead = "act-declare-host-dead", 60;
    Finalize = "act-finalize", 100;
    Reinstall = "act-reinstall", 200;
    /// Rejoins a host that a restored cluster does not know because the host joined after the backup.
    BringBack = "act-bring-back", 60;
}

/// One more than the maximum number of voters.
const NODES_MAX: usize = 6;

/// One planned action. `whom` and `how` are random numbers that choose its target and its details.
#[derive(Debug, Clone, Copy)]
pub(super) struct Act {
    pub(super) at: Ns,
    pub(super) kind: ActKind,
    pub(super) whom: u64,
    pub(super) how: u64,
}

/// Picks one of `items` using a random number; `None` if there are none.
pub(super) fn drawn<T>(items: Vec<T>, random: u64) -> Option<T> {
    let index = usize::try_from(random % items.len().max(1) as u64).unwrap_or(0);
    items.into_iter().nth(index)
}

impl World {
    pub(super) fn act(&mut self, index: usize) {
        let Act { kind, whom, how, .. } = self.plan.acts[index];
        let state = &self.log.mirror;
        let command = match kind {
            ActKind::Launch => self.launch(whom, how),
            ActKind::Kill | ActKind::KillForce => {
                let force = kind == ActKind::KillForce;
                drawn_runner(state, whom, RunnerRecord::is_live).map(|runner| {
                    let selector = Selector::Runners(vec![runner.to_string()]);
                    Command::Kill(Kill { selector, force })
                })
            }
            ActKind::Restart => drawn_runner(state, whom, |_| true)
                .map(|runner| Command::Restart(Restart { runner: runner.to_string() })),
            ActKind::Quota => {
                let (name, default_quota) = PROJECTS[usize::try_from(whom % 2).unwrap_or(0)];
                let max_runners = if how.is_multiple_of(2) { default_quota } else { 1 };
                name.parse().ok().map(|project| Command::SetQuota(SetQuota { project, max_runners }))
            }
            // Uncordoning a host declares that its clone is gone, which no operator does while the clone exists.
            ActKind::Cordon | ActKind::Uncordon => drawn_host(state, whom, |host| !host.cloned).map(|host| {
                Command::CordonHost(CordonHost { host: host.to_string(), cordoned: kind == ActKind::Cordon })
            }),
            ActKind::Drain => {
                let silent = |host: &HostRecord| host.state == HostState::Unreachable;
                let host = drawn_host(state, whom, silent).filter(|_| how.is_multiple_of(2));
                let host = host.or_else(|| drawn_host(state, whom, |_| true));
                host.map(|host| Command::DrainHost(DrainHost { host: host.to_string(), accept_loss: false }))
            }
            ActKind::RemoveHost if state.registered_host_count() > 1 => drawn_host(state, whom, |_| true)
                .map(|host| Command::RemoveHost(RemoveHost { host: host.to_string(), force: true })),
            ActKind::Maintenance => {
                let for_ms = if how.is_multiple_of(3) { 0 } else { 2_000 + how % 40_000 };
                Some(Command::SetMaintenance(SetMaintenance { for_ms }))
            }
            ActKind::DeclareRunnerDead => self.dead_runner(whom),
            ActKind::DeclareHostDead => self.dead_host(whom),
            ActKind::Finalize => Some(Command::Finalize(Finalize { version: NEWEST_CLUSTER_VERSION })),
            ActKind::AddHost => return self.add_host(),
            ActKind::Reinstall => return self.reinstall(whom),
            ActKind::BringBack => return self.bring_back(self.machine_of(whom)),
            ActKind::QuotaFalls => return self.lower_quota(whom, how),
            ActKind::ClockReset => return self.reset_clock(),
            ActKind::AddNode => return self.add_node(),
            ActKind::RemoveNode => {
                let present = state.nodes().filter(|node| !node.removed).map(|node| node.id).collect();
                drawn(present, whom).map(|node| Command::RemoveNode(RemoveNode { node }))
            }
            ActKind::RemoveHost => None,
        };
        if let Some(command) = command {
            self.note(|| format!("somebody asks for {}", command.name()));
            self.ask(command);
        }
    }

    pub(super) fn launch(&self, whom: u64, how: u64) -> Option<Command> {
        let (name, _) = PROJECTS[usize::try_from(whom % 2).unwrap_or(0)];
        // The wait after a restore never ends by itself in a cluster with `keep` runners.
        let stop = !how.is_multiple_of(3) || self.silent_restore().is_some();
        let restart = match (stop, how >> 8 & 7) {
            (true, 0) => RestartPolicy::OnFailure,
            (true, 1) => RestartPolicy::Always,
            _ => RestartPolicy::Never,
        };
        let lease = self.plan.lease;
        let hold_ms = match how >> 16 & 3 {
            0 => lease.ttl_ms,
            1 => lease.hold_max_ms,
            _ => 0,
        };
        // One launch in eight asks for a particular host by name.
        let named = drawn_host(&self.log.mirror, how >> 40, |_| true).filter(|_| how >> 32 & 7 == 0);
        let host = named.and_then(|host| self.log.mirror.host(host)).map(|host| host.name.to_string());
        let pool = self.log.mirror.pools().next().filter(|_| host.is_none() && how >> 36 & 1 == 0);
        let spec = RunnerSpec {
            labels: pool.map(PoolRecord::host_labels).unwrap_or_default(),
            host: host.unwrap_or_default(),
            on_disconnect: if stop { OnDisconnect::Stop } else { OnDisconnect::Keep },
            restart,
            hold_ms,
            ..RunnerSpec::default()
        };
        let count = usize::try_from(1 + (how >> 24 & 1)).unwrap_or(1);
        // The ids are placeholders; the node that receives the request generates real ones.
        let ids = vec![RunnerId::from_random([0; RunnerId::LENGTH]); count];
        let project = name.parse().ok()?;
        Some(Command::Launch(Launch { project, ids, name: None, spec, no_queue: false }))
    }

    /// An operator declares a runner dead only when it has ended and its machine is off.
    fn dead_runner(&self, whom: u64) -> Option<Command> {
        let dead = |runner: &RunnerRecord| {
            let host = runner.host;
            host.is_some_and(|host| self.is_off(host)) && !self.has_processes(runner.id)
        };
        let runner = drawn_runner(&self.log.mirror, whom, dead)?;
        Some(Command::DeclareRunnerDead(DeclareRunnerDead { runner: runner.to_string(), seen: self.seen() }))
    }

    /// The log position that the operator sees. A declaration does not apply to runners started after it.
    fn seen(&self) -> Option<Epoch> {
        Some(Epoch { incarnation: self.log.mirror.incarnation(), index: self.log.committed() })
    }

    fn dead_host(&self, whom: u64) -> Option<Command> {
        let hosts = self.log.mirror.hosts().filter(|host| host.state != HostState::Removed);
        let off: Vec<HostId> = hosts.map(|host| host.id).filter(|host| self.is_off(*host)).collect();
        let host = drawn(off, whom)?.to_string();
        Some(Command::DeclareHostDead(DeclareHostDead { host, seen: self.seen() }))
    }

    /// Whether every machine with this host id is switched off.
    pub(super) fn is_off(&self, host: HostId) -> bool {
        let mut machines = self.machines.iter().filter(|machine| machine.host == host);
        machines.all(|machine| !machine.powered)
    }

    fn add_host(&mut self) {
        let token = self.fresh_token(Role::Host);
        let id = token.id;
        self.ask(Command::CreateToken(token));
        for _ in 0..2 {
            let (spki, fresh) = (self.fresh_spki(), self.fresh_host_id());
            let joiner = Joiner::Host { id: fresh, name: None, labels: Default::default(), slots: 4 };
            let redeem = RedeemToken { token: id, secret_sha256: [7; 32], spki, joiner };
            self.question(Question::Join(redeem));
        }
    }

    /// Adds a node, unless the cluster already has `NODES_MAX`.
    fn add_node(&mut self) {
        if self.log.mirror.nodes().filter(|node| !node.removed).count() >= NODES_MAX {
            return;
        }
        let token = self.fresh_token(Role::Node);
        let (id, spki) = (token.id, self.fresh_spki());
        self.ask(Command::CreateToken(token));
        let number = self.nodes.len();
        let joiner = Joiner::Node {
            addresses: addresses(number),
            version: "sim".into(),
            max_version: NEWEST_CLUSTER_VERSION,
        };
        self.question(Question::Join(RedeemToken { token: id, secret_sha256: [7; 32], spki, joiner }));
    }

    /// Declares dead the runners whose exit no host can report any more. A restored backup may show a runner
    /// as alive although its host has already deleted its exit record (rule P14 in docs/internals/protocol.md).
    fn declare_unreported_dead(&mut self) {
        let state = &self.log.mirror;
        let forgotten = self.machines.iter().flat_map(|machine| &machine.disk.forgotten);
        let lost = forgotten.filter_map(|key| {
            let epoch = Epoch { incarnation: key.epoch().incarnation, index: key.epoch().index };
            let runner = state.runner(key.runner_id().parse().ok()?)?;
            let is_open = (runner.lost.is_some() || !runner.settled) && runner.epoch == Some(epoch);
            // What a copy of the machine has forgotten may still run on the original.
            (is_open && !self.has_processes(runner.id)).then_some(runner.id)
        });
        for runner in lost.collect::<Vec<_>>() {
            let (runner, seen) = (runner.to_string(), self.seen());
            self.ask_until_done(Command::DeclareRunnerDead(DeclareRunnerDead { runner, seen }));
        }
    }

    /// Once all faults have ended, an operator reverts the changes that people made.
    pub(super) fn undo_operator_changes(&mut self) {
        let hosts: Vec<(HostId, bool)> = self
            .log
            .mirror
            .hosts()
            .filter(|host| host.state != HostState::Removed)
            .map(|host| (host.id, host.cordoned && !host.cloned))
            .collect();
        for (host, cordoned) in hosts {
            let working = self.machines.iter().any(|machine| machine.host == host && !machine.retired);
            let is_left_to_pool = self.is_left_to_pool(host);
            let host = host.to_string();
            if !working && !is_left_to_pool {
                self.ask_until_done(Command::RemoveHost(RemoveHost { host, force: true }));
            } else if cordoned {
                self.ask_until_done(Command::CordonHost(CordonHost { host, cordoned: false }));
            }
        }
        self.bring_all_back();
        self.declare_unreported_dead();
        self.ask_until_done(Command::SetMaintenance(SetMaintenance { for_ms: 0 }));
    }
}

pub(super) fn drawn_runner(
    state: &State,
    whom: u64,
    fits: impl Fn(&RunnerRecord) -> bool,
) -> Option<RunnerId> {
    let fitting: Vec<RunnerId> = state.runners().filter(|r| fits(r)).map(|runner| runner.id).collect();
    drawn(fitting, whom)
}

fn drawn_host(state: &State, whom: u64, fits: impl Fn(&HostRecord) -> bool) -> Option<HostId> {
    let present = state.hosts().filter(|host| host.state != HostState::Removed && fits(host));
    drawn(present.map(|host| host.id).collect(), whom)
}
