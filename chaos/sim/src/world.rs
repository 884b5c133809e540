//! The simulated cluster of one seed (a world): its nodes, machines and network, and the queue of future
//! events.
//!
//! Events for a paused process wait until it resumes; events for a process that has died are dropped. All
//! product decisions are made by the product's own sans-I/O logic.

use std::collections::BTreeMap;
use std::rc::Rc;

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::supervisor::RunnerEvent;
use stratavore_model::Entry;

use super::clients::Clients;
use super::clock::{MS, Ns, SECOND, format_time};
use super::consensus::Consensus;
use super::faults::ActiveFaults;
use super::invariants::CheckState;
use super::link::{Link, LinkMessage};
use super::machine::Machine;
use super::network::{Endpoint, Network};
use super::node::{Ask, Node};
use super::plan::Plan;
use super::queue::Queue;
use super::random::Random;
use super::story::Story;

/// The target of an event. `life` and `boot` count restarts, so that events for a process that has since died
/// are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipient {
    World,
    Node {
        node: usize,
        life: u32,
    },
    /// What runs on a machine besides its agent: shims.
    Machine {
        machine: usize,
        boot: u32,
    },
    Agent {
        machine: usize,
        life: u32,
    },
}

/// A simulation event.
#[derive(Debug)]
pub(super) enum SimEvent {
    BeginFault(usize),
    EndFault(usize),
    Act(usize),
    /// The stand-in for Raft checks which nodes can lead.
    Watch,
    Commit(u64),
    /// A node's quorum round reaches its followers, which confirm whether it is still the leader.
    Round {
        node: usize,
        life: u32,
        term: u64,
        ask: Ask,
    },
    LinkRetry {
        link: usize,
        upwards: bool,
    },

    Apply(u64),
    /// A forwarded proposal arrives.
    Forwarded {
        from: usize,
        life: u32,
        call: u64,
    },
    /// A duplicate of a leader's own proposal arrives.
    Repeated(Rc<Entry>),
    NotLeader(u64),
    Committed {
        call: u64,
        index: u64,
    },
    CallRoute(u64),
    CallTimeout(u64),
    RoundDone {
        term: u64,
        ask: Ask,
        holds: bool,
    },
    LeaderTick,
    Place,
    ReportsRetry,
    /// A node tries again to record a host that it refused as unknown.
    Refused(stratavore_model::HostId, stratavore_model::SpkiHash),
    NodePulse,
    Relayed {
        from: usize,
        life: u32,
        ticket: u64,
        host: stratavore_model::HostId,
        renewal: Box<stratavore_proto::v1::Renewal>,
    },
    RelayedAnswer {
        ticket: u64,
        payload: Box<stratavore_node::sans_io::RenewalReply>,
    },
    Up {
        link: usize,
        payload: Box<LinkMessage>,
    },
    NodeLinkGone(usize),
    /// The calendar jumps ahead by months.
    Months {
        days: u64,
    },
    NodeStart {
        node: usize,
        life: u32,
    },
    ClientAsks {
        client: usize,
        attempt: u32,
    },

    ClientAnswer {
        client: usize,
        attempt: u32,
        answer: Box<super::clients::Answer>,
    },
    ClientRetry {
        client: usize,
        attempt: u32,
    },
    /// After resetting the cluster's time to an earlier value, a node checks that the reset has lasted.
    CheckReset(super::clock_reset::Lowered),

    PowerOn {
        machine: usize,
        boot: u32,
    },
    AgentStart,
    Armed(RunnerKey),
    Exec(RunnerKey),
    ShimWake(RunnerKey),

    Dialled {
        node: usize,
        life: Option<u32>,
        try_number: u64,
    },
    Redial,
    TrialTimeout(usize),
    Down {
        link: usize,
        payload: Box<LinkMessage>,
    },
    AgentLinkGone(usize),
    Tick,
    Batch,
    FromShim(RunnerKey, Box<RunnerEvent>),
    DeliverDeadline(RunnerKey),
    Stop {
        key: RunnerKey,
        force: bool,
        reason: String,
    },
    SetPaused {
        key: RunnerKey,
        paused: bool,
    },
    Readopt(RunnerKey),
    Reap(RunnerKey),
    CheckDisk,
    /// The agent is notified that its machine is shutting down.
    Halt,
    PowerGoes,
    JoinAgain(usize),
    BringBack(usize),
    RivalPulse,
    Crowd(usize),
    Provider(super::pool::ProviderEvent),
    /// A call to a pool's provider has ended.
    ProviderAnswer(Box<stratavore_model::command::AdvanceOrder>),
}

/// An event with its target.
#[derive(Debug)]
pub(super) struct Scheduled {
    pub(super) whom: Recipient,
    pub(super) what: SimEvent,
}

