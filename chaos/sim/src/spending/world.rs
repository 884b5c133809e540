//! The state of one spending simulation (a world) and its upcoming events. Times are in ms since the Unix
//! epoch, without any host's clock error.

use stratavore_model::command::SetPrices;
use stratavore_model::{Command, Millis};
use stratavore_proto::v1::{UsageAnswer, UsageReports};

use super::host::{Host, Program};
use super::judge::{Judge, PRICES};
use super::{Failure, Step, Tally, berlin};
use crate::Mutant;
use crate::decisions::lab::Lab;
use crate::queue::Queue;
use crate::random::Random;
use crate::story::Story;

pub(super) const SECOND: u64 = 1000;
/// The interval at which each host is advanced.
const TICK: u64 = 250;
/// The longest time that anything is in flight.
pub(super) const DELAY_MAX: u64 = 20 * SECOND;

/// Identifies the host and the call that an answer is for.
#[derive(Debug, Clone, Copy)]
pub(super) struct Caller {
    pub(super) host: usize,
    pub(super) call: u64,
}

#[derive(Debug, Clone)]
pub(super) enum SimEvent {
    Tick,
    /// The leader does its periodic work.
    LeaderTick,
    /// A host's call reaches a node.
    Reports(Caller, UsageReports),
    /// The commands that the node derived from the reports are committed.
    Charge(Caller, UsageReports, Vec<Command>),
    Answer {
        caller: Caller,
        answer: UsageAnswer,
        given_at: u64,
    },
    /// What the leader has proposed is committed.
    Commit {
        command: Box<Command>,
        term: u64,
        decided_at: u64,
    },
}

#[derive(Debug)]
pub(super) struct World {
    pub(super) now: u64,
    queue: Queue<SimEvent>,
    pub(super) random: Random,
    pub(super) lab: Lab,
    pub(super) hosts: Vec<Host>,
    /// How long runners live without contact.
    pub(super) hold: u64,
    /// By project: what its sessions do.
    pub(super) programs: Vec<(String, Program)>,
    pub(super) judge: Judge,
    pub(super) mutant: Option<Mutant>,
    /// Whether programs make new requests.
    pub(super) is_busy: bool,
    /// There is no leader until this time.
    pub(super) elected_at: u64,
    /// Until this time, messages may be delayed, lost or duplicated.
    pub(super) lossy_until: u64,
    story: Story,
    tally: Tally,
    _files: tempfile::TempDir,
}

impl World {
    /// Creates one host for each element of `clocks`, which is that host's clock rate error in parts per million.
    pub(super) fn new(
        random: Random,
        now: u64,
        clocks: &[i64],
        hold: u64,
        mutant: Option<Mutant>,
    ) -> Step<Self> {
        // Files in memory make syncing free.
        let files = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir())?;
        let mut lab = Lab::new();
        (lab.checks_invariants, lab.now) = (false, Millis(now));
        lab.apply_as_admin(Command::SetPrices(SetPrices { date: "2027-01-01".into(), text: PRICES.into() }))?;
        let join = |(at, ppm): (usize, &i64)| {
            let name = format!("host-{at}");
            Host::new(lab.join_host(&name, 8), files.path().join(name), now, *ppm, hold)
        };
        let hosts = clocks.iter().enumerate().map(join).collect();
        let mut world = Self {
            now,
            queue: Queue::new(),
            random,
            lab,
            hosts,
            hold,
            programs: Vec::new(),
            judge: Judge::default(),
            mutant,
            is_busy: true,
            elected_at: now,
            lossy_until: 0,
            story: Story::new(true),
            tally: Tally::new(),
            _files: files,
        };
        world.queue.push(now, SimEvent::Tick);
        world.queue.push(now + TICK / 2, SimEvent::LeaderTick);
        Ok(world)
    }

    /// Runs `script`, and attaches the event log to a failure.
    pub(super) fn run(mut self, script: impl FnOnce(&mut Self) -> Step) -> Result<Tally, Failure> {
        match script(&mut self) {
            Ok(()) => Ok(self.tally),
            Err(failure) => {
                self.note("broken", String::new());
                Err(Failure { story: self.story.lines(), ..failure })
            }
        }
    }

    pub(super) fn pass(&mut self, span: u64) -> Step {
        let until = self.now + span;
        while let Some((at, event)) = self.queue.pop(until) {
            self.set_time(at);
            match event {
                SimEvent::Tick => {
                    (0..self.hosts.len()).try_for_each(|host| self.tick(host))?;
                    self.queue.push(self.now + TICK, SimEvent::Tick);
                }
                SimEvent::LeaderTick => {
                    self.leader_tick()?;
                    self.queue.push(self.now + SECOND, SimEvent::LeaderTick);
                }
                SimEvent::Reports(caller, usage_reports) => self.reports(caller, usage_reports),
                SimEvent::Charge(caller, usage_reports, commands) => {
                    self.charge(caller, usage_reports, commands)?
                }
                SimEvent::Answer { caller, answer, given_at } => self.answered(caller, answer, given_at)?,
                SimEvent::Commit { command, term, decided_at } => self.commit(*command, term, decided_at)?,
            }
        }
        self.set_time(until);
        Ok(())
    }

    /// Jumps ahead to `time`, as if leases had been renewed and nothing else had happened meanwhile.
    pub(super) fn skip_to(&mut self, time: u64) {
        self.set_time(time);
        self.elected_at = self.now;
        self.hosts.iter_mut().for_each(|host| host.renew(self.now));
    }

    fn set_time(&mut self, time: u64) {
        self.now = self.now.max(time);
        self.lab.now = Millis(self.now);
    }

    /// Schedules the arrival of a message or a commit. During a network fault it may be late, lost or
    /// duplicated.
    pub(super) fn send(&mut self, event: SimEvent) {
        if self.now >= self.lossy_until {
            return self.queue.push(self.now + 5, event);
        }
        for _ in 0..*self.random.pick(&[0, 1, 1, 1, 2, 2]).unwrap_or(&1) {
            let longest = if self.random.chance(400) { DELAY_MAX } else { TICK };
            self.queue.push(self.now + self.random.below(longest), event.clone());
        }
    }

    pub(super) fn is(&self, mutant: Mutant) -> bool {
        self.mutant == Some(mutant)
    }

    /// Counts an event of this kind, and adds a line to the event log.
    pub(super) fn note(&mut self, kind: &'static str, detail: String) {
        *self.tally.entry(kind).or_default() += 1;
        self.story.note(|| format!("{}  {kind} {detail}", berlin::format_time(self.now)));
    }
}
