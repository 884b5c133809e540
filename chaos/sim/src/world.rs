//! The world of one seed: everything in it, the queue of future events, and their targets.
//!
//! Events for a paused process wait until it resumes; events for a process that has died are dropped. Nothing here decides for the
//! product: decisions come from its own sans-I/O logic.

use std::collections::BTreeMap;
use std::rc::Rc;

use stratavore_agent::epoch::RunnerKey;
use stratavore_agent::supervisor::RunnerEvent;
use stratavore_model::Entry;

use super::clients::Clients;
use super::clock::{MS, Ns, SECOND, told};
use super::consensus::Consensus;
use super::faults::Wrong;
use super::invariants::Watched;
use super::link::{Link, Word};
use super::machine::Machine;
use super::network::{Network, Spot};
use super::node::{Ask, Node};
use super::plan::Plan;
use super::queue::Queue;
use super::random::Random;
use super::story::Story;

/// The target of an event, with a life number: events for a process that has since died are dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Whom {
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

/// What happens.
#[derive(Debug)]
pub(super) enum What {
    BeginFault(usize),
    EndFault(usize),
    Act(usize),
    /// The oracle looks at who can lead.
    Watch,
    Commit(u64),
    /// A node asked whether it leads: its followers answer.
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
    /// A leader's own proposal comes once more.
    Repeated(Rc<Entry>),
    NotLeader(u64),
    Committed {
        call: u64,
        index: u64,
    },
    CallRoute(u64),
    CallTimeout(u64),
    Rounded {
        term: u64,
        ask: Ask,
        holds: bool,
    },
    LeaderLook,
    Place,
    ReportsRetry,
    /// A host that the cluster has not been told of yet.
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
        word: Box<stratavore_node::sans_io::RenewalReply>,
    },
    Up {
        link: usize,
        word: Box<Word>,
    },
    NodeLinkGone(usize),
    /// Months pass in which nothing happens.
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
    /// A node checks whether the time that it lowered has stayed lowered.
    ClockLook(super::clock_reset::Lowered),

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
        word: Box<Word>,
    },
    AgentLinkGone(usize),
    Tick,
    Batch,
    Told(RunnerKey, Box<RunnerEvent>),
    Wish(RunnerKey),
    Stop {
        key: RunnerKey,
        force: bool,
        reason: String,
    },
    Readopt(RunnerKey),
    Reap(RunnerKey),
    DiskLook,
    /// The agent is told that its machine goes down.
    Halt,
    PowerGoes,
    JoinAgain(usize),
    BringBack(usize),
    RivalPulse,
    Crowd(usize),
}

/// Something that is going to happen.
#[derive(Debug)]
pub(super) struct Happening {
    pub(super) whom: Whom,
    pub(super) what: What,
}

/// Everything.
#[derive(Debug)]
pub(super) struct World {
    pub(super) plan: Plan,
    pub(super) now: Ns,
    /// The length of the skipped months: calendars show them, but no clock has counted them.
    pub(super) skipped_ms: u64,
    /// The origin from which the nodes' sans-I/O logic measures durations; only differences are ever used.
    pub(super) zero: std::time::Instant,
    queue: Queue<Happening>,
    pub(super) network: Network,
    pub(super) wrong: Wrong,
    pub(super) log: Consensus,
    pub(super) nodes: Vec<Node>,
    pub(super) machines: Vec<Machine>,
    pub(super) links: BTreeMap<usize, Link>,
    pub(super) links_made: usize,
    pub(super) clients: Clients,
    pub(super) random: Random,
    pub(super) story: Story,
    pub(super) watched: Watched,
    pub(super) taken: super::taken::Taken,
    pub(super) rival: Option<super::rival::Rival>,
    pub(super) healed: bool,
    pub(super) events: u64,
    /// The present virtual second, and the happenings in it.
    busy: (Ns, u64),
}

/// Limit on events per virtual second: far more than any second needs, so that a feedback loop is detected.
const BUSY_MAX: u64 = 20_000;

/// How often the oracle looks at who can lead.
pub(super) const WATCH: Ns = 100 * MS;

impl World {
    pub(super) fn new(plan: Plan, told: bool) -> Self {
        let seed = plan.seed;
        let mut world = Self {
            now: 0,
            skipped_ms: 0,
            queue: Queue::new(),
            network: Network::new(seed),
            wrong: Wrong::default(),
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
            story: Story::new(told),
            watched: Watched::default(),
            taken: super::taken::Taken::default(),
            rival: None,
            healed: false,
            events: 0,
            busy: (0, 0),
            plan,
        };
        world.found();
        for at in 0..world.plan.faults.len() {
            world.at(world.plan.faults[at].at, What::BeginFault(at));
        }
        for at in 0..world.plan.acts.len() {
            world.at(world.plan.acts[at].at, What::Act(at));
        }
        world.at(WATCH, What::Watch);
        world
    }

    /// Plays on until `until`, or until something is wrong.
    pub(super) fn play(&mut self, until: Ns) {
        while !self.is_over() {
            let Some((at, happening)) = self.queue.pop(until) else { break };
            self.now = at;
            self.events += 1;
            self.busy =
                if at / SECOND == self.busy.0 { (self.busy.0, self.busy.1 + 1) } else { (at / SECOND, 0) };
            if self.busy.1 > BUSY_MAX && self.busy.1 > self.busy_max() {
                self.broken(
                    "busy",
                    format!("{BUSY_MAX} happenings in one second, the last one {happening:?}"),
                );
            }
            self.happen(happening);
        }
        if !self.is_over() {
            self.now = self.now.max(until);
        }
    }

    pub(super) fn is_over(&self) -> bool {
        self.watched.broken.is_some()
    }

