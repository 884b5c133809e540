//! A simulated host for the spending simulation: programs that send requests to a model provider, the proxy
//! that admits them against their budgets, and the agent that reports usage. A mutant is a bug that the
//! simulation injects on purpose.

use std::cell::Cell;
use std::path::PathBuf;
use std::sync::Arc;
use std::{fs, io};

use stratavore_model::command::{JoinSession, Observation, RecordPrograms};
use stratavore_model::spending::session_scopes;
use stratavore_model::{Command, Epoch, Exit, HostId, RunnerId, RunnerRecord, RunnerState};
use stratavore_proto::v1::{self, UsageAnswer, UsageItem, UsageReports};
use stratavore_proxy::sans_io::{AdmitDecision, Counter, LedgerEntry, PendingRequest, RunnerContext, Tokens};
use stratavore_proxy::{Clocks, Dir, Life, Reporter, Route};
use uuid::Uuid;

use super::judge::Spender;
use super::world::{Caller, SECOND, SimEvent, World};
use super::{Step, broken};
use crate::Mutant;
use crate::clock::Clock;

pub(super) const PROGRAM: &str = "program:agent";
/// The agent's interval between usage reports, and its timeout for one such call.
const ROUND: u64 = 2 * SECOND;
const CALL: u64 = 5 * SECOND;
/// What a host's clock shows right after it has booted.
const BOOTED: u64 = 10 * SECOND;

thread_local! {
    /// For the current host and runner: the time since boot, the wall clock, and whether the runner's deadline has passed.
    static CURRENT_CLOCKS: Cell<(u64, u64, bool)> = const { Cell::new((0, 0, false)) };
}

const CLOCKS: Clocks = Clocks { boot_ms: || CURRENT_CLOCKS.get().0, unix_ms: || CURRENT_CLOCKS.get().1 };

/// The behaviour of a project's sessions. Token counts, concurrency and times are maximums; the actual values vary.
#[derive(Debug, Clone, Copy)]
pub(super) struct Program {
    pub(super) input: u64,
    pub(super) output: u64,
    pub(super) at_once: usize,
    pub(super) pause_ms: u64,
    pub(super) answer_ms: u64,
    /// Probabilities after each request, in thousandths: that the session ends, and that it waits for its user forever.
    pub(super) ends: u64,
    pub(super) idles: u64,
    pub(super) subscription: bool,
}

#[derive(Debug)]
pub(super) struct Host {
    pub(super) id: HostId,
    dir: Dir,
    /// Time since the host's boot, in ms.
    clock: Clock,
    ppm: i64,
    pub(super) wall_ahead_ms: i64,
    pub(super) cut_until: u64,
    pub(super) agent_back_at: u64,
    pub(super) renewed_at: u64,
    /// The deadline of the host's runners, by its own clock.
    deadline: u64,
    hold: u64,
    connections: u64,
    calls: u64,
    /// The names of the starts whose usage reports are in the call that is in flight.
    calling: Option<Vec<String>>,
    round_at: u64,
    pub(super) starts: Vec<Start>,
}

/// One start (epoch) of a session.
#[derive(Debug)]
pub(super) struct Start {
    runner: RunnerId,
    pub(super) spender: Spender,
    program: Program,
    /// The agent's and the proxy's state for this start. Each is recreated when its process restarts.
    reporter: Option<Reporter>,
    process: Option<Arc<RunnerContext>>,
    /// The time of the cluster's last answer. The program starts with the first answer.
    heard_at: Option<u64>,
    asks_at: u64,
    admits_at: u64,
    waiting: Vec<PendingRequest>,
    running: Vec<Running>,
    /// Its deadline has passed. Its leftover processes still send requests until the agent learns of that.
    is_over: bool,
    pub(super) is_fenced: bool,
    has_ended: bool,
}

#[derive(Debug)]
struct Running {
    entry: Box<LedgerEntry>,
    sent_at: u64,
    ends_at: u64,
}

impl Start {
    pub(super) fn waiting_inputs(&self) -> Vec<u64> {
        self.waiting.iter().map(|request| request.estimate.input).collect()
    }

    pub(super) fn end(&mut self) {
        self.waiting.clear();
        self.running.clear();
        self.has_ended = true;
    }
}

