//! The hosts and their programs. A run's exit and its last checkpoint are reported in either order, late, twice or never.

use anyhow::Result;
use stratavore_model::command::{JoinSession, Observation, RecordSessionSummaries, SessionNote};
use stratavore_model::session::Summary;
use stratavore_model::session::report::TaskReport;
use stratavore_model::{Command, Epoch, Exit, HostId, RunnerRecord, RunnerState, Want};

use super::Mistake;
use super::truth::{Files, Process, Run, Work};
use super::world::{HOLD_SECONDS, World};
use crate::decisions::lab::HOST_FEATURES;

pub(super) struct Host {
    pub(super) id: HostId,
    pub(super) cut_off_at: Option<u64>,
    connections: u64,
    /// The newest start that it has been told of.
    seen: Option<Epoch>,
}

impl Host {
    pub(super) const fn new(id: HostId) -> Self {
        Self { id, cut_off_at: None, connections: 0, seen: None }
    }
}

impl World {
    /// The runs of which the host has more to say.
    fn open_runs(&self, host: usize) -> Vec<usize> {
        let is_open = |run: &Run| run.files == Files::OnHost || run.reported != Some(run.process);
        let runs = self.truth.runs.iter().enumerate();
        runs.filter(|(_, run)| run.host == host && is_open(run)).map(|(at, _)| at).collect()
    }

    /// The run's runner, unless the cluster has given up on this start.
    fn order_for(&self, run: &Run) -> Option<&RunnerRecord> {
        self.lab.state.runner(run.runner).filter(|runner| runner.is_live() && runner.epoch == Some(run.epoch))
    }

    pub(super) fn advance_host(&mut self, host: usize) -> Result<()> {
        self.open_runs(host).into_iter().for_each(|run| self.advance_program(run));
        if self.hosts[host].cut_off_at.is_some() {
            return if self.goes_wrong(965) { Ok(()) } else { self.connect(host) };
        }
        if self.goes_wrong(12) {
            self.hosts[host].cut_off_at = Some(self.second);
            self.tell("host cut off", host);
            return Ok(());
        }
        if !self.goes_wrong(300) {
            self.start_programs(host)?;
        }
        for run in self.open_runs(host) {
            if !self.goes_wrong(400) {
                self.obey(run);
            }
            let is_news = self.truth.runs[run].reported != Some(self.truth.runs[run].process);
            if (is_news && !self.goes_wrong(500)) || self.goes_wrong(20) {
                self.report(run)?;
            }
            if !self.goes_wrong(600) {
                self.store(run)?;
            }
        }
        Ok(())
    }

    pub(super) fn connect(&mut self, at: usize) -> Result<()> {
        let observations = self.open_runs(at).into_iter().map(|run| self.observe(run)).collect();
        let host = &mut self.hosts[at];
        host.cut_off_at = None;
        host.connections += 1;
        let mut hello = self.lab.connect_command(host.id, "boot", host.connections, host.seen, observations);
        hello.facts.features =
            HOST_FEATURES.iter().chain(&["pidns", "isolation:sandbox"]).map(ToString::to_string).collect();
        self.lab.as_host(host.id, Command::HostConnect(hello))?;
        // It is refused if the cluster knows that already.
        self.lab.confirm_normal_deadlines(host.id).ok();
        self.tell("host connected", at);
        self.judge()
    }

    fn start_programs(&mut self, host: usize) -> Result<()> {
        let ordered = self
            .lab
            .state
            .runners_on(self.hosts[host].id)
            .filter(|runner| runner.epoch > self.hosts[host].seen);
        for (runner, epoch) in Vec::from_iter(ordered.filter_map(|runner| Some((runner.id, runner.epoch?)))) {
            self.hosts[host].seen = self.hosts[host].seen.max(Some(epoch));
            let session = self.session_of(runner)?;
            let work = Work {
                passes: !self.goes_wrong(200),
                gives_up: self.goes_wrong(80),
                edits_tests: self.random.chance(250),
                adds_test: self.random.chance(250),
                files_changed: self.random.below(4).try_into()?,
                tokens: self.random.below(1000),
            };
            self.tell(
                "started",
                format!("{} on host-{host} in {epoch}, {work:?}", self.truth.sessions[session].name),
            );
            self.truth.sessions[session].current = Some(self.truth.runs.len());
            self.truth.runs.push(Run {
                session,
                host,
                runner,
                epoch,
                work,
                seconds_left: self.random.below(15),
                process: Process::Running,
                reported: None,
                revision: 0,
                is_end_heard: false,
                is_closed: false,
                files: Files::OnHost,
            });
            let session = self.truth.sessions[session].id;
            self.lab.as_node(Command::JoinSession(JoinSession { session, epoch, after: None }))?;
            self.judge()?;
        }
        Ok(())
    }