/// The whole state of one simulation.
#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) now: Ns,
    /// The length of the skipped months: wall clocks include it, but monotonic clocks do not.
    pub(super) skipped_ms: u64,
    /// The origin from which the nodes' sans-I/O logic measures durations; only differences are ever used.
    pub(super) zero: std::time::Instant,
    queue: Queue<Scheduled>,
    pub(super) network: Network,
    pub(super) wrong: ActiveFaults,
    pub(super) log: Consensus,
    pub(super) nodes: Vec<Node>,
    pub(super) machines: Vec<Machine>,
    pub(super) links: BTreeMap<usize, Link>,
    pub(super) links_made: usize,
    pub(super) clients: Clients,
    pub(super) random: Random,
    pub(super) story: Story,
    pub(super) checks: CheckState,
    pub(super) taken: super::taken::Taken,
    pub(super) rival: Option<super::rival::Rival>,
    pub(super) provider: super::pool::Provider,
    pub(super) healed: bool,
    pub(super) events: u64,
    /// The current virtual second, and the number of events in it.
    busy: (Ns, u64),
}

/// Limit on events per virtual second: far more than any second needs, so that a feedback loop is detected.
const BUSY_MAX: u64 = 20_000;

/// How often the stand-in for Raft checks which nodes can lead.
pub(super) const WATCH: Ns = 100 * MS;

impl World {
    pub(super) fn new(plan: Plan, keep_log: bool) -> Self {
        let seed = plan.seed;
        let mut world = Self {
            now: 0,
            skipped_ms: 0,
            queue: Queue::new(),
            network: Network::new(seed),
            wrong: ActiveFaults::default(),
            log: Consensus::new(seed),
            nodes: plan
                .nodes
                .iter()
                .enumerate()
                .map(|(node, ppm)| Node::new(node, plan.nodes.len(), *ppm))
                .collect(),
            zero: std::time::Instant::now(),
            machines: Vec::new(),
            links: BTreeMap::new(),
            links_made: 0,
            clients: Clients::new(seed),
            random: Random::new(seed, "world"),
            story: Story::new(keep_log),
            checks: CheckState::default(),
            taken: super::taken::Taken::default(),
            rival: None,
            provider: super::pool::Provider::new(seed),
            healed: false,
            events: 0,
            busy: (0, 0),
            plan,
        };
        world.found();
        for at in 0..world.plan.faults.len() {
            world.at(world.plan.faults[at].at, SimEvent::BeginFault(at));
        }
        for at in 0..world.plan.acts.len() {
            world.at(world.plan.acts[at].at, SimEvent::Act(at));
        }
        world.at(WATCH, SimEvent::Watch);
        world
    }

