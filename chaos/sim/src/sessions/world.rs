//! The cluster, the hosts' conditions, the person and the faults of one seed.

use std::collections::BTreeMap;

use stratavore_adapter::Mode;
use stratavore_adapter::mail::Message;
use stratavore_journal::{CheckpointReason, Record};
use stratavore_model::session::mailbox::{self, Mailbox, Piece};
use stratavore_model::session::unsaved::{Handover, LastHost};
use stratavore_model::{Actor, Millis};
use stratavore_node::sans_io::mail::{answer_if_applied, collection_of};
use stratavore_proto::v1::{MailCall, SessionSummary};

use super::host::{HostRun, Surroundings};
use super::judge::Judge;
use super::{Mistake, Tally};
use crate::random::Random;

const TICK_MS: u64 = 100;
const FAULTS_END_MS: u64 = 120_000;
/// By then everything must have arrived.
const END_MS: u64 = 600_000;
/// How long a runner outlives its host's connection.
const HOLD_MS: u64 = 5000;
const IMPATIENT_MS: u64 = 120_000;
const RETRY_MS: u64 = 2000;

/// The records of an epoch's journal that belong to a conversation.
#[derive(Debug, Clone, Copy)]
pub(super) struct Part {
    pub(super) epoch: u64,
    pub(super) length: usize,
}

#[derive(Debug, Clone, Default)]
pub(super) struct Machine {
    pub(super) is_connected: bool,
    pub(super) is_disk_full: bool,
    changed_at_ms: u64,
}

#[derive(Debug, Default)]
pub(super) struct Cluster {
    pub(super) mailbox: Mailbox,
    pub(super) summary: SessionSummary,
    /// The epoch that was placed last, and the one that has the resume point.
    placed: u64,
    opened: u64,
    pub(super) journals: BTreeMap<u64, Vec<Record>>,
    pub(super) refuses_packs: bool,
    pub(super) refuses_journals: bool,
}

impl Cluster {
    pub(super) fn collect(
        &mut self,
        epoch: u64,
        call: MailCall,
        mistake: Option<Mistake>,
    ) -> (Vec<Message>, Vec<String>) {
        if (self.placed, self.opened) != (epoch, epoch) {
            return Default::default();
        }
        let (is_last, call) = (call.is_last, collection_of(call));
        self.mailbox.collect(&call);
        let answer = answer_if_applied(&self.mailbox, &call).unwrap_or_default();
        self.summary.takes_messages &= !is_last || !answer.given.is_empty();
        self.mailbox
            .messages
            .retain(|message| !message.is_taken || mistake != Some(Mistake::ConfirmsWhenTaken));
        let given = answer.given.into_iter().map(|given| Message {
            text: given.id.clone(),
            interrupts: given.parts[0].text.ends_with('!'),
            id: given.id,
            sender: given.sender,
            ..Message::default()
        });
        (given.collect(), answer.waiting)
    }

    pub(super) fn record_summary(&mut self, epoch: u64, summary: SessionSummary) {
        if epoch == self.opened {
            self.summary = summary;
        }
    }

    pub(super) fn transcript(&self, parts: &[Part]) -> Vec<String> {
        let records = parts.iter().flat_map(|part| &self.journals[&part.epoch][..part.length]);
        records
            .filter_map(
                |record| if let Record::Line { text, .. } = record { Some(text.clone()) } else { None },
            )
            .collect()
    }
}