    fn advance_program(&mut self, at: usize) {
        let crashes = self.goes_wrong(8);
        let spares_paused = self.makes(Mistake::PauseLiftsDeadline);
        let run = &mut self.truth.runs[at];
        let is_overdue =
            self.hosts[run.host].cut_off_at.is_some_and(|since| self.second >= since + HOLD_SECONDS);
        match run.process {
            Process::Paused if spares_paused => {}
            Process::Running | Process::Paused if is_overdue => {
                run.process = Process::Stopped("lease_expired")
            }
            Process::Running | Process::Paused if crashes => run.process = Process::Stopped("shim_lost"),
            Process::Running if run.seconds_left == 0 => run.process = Process::Finished,
            Process::Running => run.seconds_left -= 1,
            _ if crashes && run.files == Files::OnHost => {
                run.files = Files::Lost;
                self.tell_of("files lost", self.truth.runs[at].session);
            }
            _ => {}
        }
    }

    fn obey(&mut self, at: usize) {
        let run = &self.truth.runs[at];
        self.truth.runs[at].process = match self.order_for(run) {
            _ if !run.is_alive() => return,
            None => Process::Stopped("not_wanted"),
            Some(order) if order.restart_wanted => Process::Stopped("restarted"),
            Some(order) if order.want != Want::Run => Process::Stopped("killed"),
            Some(order) if order.run_details.is_paused => Process::Paused,
            Some(_) => Process::Running,
        };
    }

    /// The caller hands the observation to the cluster.
    fn observe(&mut self, at: usize) -> Observation {
        let is_awaited = self.order_for(&self.truth.runs[at]).is_some();
        let run = &mut self.truth.runs[at];
        run.revision += u64::from(run.reported.replace(run.process) != Some(run.process));
        run.is_end_heard |= is_awaited && !run.is_alive();
        let run = &self.truth.runs[at];
        let in_state = |state| self.lab.build_observation(run.runner, run.epoch, run.revision, state);
        let ended = |code, reason: &str| Observation {
            exit: Some(Exit { code: Some(code), reason: reason.into(), ..Exit::default() }),
            reason: reason.into(),
            ..in_state(RunnerState::Terminated)
        };
        let observation = match run.process {
            Process::Running => in_state(RunnerState::Running),
            Process::Paused => in_state(RunnerState::Paused),
            Process::Finished if run.work.passes || self.makes(Mistake::HidesFailure) => ended(0, "exited"),
            Process::Finished => ended(1, "exited"),
            Process::Stopped(_) if self.makes(Mistake::TakesStopForExit) => ended(0, "exited"),
            // A coding agent exits with 0 when it is told to stop.
            Process::Stopped(reason) => ended(0, reason),
        };
        self.tell(
            "reported",
            format!("{} in {}, {:?}", self.truth.sessions[run.session].name, run.epoch, run.process),
        );
        observation
    }

    fn report(&mut self, at: usize) -> Result<()> {
        let observation = self.observe(at);
        let run = &self.truth.runs[at];
        self.lab.report(self.hosts[run.host].id, vec![observation])?;
        if self.makes(Mistake::RepeatsFinished) && run.has_finished() {
            self.lab.restart(run.runner).ok();
        }
        self.judge()
    }

    /// Reports a checkpoint: now and then one from the middle of the run, and after its end the last, unless the store refuses it.
    fn store(&mut self, at: usize) -> Result<()> {
        let is_refused = self.goes_wrong(150);
        let run = &self.truth.runs[at];
        let closed = !run.is_alive() && !self.makes(Mistake::NeverCloses);
        if run.files != Files::OnHost || !(closed || self.random.chance(100)) {
            return Ok(());
        }
        let is_stored = closed && !is_refused;
        let names_last = is_stored && !self.makes(Mistake::ReportsOldCheckpoint);
        let names_tests = run.work.edits_tests && !self.makes(Mistake::HidesEditedTests);
        let report = TaskReport {
            problem: run.work.gives_up.then(|| "it could not work".into()),
            edited_tests: Vec::from_iter(names_tests.then(|| "test.sh".into())),
            added_tests: run.work.adds_test.into(),
            ..TaskReport::default()
        };
        let summary = Summary {
            tree: "/tree".into(),
            checkpoint: if names_last { run.last_checkpoint() } else { format!("early-{}", run.epoch.index) },
            closed,
            problem: if is_refused { "the store is full" } else { "" }.into(),
            files_changed: if self.makes(Mistake::MiscountsFiles) {
                1
            } else {
                run.work.files_changed + report.added_tests
            },
            report: closed.then(|| report.into()),
            output_tokens: run.work.tokens,
            ..Summary::default()
        };
        let host = self.hosts[run.host].id;
        let session = &self.truth.sessions[run.session];
        let notes = vec![SessionNote { session: session.id, epoch: run.epoch, summary }];
        self.lab.as_host(host, Command::RecordSessionSummaries(RecordSessionSummaries { host, notes }))?;
        if is_stored {
            self.tell("stored", format!("{} in {}", session.name, run.epoch));
            self.truth.runs[at].files = Files::Stored;
        }
        self.truth.runs[at].is_closed = closed;
        self.judge()
    }
}