    /// Runs events until `until`, or until a check fails.
    pub(super) fn play(&mut self, until: Ns) {
        while !self.is_over() {
            let Some((at, scheduled)) = self.queue.pop(until) else { break };
            self.now = at;
            self.events += 1;
            self.busy =
                if at / SECOND == self.busy.0 { (self.busy.0, self.busy.1 + 1) } else { (at / SECOND, 0) };
            if self.busy.1 > BUSY_MAX && self.busy.1 > self.busy_max() {
                self.broken(
                    "busy",
                    format!("{BUSY_MAX} happenings in one second, the last one {scheduled:?}"),
                );
            }
            self.deliver(scheduled);
        }
        if !self.is_over() {
            self.now = self.now.max(until);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.checks.broken.is_some()
    }

    /// Schedules an event that belongs to no process, at the absolute time `at`.
    pub(super) fn at(&mut self, at: Ns, what: SimEvent) {
        self.queue.push(at, Scheduled { whom: Recipient::World, what });
    }

    pub(super) fn at_node(&mut self, node: usize, after: Ns, what: SimEvent) {
        let whom = Recipient::Node { node, life: self.nodes[node].life };
        self.queue.push(self.now + after, Scheduled { whom, what });
    }

    pub(super) fn at_agent(&mut self, machine: usize, after: Ns, what: SimEvent) {
        let whom = Recipient::Agent { machine, life: self.machines[machine].agent_life };
        self.queue.push(self.now + after, Scheduled { whom, what });
    }

    pub(super) fn at_machine(&mut self, machine: usize, after: Ns, what: SimEvent) {
        let whom = Recipient::Machine { machine, boot: self.machines[machine].boot };
        self.queue.push(self.now + after, Scheduled { whom, what });
    }

    fn deliver(&mut self, scheduled: Scheduled) {
        match scheduled.whom {
            Recipient::World => {}
            Recipient::Node { node, life } => {
                let subject = &mut self.nodes[node];
                if subject.life != life {
                    return;
                }
                if subject.paused > 0 {
                    return subject.backlog.push(scheduled);
                }
            }
            Recipient::Machine { machine, boot } => {
                let subject = &mut self.machines[machine];
                if subject.boot != boot {
                    return;
                }
                if subject.suspended > 0 {
                    return subject.backlog.push(scheduled);
                }
            }
            Recipient::Agent { machine, life } => {
                let subject = &mut self.machines[machine];
                if subject.agent_life != life {
                    return;
                }
                if subject.suspended > 0 || subject.agent_paused > 0 {
                    return subject.backlog.push(scheduled);
                }
            }
        }
        self.story.mix(self.now ^ self.events.rotate_left(40));
        match scheduled.whom {
            Recipient::World => self.world_turn(scheduled.what),
            Recipient::Node { node, .. } => self.node_turn(node, scheduled.what),
            Recipient::Machine { machine, .. } => self.machine_turn(machine, scheduled.what),
            Recipient::Agent { machine, .. } => self.agent_turn(machine, scheduled.what),
        }
    }

    fn world_turn(&mut self, what: SimEvent) {
        match what {
            SimEvent::BeginFault(at) if !self.healed => self.begin_fault(at),
            SimEvent::EndFault(at) if !self.healed => self.end_fault(at),
            SimEvent::Act(at) => self.act(at),
            SimEvent::Watch => {
                self.watch();
                self.watch_unheard();
                self.at(self.now + WATCH, SimEvent::Watch);
            }
            SimEvent::Commit(term) => self.commit(term),
            SimEvent::Months { days } if !self.healed => self.pass_months(days),
            SimEvent::NodeStart { node, life } => self.start_node(node, life),
            SimEvent::PowerOn { machine, boot } => self.power_on(machine, boot),
            SimEvent::LinkRetry { link, upwards } => self.retry_link(link, upwards),
            SimEvent::JoinAgain(machine) => self.join_again(machine),
            SimEvent::BringBack(machine) => self.bring_back(machine),
            SimEvent::Provider(event) => self.provider_turn(event),
            SimEvent::RivalPulse => self.rival_pulse(),
            SimEvent::Crowd(machine) => self.launch_crowd(machine),
            SimEvent::Round { node, life, term, ask } => self.round(node, life, term, ask),
            SimEvent::ClientAnswer { client, attempt, answer } => {
                self.client_answer(client, attempt, *answer)
            }
            SimEvent::ClientRetry { client, attempt } => self.client_retry(client, attempt),
            _ => {}
        }
    }

    /// Delivers, in order, the events that waited for a process that now resumes.
    pub(super) fn resume(&mut self, backlog: Vec<Scheduled>) {
        for scheduled in backlog {
            self.queue.push(self.now, scheduled);
        }
    }

    /// Ends all faults: no new one begins, everything that is down starts, and wall clocks are set right.
    /// Clock rates keep their allowed errors.
    pub(super) fn heal(&mut self) {
        self.healed = true;
        self.note(|| "everything heals".into());
        self.network.heal();
        self.wrong = ActiveFaults::default();
        for node in 0..self.nodes.len() {
            self.set_node_clock(node, 0);
            while self.nodes[node].paused > 0 {
                self.pause_node(node, false);
            }
            let life = self.nodes[node].life;
            self.at(self.now + 100 * MS, SimEvent::NodeStart { node, life });
        }
        for machine in 0..self.machines.len() {
            self.heal_machine(machine);
        }
    }

    /// Adds a line to the event log.
    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        let now = self.now;
        self.story.note(|| format!("{}  {}", format_time(now), line()));
    }

    pub(super) fn node_of(&self, drawn: u64) -> usize {
        usize::try_from(drawn % self.nodes.len().max(1) as u64).unwrap_or(0)
    }

    pub(super) fn machine_of(&self, drawn: u64) -> usize {
        usize::try_from(drawn % self.machines.len().max(1) as u64).unwrap_or(0)
    }

    pub(super) fn endpoints(&self) -> Vec<Endpoint> {
        let nodes = (0..self.nodes.len()).map(Endpoint::Node);
        nodes.chain((0..self.machines.len()).map(Endpoint::Machine)).collect()
    }

    /// How long a message takes now.
    pub(super) fn delay(&mut self) -> Ns {
        self.network.delay(self.wrong.delay > 0)
    }

    /// Decides whether a message is lost.
    pub(super) fn is_dropped(&mut self) -> bool {
        self.wrong.drop > 0 && self.network.chance(150)
    }

    /// Decides whether a message is duplicated.
    pub(super) fn is_doubled(&mut self) -> bool {
        self.wrong.duplicate > 0 && self.network.chance(250)
    }

    /// How long a fault of this duration keeps a process down.
    pub(super) fn down_for(&self, duration: Ns) -> Ns {
        duration.clamp(SECOND / 5, 200 * SECOND)
    }
}
