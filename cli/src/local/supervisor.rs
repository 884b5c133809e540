//! The supervisor of the local cluster, which restarts its members (nodes and agents) when they die. `up` starts it as a hidden
//! subcommand and leaves it running, and `down` stops it first.
//!
//! The running processes are listed in `processes.json` (the record). So if the supervisor is killed, the members keep running,
//! and the next `up` starts a new supervisor that adopts them.

use std::collections::BTreeMap;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use futures::StreamExt;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use rustix::process::{Signal, setsid};
use tokio::process::Child;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::{Instant as TokioInstant, sleep_until};

use super::Layout;
use super::child::{self, LogFormat};
use super::process::Process;
use super::programs::Programs;
use super::record::{Member, Record};
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The pause before the first restart. It is short, because clients may be waiting for the member.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause between restarts of a member that keeps dying.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// A member that ran for this long has started successfully, so its backoff is reset.
const STABLE_RUN_TIME: Duration = Duration::from_secs(20);

/// The exit code of an agent whose host was removed.
const AGENT_REMOVED: i32 = 20;

/// Runs the supervisor until a signal ends it. `state_dir` is the directory that holds the local cluster.
///
/// # Errors
/// Fails when there is no local cluster, or when the record cannot be written.
pub(crate) async fn run(state_dir: &std::path::Path) -> Result<ExitCode> {
    // Detach from the terminal and the process group of `up`. This fails only if the process is already a group leader.
    setsid().ok();
    let layout = Layout::at(state_dir);
    let mut supervisor = Supervisor::new(layout, LogFormat::Json)?;
    supervisor.supervise().await
}

/// The exponential backoff between restarts of a member.
#[derive(Debug, Default)]
struct Backoff {
    deaths: u32,
}

impl Backoff {
    /// Returns the pause before the next start, for a member that died after running for `ran`.
    fn next_pause(&mut self, ran: Duration) -> Duration {
        self.deaths = if ran >= STABLE_RUN_TIME { 0 } else { self.deaths };
        let pause = PAUSE_MIN.saturating_mul(1 << self.deaths.min(16));
        self.deaths += 1;
        pause.min(PAUSE_MAX)
    }
}

/// The restart state of one member.
#[derive(Debug, Default)]
struct MemberState {
    backoff: Backoff,
    /// When the member was started or adopted. It is `None` while the member does not run.
    started: Option<Instant>,
    /// When to start the member. It is `None` while the member runs or must not be started.
    start_at: Option<TokioInstant>,
}

/// Starts the members, and restarts them when they die.
pub(crate) struct Supervisor {
    /// The paths of the local cluster's files.
    layout: Layout,
    programs: Programs,
    record: Record,
    log_format: LogFormat,
    states: BTreeMap<String, MemberState>,
    /// One future for each running member. It yields the member's name when its process ends.
    exits: FuturesUnordered<LocalBoxFuture<'static, String>>,
}

impl std::fmt::Debug for Supervisor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Supervisor").field("record", &self.record).finish_non_exhaustive()
    }
}

impl Supervisor {
    /// Loads the record.
    ///
    /// # Errors
    /// Fails when there is no record, or when the node or agent program is missing.
    pub(crate) fn new(layout: Layout, log_format: LogFormat) -> Result<Self> {
        let programs = Programs::find()?;
        let Some(record) = Record::load(&layout)? else {
            return Err(
                Failure::new(Exit::NotFound, "there is no local cluster to supervise").next("stratavore up")
            );
        };
        Ok(Self {
            layout,
            programs,
            record,
            log_format,
            states: BTreeMap::new(),
            exits: FuturesUnordered::new(),
        })
    }

    /// Keeps the members running. It returns only with an error.
    ///
    /// # Errors
    /// Fails when the record cannot be written.
    pub(crate) async fn supervise(&mut self) -> Result<ExitCode> {
        let mut wakeups = signal(SignalKind::user_defined1())?;
        self.record.supervisor = Process::own();
        self.adopt_or_schedule();
        self.save()?;
        loop {
            let next_start = self.states.values().filter_map(|state| state.start_at).min();
            tokio::select! {
                Some(name) = self.exits.next(), if !self.exits.is_empty() => self.handle_exit(&name),
                () = sleep_until(next_start.unwrap_or_else(TokioInstant::now)), if next_start.is_some() => {
                    self.start_due();
                }
                _ = wakeups.recv() => {
                    // `up` sends SIGUSR1 while a user is waiting, so start the members now and reset their backoff.
                    self.adopt_or_schedule();
                    self.start_due();
                }
            }
            self.save()?;
        }
    }