pub(super) struct World {
    random: Random,
    mistake: Option<Mistake>,
    mode: Mode,
    now_ms: u64,
    cluster: Cluster,
    machines: [Machine; 3],
    /// All runs whose files still exist, the oldest first.
    runs: Vec<HostRun>,
    /// The resume point of the run that was opened last, and its host.
    parts: Vec<Part>,
    last_host: usize,
    /// The host that a person has asked for, and whether they accept a loss.
    wish: Option<(usize, bool)>,
    /// The host on which an epoch waits to be opened, and since when.
    starting: Option<(usize, u64)>,
    /// The cluster has heard that the program has ended by itself.
    is_finished: bool,
    backup: Option<Mailbox>,
    judge: Judge,
    pub(super) tally: Tally,
    pub(super) story: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mode = if seed.is_multiple_of(3) { Mode::Task } else { Mode::Chat };
        Self {
            random: Random::new(seed, "sessions"),
            mistake,
            mode,
            now_ms: 1,
            cluster: Cluster {
                summary: SessionSummary { takes_messages: true, ..Default::default() },
                ..Cluster::default()
            },
            machines: std::array::from_fn(|_| Machine { is_connected: true, ..Machine::default() }),
            runs: Vec::new(),
            parts: Vec::new(),
            last_host: 0,
            wish: None,
            starting: None,
            is_finished: false,
            backup: None,
            judge: Judge::new(mode),
            tally: Tally::new(),
            story: Vec::new(),
        }
    }

    fn tell(&mut self, kind: &'static str, detail: impl std::fmt::Display) {
        *self.tally.entry(kind).or_default() += 1;
        self.story.push(format!("{:>7} ms  {kind} {detail}", self.now_ms));
    }

    /// The position in `runs` of the run that was opened last.
    fn newest(&self) -> Option<usize> {
        self.runs.iter().position(|run| run.epoch == self.cluster.opened)
    }

    pub(super) fn play(&mut self) -> Result<(), String> {
        let mut calm_since_ms = FAULTS_END_MS;
        while self.now_ms < END_MS.min(calm_since_ms + 15_000) {
            self.now_ms += TICK_MS;
            if self.now_ms < FAULTS_END_MS {
                self.act();
                self.break_something();
            }
            self.heal();
            self.place()?;
            self.advance_runs();
            let is_calm = self.is_finished
                || (self.starting.is_none()
                    && self.cluster.mailbox.messages.is_empty()
                    && self.cluster.summary.activity == "idle"
                    && self.cluster.summary.problem.is_empty());
            calm_since_ms = if is_calm { calm_since_ms } else { self.now_ms.max(FAULTS_END_MS) };
        }
        if self.now_ms >= END_MS {
            return Err(format!(
                "the session has not come to rest: {:?}, {:?}",
                self.cluster.summary, self.cluster.mailbox
            ));
        }
        let newest = self.newest().map(|at| &self.runs[at]);
        let stored =
            Part { epoch: self.cluster.opened, length: self.cluster.journals[&self.cluster.opened].len() };
        let transcript = self.cluster.transcript(&[&self.parts[..], &[stored]].concat());
        self.judge.at_the_end(&transcript, newest.map(|run| &run.tree), &self.cluster)
    }

    fn surroundings(&mut self, at: usize) -> (&mut HostRun, Surroundings<'_>) {
        let run = &mut self.runs[at];
        let (machine, cluster, random) = (&mut self.machines[run.host], &mut self.cluster, &mut self.random);
        (run, Surroundings { now_ms: self.now_ms, machine, cluster, random, mistake: self.mistake })
    }

    fn advance_runs(&mut self) {
        for at in 0..self.runs.len() {
            let is_last_here = self.runs[at + 1..].iter().all(|later| later.host != self.runs[at].host);
            let (run, mut around) = self.surroundings(at);
            match run.closed {
                None => run.advance(&mut around),
                Some(false) if is_last_here && around.now_ms % RETRY_MS < TICK_MS => {
                    run.restart_agent(around.cluster, around.now_ms)
                }
                Some(_) => {}
            }
            for kind in std::mem::take(&mut self.runs[at].program.happened) {
                self.tell(kind, "");
            }
            self.judge.see_journal(&self.runs[at].journal, self.runs[at].epoch, &self.cluster.journals);
        }
    }

    /// What the person does. A task gets few messages, so that it can end.
    fn act(&mut self) {
        let is_running = |run: &HostRun| run.program.exit.is_none() && !run.program.is_stopping;
        let running = self.newest().filter(|at| is_running(&self.runs[*at]));
        match self.random.below(if self.mode == Mode::Task { 150 } else { 400 }) {
            0..12 if self.cluster.summary.takes_messages && !self.is_finished => {
                let name = self.judge.accept();
                let text = format!("{name}{}", if self.random.chance(150) { "!" } else { "" });
                let piece = Piece { id: name, part: mailbox::Part::inline(text.clone()), ends_line: true };
                self.cluster.mailbox.add(&Actor::System, Millis(self.now_ms), piece);
                self.tell("sent", text);
            }
            12..15 => {
                let Some(at) = running
                    .filter(|at| self.mode == Mode::Chat && !self.machines[self.runs[*at].host].is_disk_full)
                else {
                    return;
                };
                let name = self.judge.typed(self.runs[at].epoch);
                self.runs[at].program.type_line(&name);
                self.tell("typed", name);
            }
            15 => {
                let Some(at) = self.cluster.mailbox.messages.iter().rposition(|message| !message.is_taken)
                else {
                    return;
                };
                let name = self.cluster.mailbox.messages.remove(at).id;
                self.judge.withdraw(&name);
                self.backup = None;
                self.tell("withdrawn", name);
            }
            16..21 => running.into_iter().for_each(|at| self.move_session(at)),
            _ => {}
        }
    }

    fn last_host_facts(&self) -> LastHost {
        let summary = &self.cluster.summary;
        let is_accepted = self.wish.is_some_and(|(_, accepts_loss)| accepts_loss)
            || self.mistake == Some(Mistake::LeavesUnsavedWork);
        LastHost {
            is_ready: self.machines[self.last_host].is_connected && self.newest().is_some(),
            has_closed: summary.closed,
            holds_unsaved_work: !summary.problem.is_empty() && !is_accepted,
        }
    }

    fn move_session(&mut self, at: usize) {
        let (target, accepts_loss) =
            ((self.last_host + 1 + self.random.index(2)) % 3, self.random.chance(200));
        if !self.machines[self.last_host].is_connected {
            return;
        }
        self.wish = Some((target, accepts_loss));
        // The node does not wait for a slow checkpoint.
        if self.random.chance(500) {
            let (run, mut around) = self.surroundings(at);
            run.checkpoint(&mut around, CheckpointReason::Asked);
            run.report(&mut around);
        }
        if self.last_host_facts().handover(true) == Handover::WaitForUnsavedWork {
            self.wish = None;
            return self.tell("move refused", target);
        }
        self.runs[at].program.is_stopping = true;
        self.tell(if accepts_loss { "move that accepts a loss" } else { "move" }, target);
    }

    fn break_something(&mut self) {
        let host = if self.random.chance(700) { self.last_host } else { self.random.index(3) };
        match self.random.below(1500) {
            0..3 => {
                self.runs.retain(|run| run.host != host);
                self.machines[host] = Machine { changed_at_ms: self.now_ms, ..Machine::default() };
                self.tell("host destroyed", host);
            }
            3..7 if self.machines[host].is_connected => {
                (self.machines[host].is_connected, self.machines[host].changed_at_ms) = (false, self.now_ms);
                self.tell("host cut off", host);
            }
            7..10 => {
                self.machines[host].is_disk_full = true;
                self.tell("disk full", host);
            }
            10..18 => {
                let live = self.runs.iter_mut().filter(|run| run.host == host && run.closed.is_none());
                live.for_each(|run| run.restart_agent(&self.cluster, self.now_ms));
                self.tell("agent restarted", host);
            }
            18..24 => {
                (self.cluster.refuses_packs, self.cluster.refuses_journals) = (true, self.random.chance(300));
                self.tell("store refuses uploads", self.cluster.refuses_journals);
            }
            24..30 => self.backup = Some(self.cluster.mailbox.clone()),
            30..34 => self.restore(),
            _ => {}
        }
    }

    /// The replicated state goes back to the backup. The store has an archive, and keeps everything.
    fn restore(&mut self) {
        let Some(backup) = self.backup.take() else { return };
        let lost = std::mem::replace(&mut self.cluster.mailbox, backup).messages;
        let lost = lost
            .iter()
            .filter(|message| self.cluster.mailbox.messages.iter().all(|kept| kept.id != message.id));
        lost.for_each(|message| self.judge.lose_with_the_nodes(&message.id));
        // The backup does not know which messages have been taken since, so they are out of the person's reach here.
        self.cluster.mailbox.messages.iter_mut().for_each(|message| message.is_taken = true);
        self.runs.iter_mut().for_each(|run| run.reconnect(self.now_ms));
        if std::mem::take(&mut self.is_finished) {
            self.starting = Some((self.random.index(3), self.now_ms));
            self.cluster.placed += 1;
        }
        self.tell("restored", "");
    }

    fn heal(&mut self) {
        if self.random.chance(10) {
            (self.cluster.refuses_packs, self.cluster.refuses_journals) = (false, false);
        }
        for (host, machine) in self.machines.iter_mut().enumerate() {
            machine.is_disk_full &= !self.random.chance(20);
            let here = self.runs.iter_mut().filter(|run| run.host == host);
            if !machine.is_connected && self.random.chance(15) {
                machine.is_connected = true;
                here.for_each(|run| run.reconnect(self.now_ms));
            } else if !machine.is_connected && self.now_ms > machine.changed_at_ms + HOLD_MS {
                here.for_each(|run| run.program.is_stopping = true);
            }
        }
    }

    /// Places the next epoch once the last one is over, and opens it when the rule for unsaved work allows that.
    fn place(&mut self) -> Result<(), String> {
        let newest = self.newest().map(|at| &self.runs[at]);
        let exit = newest.and_then(|run| run.program.exit.as_ref());
        if self.starting.is_none() && !self.is_finished && (newest.is_none() || exit.is_some()) {
            if exit.is_some_and(|exit| exit.reason == "exited") && self.machines[self.last_host].is_connected
            {
                self.is_finished = true;
                self.tell("finished", "");
                return Ok(());
            }
            self.starting =
                Some((self.wish.map_or_else(|| self.random.index(3), |(host, _)| host), self.now_ms));
            self.cluster.placed += 1;
        }
        let Some((host, since_ms)) = self.starting else { return Ok(()) };
        let (facts, machine) = (self.last_host_facts(), &self.machines[host]);
        let is_blocked = !machine.is_connected
            || machine.is_disk_full
            || self.cluster.refuses_journals
            || self.runs.iter().any(|run| run.host == host && run.closed.is_none())
            || (host != self.last_host
                && facts.handover(self.now_ms > since_ms + IMPATIENT_MS) != Handover::Go);
        if is_blocked { Ok(()) } else { self.open(host, facts.is_ready) }
    }

    fn open(&mut self, host: usize, was_last_host_ready: bool) -> Result<(), String> {
        let (epoch, last) = (self.cluster.placed, self.cluster.opened);
        self.parts.extend(
            self.cluster.journals.get(&last).map(|records| Part { epoch: last, length: records.len() }),
        );
        let must_keep =
            was_last_host_ready && !self.wish.take().is_some_and(|(_, accepts_loss)| accepts_loss);
        let left = self.newest().map(|at| self.runs[at].tree.clone()).filter(|_| must_keep);
        (self.cluster.opened, self.cluster.summary.closed, self.starting, self.wish) =
            (epoch, false, None, None);
        self.cluster.summary.activity = "starting".into();
        if std::mem::replace(&mut self.last_host, host) != host {
            self.cluster.summary.problem.clear();
        }
        let (machine, cluster, random) = (&mut self.machines[host], &mut self.cluster, &mut self.random);
        let mut around =
            Surroundings { now_ms: self.now_ms, machine, cluster, random, mistake: self.mistake };
        let previous = self.runs.iter().rfind(|run| run.host == host);
        let run = HostRun::open(&mut around, (epoch, host), self.mode, self.parts.clone(), previous);
        let verdict = self.judge.at_a_start(&run, left.as_ref(), &self.parts);
        self.tell(
            if run.is_same_tree { "started in place" } else { "started from a checkpoint" },
            format!("epoch {epoch} on {host}"),
        );
        self.runs.retain(|run| run.host != host);
        self.runs.push(run);
        verdict
    }
}