impl Host {
    pub(super) fn new(id: HostId, dir: PathBuf, now: u64, ppm: i64, hold: u64) -> Self {
        Self {
            id,
            dir: Dir(dir),
            clock: Clock::new(BOOTED, now, ppm),
            ppm,
            wall_ahead_ms: 0,
            cut_until: 0,
            agent_back_at: 0,
            renewed_at: now,
            deadline: BOOTED + hold,
            hold,
            connections: 0,
            calls: 0,
            calling: None,
            round_at: 0,
            starts: Vec::new(),
        }
    }

    pub(super) fn renew(&mut self, now: u64) {
        (self.renewed_at, self.deadline) = (now, self.clock.at(now) + self.hold);
    }

    fn show_clocks(&self, now: u64, is_over: bool) {
        CURRENT_CLOCKS.set((self.clock.at(now), now.saturating_add_signed(self.wall_ahead_ms), is_over));
    }

    pub(super) fn kill_agent(&mut self, back_at: u64) {
        (self.agent_back_at, self.calling) = (self.agent_back_at.max(back_at), None);
        self.starts.iter_mut().for_each(|start| start.reporter = None);
    }

    /// Replaces the proxy process. The old one finishes its running requests.
    pub(super) fn upgrade_proxy(&mut self) {
        self.starts.iter_mut().for_each(|start| start.process = None);
    }

    /// Kills the proxy. With `loses_estimates` (a mutant), the estimated usage of its running requests is lost.
    pub(super) fn kill_proxy(&mut self, loses_estimates: bool) -> io::Result<()> {
        for start in &mut self.starts {
            start.running.retain_mut(|running| running.entry.counter.take_if(|_| loses_estimates).is_none());
            let files = files_of(&self.dir, &start.spender.name)?;
            start.waiting.clear();
            start.running.clear();
            start.process = None;
            put_back(files)?;
        }
        Ok(())
    }

    pub(super) fn cut_power(&mut self, now: u64, back_at: u64) -> io::Result<()> {
        self.kill_proxy(false)?;
        self.kill_agent(back_at);
        self.starts.iter_mut().for_each(Start::end);
        self.clock = Clock::new(BOOTED, now, self.ppm);
        Ok(())
    }
}

/// Reads a runner's files, so that they can be put back after simulating a kill: the proxy's values write to
/// disk when dropped, which a killed process would not.
fn files_of(dir: &Dir, runner: &str) -> io::Result<Vec<(PathBuf, Vec<u8>)>> {
    let paths = dir.0.join("routes").join(runner).read_dir()?.map(|file| file.map(|file| file.path()));
    paths.map(|path| path.and_then(|path| Ok((path.clone(), fs::read(path)?)))).collect()
}

fn put_back(files: Vec<(PathBuf, Vec<u8>)>) -> io::Result<()> {
    files.into_iter().try_for_each(|(path, bytes)| fs::write(path, bytes))
}

fn no_route() -> io::Error {
    io::Error::other("a start has lost its route")
}

impl World {
    pub(super) fn tick(&mut self, at: usize) -> Step {
        let (now, host) = (self.now, &mut self.hosts[at]);
        if host.clock.at(now) >= host.deadline {
            host.starts.iter_mut().for_each(|start| start.is_over = true);
        }
        let mut starts = std::mem::take(&mut host.starts);
        for start in starts.iter_mut().filter(|start| !start.has_ended) {
            self.hosts[at].show_clocks(now, start.is_over && !self.is(Mutant::ProxyWithoutDeadline));
            self.finish_answers(start)?;
            self.ask(at, start)?;
            self.admit(start)?;
        }
        let has_leader = self.has_leader();
        let host = &mut self.hosts[at];
        host.starts = starts;
        if now < host.agent_back_at {
            return Ok(());
        }
        if now >= host.cut_until && has_leader {
            host.renew(now);
            self.follow_orders(at)?;
        }
        self.report(at)
    }

    fn finish_answers(&mut self, start: &mut Start) -> Step {
        let done: Vec<_> = start.running.extract_if(.., |running| running.ends_at <= self.now).collect();
        for Running { mut entry, sent_at, .. } in done {
            let output = self.random.between(start.program.output / 2, start.program.output + 1);
            entry.count_chunk(Some(
                format!("data: {{\"usage\":{{\"output_tokens\":{output}}}}}\n\n").as_bytes(),
            ));
            self.judge.answer(&start.spender, output, sent_at)?;
            start.admits_at = self.now;
            if self.random.chance(start.program.ends) {
                start.end();
            } else if self.random.chance(start.program.idles) {
                start.asks_at = u64::MAX;
            }
        }
        Ok(())
    }