    /// Adopts the members that are running, and schedules an immediate start for the others that have joined the cluster.
    fn adopt_or_schedule(&mut self) {
        let members: Vec<Member> = self.record.members().cloned().collect();
        // `down` leaves this marker if no node could record that it stopped the runners. No agent may start until `up` has reported
        // that, because restart policies would bring those runners back.
        let has_unreported_stop = self.layout.unreported_stop_marker().exists();
        for member in members {
            let running = self.states.get(&member.name).is_some_and(|state| state.started.is_some());
            if running {
                continue;
            }
            // Only nodes have ports; a member without them is an agent.
            let may_start = match member.ports {
                Some(_) => self.layout.is_initialised(&member.name),
                None => self.layout.has_joined(&member.name) && !has_unreported_stop,
            };
            let state = self.states.entry(member.name.clone()).or_default();
            state.backoff = Backoff::default();
            match member.alive() {
                Some(process) => {
                    state.started = Some(Instant::now());
                    let name = member.name;
                    self.exits.push(Box::pin(async move {
                        process.ended().await.ok();
                        name
                    }));
                }
                None => state.start_at = (may_start && !member.is_removed()).then(TokioInstant::now),
            }
        }
    }

    fn start_due(&mut self) {
        let now = TokioInstant::now();
        let due = self.states.iter().filter(|(_, state)| state.start_at.is_some_and(|at| at <= now));
        let due: Vec<String> = due.map(|(name, _)| name.clone()).collect();
        for name in due {
            self.start(&name);
        }
    }

    fn start(&mut self, name: &str) {
        let Some(member) = self.record.member_mut(name) else { return };
        let is_restart = member.process.is_some();
        let started = child::start(&self.layout, &self.programs, member, self.log_format);
        let state = self.states.entry(name.to_owned()).or_default();
        state.start_at = None;
        match started {
            Ok(child) => {
                member.process = child.id().and_then(Process::find);
                member.restarts += u32::from(is_restart);
                state.started = Some(Instant::now());
                self.exits.push(Box::pin(wait_for_exit(member.clone(), child)));
            }
            Err(error) => {
                view::print_message(&format!("{name} cannot be started: {error}"));
                state.start_at = Some(TokioInstant::now() + state.backoff.next_pause(Duration::ZERO));
            }
        }
    }

    fn handle_exit(&mut self, name: &str) {
        let Some(state) = self.states.get_mut(name) else { return };
        let ran = state.started.take().map_or(Duration::ZERO, |started| started.elapsed());
        if self.record.members().any(|member| member.name == name && member.is_removed()) {
            return view::print_message(&format!(
                "{name} was removed from the cluster and is not started again"
            ));
        }
        let pause = state.backoff.next_pause(ran);
        state.start_at = Some(TokioInstant::now() + pause);
        view::print_message(&format!("{name} has ended; restarting it in {pause:?}"));
    }

    fn save(&self) -> Result<()> {
        self.record.save(&self.layout).map_err(|error| {
            Failure::new(Exit::Generic, "cannot write processes.json")
                .cause(error.to_string())
                .next("make room on the disk")
        })
    }
}

/// Waits for a child to end, reaps it, and returns the member's name. For an agent whose host was removed, it writes the marker
/// that prevents a restart.
async fn wait_for_exit(member: Member, mut child: Child) -> String {
    let name = member.name.clone();
    match child.wait().await {
        Ok(status)
            if status.code() == Some(AGENT_REMOVED) && std::fs::write(member.removed_mark(), "").is_ok() => {}
        Ok(status) => view::print_message(&format!("{name}: {status}")),
        Err(error) => view::print_message(&format!("{name} cannot be waited for: {error}")),
    }
    name
}

/// Signals the supervisor, if one is running, to start the members that may be started now.
///
/// # Errors
/// Fails when the supervisor belongs to another user.
pub(super) fn wake_supervisor(layout: &Layout) -> Result<()> {
    let supervisor = Record::load(layout)?.and_then(|record| record.live_supervisor());
    supervisor.map_or(Ok(()), wake)
}

pub(super) fn wake(supervisor: Process) -> Result<()> {
    supervisor.signal(Signal::USR1).map_err(|error| {
        Failure::new(Exit::Permission, "cannot reach the supervisor of the local cluster")
            .cause(error.to_string())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_restart_pause_grows_to_a_limit_and_resets_after_a_stable_run() {
        let mut backoff = Backoff::default();
        let pauses: Vec<Duration> = (0..12).map(|_| backoff.next_pause(Duration::from_secs(1))).collect();
        assert_eq!(pauses[0], PAUSE_MIN);
        assert!(pauses.windows(2).all(|pair| pair[0] <= pair[1]));
        assert_eq!(*pauses.last().unwrap(), PAUSE_MAX);
        assert_eq!(backoff.next_pause(STABLE_RUN_TIME), PAUSE_MIN);
    }
}
