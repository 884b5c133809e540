//! The course of one seed, and what the leader does in it.

use anyhow::{Context, Result, bail};
use stratavore_model::{HostState, RunnerId, has_silence_outlasted};
use stratavore_scheduler::{View, plan};

use super::Mistake;
use super::host::Host;
use super::truth::{Files, Standing, Truth};
use crate::decisions::lab::Lab;
use crate::random::Random;
use crate::sessions::Tally;

pub(super) const PROJECT: &str = "tasks";
pub(super) const HOLD_SECONDS: u64 = 20;
const LEASE_SECONDS: u64 = 16;
const FAULTS_END_SECOND: u64 = 240;
/// Enough for all sessions to run one after the other, and for the longest back-off.
const REST_WITHIN_SECONDS: u64 = 1800;

pub(super) struct World {
    pub(super) random: Random,
    mistake: Option<Mistake>,
    pub(super) second: u64,
    pub(super) lab: Lab,
    pub(super) hosts: Vec<Host>,
    pub(super) truth: Truth,
    pub(super) tally: Tally,
    pub(super) story: Vec<String>,
}

impl World {
    pub(super) fn new(seed: u64, mistake: Option<Mistake>) -> Self {
        let mut lab = Lab::new();
        // They take most of the time, and a mistake is for the judge to find.
        lab.checks_invariants = mistake.is_none() && seed.is_multiple_of(8);
        Self {
            random: Random::new(seed, "workflows"),
            mistake,
            second: 0,
            hosts: (0..3).map(|at| Host::new(lab.join_host(&format!("host-{at}"), 2))).collect(),
            lab,
            truth: Truth::default(),
            tally: Tally::new(),
            story: Vec::new(),
        }
    }

    pub(super) fn makes(&self, mistake: Mistake) -> bool {
        self.mistake == Some(mistake)
    }

    /// Whether something goes wrong, which nothing does in the second part of a seed.
    pub(super) fn goes_wrong(&mut self, per_mille: u64) -> bool {
        self.second < FAULTS_END_SECOND && self.random.chance(per_mille)
    }

    pub(super) fn tell(&mut self, kind: &'static str, detail: impl std::fmt::Display) {
        *self.tally.entry(kind).or_default() += 1;
        self.story.push(format!("{:>5} s  {kind}: {detail}", self.second));
    }

    pub(super) fn tell_of(&mut self, kind: &'static str, session: usize) {
        self.tell(kind, self.truth.sessions[session].name.clone());
    }

    pub(super) fn session_of(&self, runner: RunnerId) -> Result<usize> {
        let id = self.lab.state.runner(runner).and_then(|runner| Some(runner.spec.session.as_ref()?.id));
        self.truth
            .sessions
            .iter()
            .position(|session| Some(session.id) == id)
            .context("nobody has launched a runner")
    }

    pub(super) fn play(&mut self) -> Result<()> {
        self.lab.create_project(PROJECT, self.random.between(1, 8).try_into()?)?;
        (0..self.hosts.len()).try_for_each(|host| self.connect(host))?;
        let count = 3 + self.random.index(6);
        self.launch(count)?;
        while self.second < FAULTS_END_SECOND {
            self.act()?;
            self.tick()?;
        }
        (0..self.truth.sessions.len()).try_for_each(|at| self.pause(at, false))?;
        self.come_to_rest()?;
        (0..self.truth.tasks.len()).try_for_each(|task| self.finish(task))
    }

    /// Whatever has happened, one resume and one choice finish a task whose predecessors have succeeded.
    fn finish(&mut self, task: usize) -> Result<()> {
        let Some(candidate) = self.truth.candidate(task) else { return Ok(()) };
        if !matches!(self.truth.of_session(candidate), Standing::Succeeded(_)) {
            let needs_sandbox = self.truth.sessions.iter().any(|session| session.is_sandboxed);
            self.resume(candidate, needs_sandbox)?;
            self.come_to_rest()?;
        }
        if self.truth.tasks[task].chosen.is_none() {
            self.choose(candidate)?;
            self.come_to_rest()?;
        }
        match self.truth.of_task(task) {
            Standing::Succeeded(_) => Ok(()),
            other => bail!("{} cannot be finished: it is {other:?}", self.truth.tasks[task].name),
        }
    }

    /// Goes on until all that is left waits for the person.
    fn come_to_rest(&mut self) -> Result<()> {
        let deadline = self.second + REST_WITHIN_SECONDS;
        loop {
            let running = self.truth.sessions.iter().position(|one| one.is_live && one.inheritance.is_some());
            let storing =
                self.truth.runs.iter().find(|run| run.files == Files::OnHost).map(|run| run.session);
            match running.or(storing) {
                None => return Ok(()),
                Some(at) if self.second > deadline => bail!("{} never ends", self.truth.sessions[at].name),
                Some(_) => self.tick()?,
            }
        }
    }

    fn tick(&mut self) -> Result<()> {
        self.second += 1;
        self.lab.advance_clock(1000);
        for host in 0..self.hosts.len() {
            self.advance_host(host)?;
            self.fence_if_silent(host)?;
        }
        if self.lab.state.queue().len() == 0 {
            return Ok(());
        }
        for (runner, host) in plan(&View::of(&self.lab.state), self.lab.now).assign {
            // The plan can be out of date by the time that it is committed.
            if self.goes_wrong(200) {
                self.act()?;
            }
            if self.lab.assign(runner, host).is_ok() {
                self.judge_placement(self.session_of(runner)?)?;
                self.judge()?;
            }
        }
        Ok(())
    }

    fn fence_if_silent(&mut self, host: usize) -> Result<()> {
        let id = self.hosts[host].id;
        let Some(silence) = self.hosts[host].cut_off_at.map(|since| self.second - since) else {
            return Ok(());
        };
        if silence >= LEASE_SECONDS
            && self.lab.state.host(id).is_some_and(|row| row.state == HostState::Ready)
        {
            self.lab.mark_unreachable(id)?;
            self.judge()?;
        }
        let runners = Vec::from_iter(self.lab.state.runners_on(id).map(|runner| runner.id));
        if runners.is_empty() || !has_silence_outlasted(HOLD_SECONDS * 1000, silence * 1000) {
            return Ok(());
        }
        for runner in self.lab.fence(id, silence * 1000, &runners)? {
            let at = self.session_of(runner)?;
            self.tell_of(
                if self.truth.sessions[at].is_paused { "fenced while paused" } else { "fenced" },
                at,
            );
            if self.makes(Mistake::FenceUnpauses) {
                self.lab.apply_as_admin(super::person::pause_command(runner, false)).ok();
            }
        }
        self.judge()
    }
}