    fn ask(&mut self, at: usize, start: &mut Start) -> Step {
        let Program { input, output, at_once, pause_ms, subscription, .. } = start.program;
        let may_ask = self.is_busy && start.heard_at.is_some() && !start.has_ended;
        if !may_ask || self.now < start.asks_at || start.waiting.len() + start.running.len() >= at_once {
            return Ok(());
        }
        let load = || {
            RunnerContext::load(
                &self.hosts[at].dir,
                &start.spender.name,
                |_, _| if CURRENT_CLOCKS.get().2 { Life::Over } else { Life::Running },
                CLOCKS,
            )
            .map(Arc::new)
        };
        let runner = start.process.take().or_else(load).ok_or_else(no_route)?;
        start.process = Some(Arc::clone(&runner));
        start.waiting.push(PendingRequest {
            runner,
            number: self.random.next(),
            item: UsageItem { model: "m".into(), subscription, ..UsageItem::default() },
            estimate: Tokens { input: self.random.between(input / 2, input + 1), ..Tokens::default() },
            output_max: if self.is(Mutant::RunningIsFree) { 0 } else { output },
            speaks_anthropic: true,
            is_fast: false,
        });
        (start.asks_at, start.admits_at) = (self.now + self.random.below(pause_ms), self.now);
        Ok(())
    }

    /// Lets the proxy decide on the waiting requests. The real proxy checks more often, with the same result.
    fn admit(&mut self, start: &mut Start) -> Step {
        if self.now < start.admits_at {
            return Ok(());
        }
        start.admits_at = self.now + ROUND;
        let name = &start.spender.name;
        for request in std::mem::take(&mut start.waiting) {
            match request.admit(0)? {
                AdmitDecision::Admitted(_) if start.is_fenced => {
                    return broken("fence", format!("{name} sends after its fence"));
                }
                AdmitDecision::Admitted(mut entry) => {
                    let input = request.estimate.input;
                    self.note("request", format!("of {name}: {input} tokens"));
                    self.judge.request(
                        &start.spender,
                        input,
                        self.now,
                        start.heard_at.unwrap_or(self.now),
                    )?;
                    self.judge.is_set_aside(&self.lab.state, self.now, &start.spender)?;
                    entry.counter = Some(Counter::new(request.estimate, true));
                    if self.random.chance(500) {
                        entry.count_chunk(Some(
                            format!("data: {{\"usage\":{{\"input_tokens\":{input}}}}}\n\n").as_bytes(),
                        ));
                    }
                    let ends_at = self.now + self.random.below(start.program.answer_ms);
                    start.running.push(Running { entry, sent_at: self.now, ends_at });
                }
                AdmitDecision::Refused(why) => self.note("request refused", format!("of {name}: {why}")),
                AdmitDecision::AwaitsGrant | AdmitDecision::Throttled(_) => start.waiting.push(request),
            }
        }
        Ok(())
    }

    /// Does the part of the agent's work that spending depends on: it connects, and starts and ends runners.
    fn follow_orders(&mut self, at: usize) -> Step {
        let (host, lab) = (&mut self.hosts[at], &mut self.lab);
        let id = host.id;
        host.starts.iter_mut().filter(|start| start.is_over || start.is_fenced).for_each(Start::end);
        if lab.state.host(id).is_some_and(|row| row.host_epoch.is_none()) {
            host.connections += 1;
            lab.connect(id, "boot", host.connections, Vec::new());
            lab.as_host(
                id,
                Command::RecordPrograms(RecordPrograms { host: id, features: vec![PROGRAM.into()] }),
            )?;
        }
        let (mut observations, mut new) = (Vec::new(), Vec::new());
        for runner in lab.state.runners_on(id) {
            let Some(epoch) = runner.epoch else { continue };
            let start =
                host.starts.iter().find(|start| (start.runner, start.spender.epoch) == (runner.id, epoch));
            if runner.state == RunnerState::Starting {
                observations.push(lab.build_observation(runner.id, epoch, 1, RunnerState::Running));
                new.extend(runner.spec.session.as_ref().map(|session| (runner.clone(), session.id, epoch)));
            } else if start.map_or_else(|| self.random.chance(40), |start| start.has_ended) {
                let exit = Some(Exit { code: Some(0), reason: "exited".into(), ..Exit::default() });
                observations.push(Observation {
                    exit,
                    ..lab.build_observation(runner.id, epoch, 2, RunnerState::Terminated)
                });
            }
        }
        if !observations.is_empty() {
            lab.report(id, observations)?;
        }
        new.into_iter().try_for_each(|(runner, session, epoch)| self.start(at, &runner, session, epoch))
    }