    /// Something of the world itself.
    pub(super) fn at(&mut self, at: Ns, what: What) {
        self.queue.push(at, Happening { whom: Whom::World, what });
    }

    pub(super) fn at_node(&mut self, node: usize, after: Ns, what: What) {
        let whom = Whom::Node { node, life: self.nodes[node].life };
        self.queue.push(self.now + after, Happening { whom, what });
    }

    pub(super) fn at_agent(&mut self, machine: usize, after: Ns, what: What) {
        let whom = Whom::Agent { machine, life: self.machines[machine].agent_life };
        self.queue.push(self.now + after, Happening { whom, what });
    }

    pub(super) fn at_machine(&mut self, machine: usize, after: Ns, what: What) {
        let whom = Whom::Machine { machine, boot: self.machines[machine].boot };
        self.queue.push(self.now + after, Happening { whom, what });
    }

    fn happen(&mut self, happening: Happening) {
        match happening.whom {
            Whom::World => {}
            Whom::Node { node, life } => {
                let subject = &mut self.nodes[node];
                if subject.life != life {
                    return;
                }
                if subject.paused > 0 {
                    return subject.backlog.push(happening);
                }
            }
            Whom::Machine { machine, boot } => {
                let subject = &mut self.machines[machine];
                if subject.boot != boot {
                    return;
                }
                if subject.suspended > 0 {
                    return subject.backlog.push(happening);
                }
            }
            Whom::Agent { machine, life } => {
                let subject = &mut self.machines[machine];
                if subject.agent_life != life {
                    return;
                }
                if subject.suspended > 0 || subject.agent_paused > 0 {
                    return subject.backlog.push(happening);
                }
            }
        }
        self.story.mix(self.now ^ self.events.rotate_left(40));
        match happening.whom {
            Whom::World => self.world_turn(happening.what),
            Whom::Node { node, .. } => self.node_turn(node, happening.what),
            Whom::Machine { machine, .. } => self.machine_turn(machine, happening.what),
            Whom::Agent { machine, .. } => self.agent_turn(machine, happening.what),
        }
    }

    fn world_turn(&mut self, what: What) {
        match what {
            What::BeginFault(at) if !self.healed => self.begin_fault(at),
            What::EndFault(at) if !self.healed => self.end_fault(at),
            What::Act(at) => self.act(at),
            What::Watch => {
                self.watch();
                self.watch_unheard();
                self.at(self.now + WATCH, What::Watch);
            }
            What::Commit(term) => self.commit(term),
            What::Months { days } if !self.healed => self.pass_months(days),
            What::NodeStart { node, life } => self.start_node(node, life),
            What::PowerOn { machine, boot } => self.power_on(machine, boot),
            What::LinkRetry { link, upwards } => self.retry_link(link, upwards),
            What::JoinAgain(machine) => self.join_again(machine),
            What::BringBack(machine) => self.bring_back(machine),
            What::RivalPulse => self.rival_pulse(),
            What::Crowd(machine) => self.crowd_comes(machine),
            What::Round { node, life, term, ask } => self.round(node, life, term, ask),
            What::ClientAnswer { client, attempt, answer } => self.client_answer(client, attempt, *answer),
            What::ClientRetry { client, attempt } => self.client_retry(client, attempt),
            _ => {}
        }
    }

    /// Delivers, in order, the events that waited for a process that now resumes.
    pub(super) fn resume(&mut self, backlog: Vec<Happening>) {
        for happening in backlog {
            self.queue.push(self.now, happening);
        }
    }

    /// Everything heals: no fault begins any more, what is down comes up, clocks stay as wrong as they may be.
    pub(super) fn heal(&mut self) {
        self.healed = true;
        self.note(|| "everything heals".into());
        self.network.heal();
        self.wrong = Wrong::default();
        for node in 0..self.nodes.len() {
            self.set_node_clock(node, 0);
            while self.nodes[node].paused > 0 {
                self.pause_node(node, false);
            }
            let life = self.nodes[node].life;
            self.at(self.now + 100 * MS, What::NodeStart { node, life });
        }
        for machine in 0..self.machines.len() {
            self.heal_machine(machine);
        }
    }

    /// A line of the story.
    pub(super) fn note(&mut self, line: impl FnOnce() -> String) {
        let now = self.now;
        self.story.note(|| format!("{}  {}", told(now), line()));
    }

    pub(super) fn node_of(&self, drawn: u64) -> usize {
        usize::try_from(drawn % self.nodes.len().max(1) as u64).unwrap_or(0)
    }

    pub(super) fn machine_of(&self, drawn: u64) -> usize {
        usize::try_from(drawn % self.machines.len().max(1) as u64).unwrap_or(0)
    }

    pub(super) fn spots(&self) -> Vec<Spot> {
        let nodes = (0..self.nodes.len()).map(Spot::Node);
        nodes.chain((0..self.machines.len()).map(Spot::Machine)).collect()
    }

    /// How long a message takes now.
    pub(super) fn delay(&mut self) -> Ns {
        self.network.delay(self.wrong.delay > 0)
    }

    /// Whether a message that may be lost is.
    pub(super) fn is_dropped(&mut self) -> bool {
        self.wrong.drop > 0 && self.network.chance(150)
    }

    /// Whether a message that may come twice does.
    pub(super) fn is_doubled(&mut self) -> bool {
        self.wrong.duplicate > 0 && self.network.chance(250)
    }

    /// Until when a fault at the end of its time keeps something down.
    pub(super) fn down_for(&self, lasts: Ns) -> Ns {
        lasts.clamp(SECOND / 5, 200 * SECOND)
    }
}