    fn start(&mut self, at: usize, runner: &RunnerRecord, session: Uuid, epoch: Epoch) -> Step {
        let (name, project) = (format!("{}@{epoch}", runner.name), runner.project.to_string());
        let Some(&(_, program)) = self.programs.iter().find(|(owner, _)| *owner == project) else {
            return Ok(());
        };
        self.note("start", format!("of {name} on host-{at}"));
        self.lab.as_node(Command::JoinSession(JoinSession { session, epoch, after: None }))?;
        let (host, wire_epoch) =
            (&mut self.hosts[at], v1::Epoch { incarnation: epoch.incarnation, index: epoch.index });
        host.dir.save_route(&name, &Route::new(&session.to_string(), wire_epoch, &project, "host")?)?;
        let scopes = session_scopes(&project, &runner.created_by, session);
        host.starts.push(Start {
            runner: runner.id,
            spender: Spender { name, session, epoch, project, scopes, subscription: program.subscription },
            program,
            reporter: None,
            process: None,
            heard_at: None,
            asks_at: 0,
            admits_at: 0,
            waiting: Vec::new(),
            running: Vec::new(),
            is_over: false,
            is_fenced: false,
            has_ended: false,
        });
        Ok(())
    }

    /// Sends a usage report when one is due. As in the real agent, only one call is in flight.
    fn report(&mut self, at: usize) -> Step {
        let (now, keeps_grants) = (self.now, self.is(Mutant::ReturnedGrantIsUsed));
        let host = &mut self.hosts[at];
        host.show_clocks(now, false);
        let is_urgent = |start: &Start| {
            !start.waiting.is_empty() && start.reporter.as_ref().is_some_and(Reporter::is_report_urgent)
        };
        let is_due = now >= host.round_at || (host.calling.is_none() && host.starts.iter().any(is_urgent));
        if host.starts.is_empty() || !is_due {
            return Ok(());
        }
        let mut usage_reports =
            UsageReports { reports: Vec::new(), prices_version: host.dir.prices().version };
        for start in &mut host.starts {
            let name = &start.spender.name;
            let reporter = start.reporter.take().or_else(|| Reporter::with_clocks(&host.dir, name, CLOCKS));
            let files = if keeps_grants { files_of(&host.dir, name)? } else { Vec::new() };
            usage_reports
                .reports
                .push(start.reporter.insert(reporter.ok_or_else(no_route)?).build_report(start.has_ended)?);
            put_back(files)?;
        }
        host.calling = Some(host.starts.iter().map(|start| start.spender.name.clone()).collect());
        (host.calls, host.round_at) = (host.calls + 1, now + CALL);
        let caller = Caller { host: at, call: host.calls };
        if now >= host.cut_until {
            self.send(SimEvent::Reports(caller, usage_reports));
        }
        Ok(())
    }

    pub(super) fn answered(&mut self, caller: Caller, answer: UsageAnswer, given_at: u64) -> Step {
        let (now, host) = (self.now, &mut self.hosts[caller.host]);
        let arrives = host.calls == caller.call && now >= host.cut_until;
        let Some(names) = host.calling.take_if(|_| arrives) else { return Ok(()) };
        host.round_at = now + ROUND;
        host.show_clocks(now, false);
        answer.prices.map_or(Ok(()), |prices| host.dir.set_prices(&prices))?;
        for (name, terms) in names.iter().zip(answer.terms) {
            let Some(start) = host.starts.iter_mut().find(|start| start.spender.name == *name) else {
                continue;
            };
            if terms.known {
                (start.heard_at, start.admits_at) = (Some(given_at), now);
            }
            start.reporter.as_mut().map_or(Ok(()), |reporter| reporter.apply_reply(terms))?;
        }
        host.starts.retain(|start| !start.has_ended || host.dir.route(&start.spender.name).is_some());
        Ok(())
    }
}
