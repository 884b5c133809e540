//! The supervisor of the local cluster, which is a cluster that runs entirely on this machine. The supervisor restarts the
//! cluster's *members* (its node and host agent processes) when they die. `stratavore up` starts the supervisor as a hidden
//! subcommand and leaves it running. `stratavore down` stops the supervisor before it stops the members.
//!
//! The members and their processes are listed in the file `processes.json`, which is called the *record*. If the supervisor is
//! killed, the members keep running. The next `up` starts a new supervisor, which finds them in the record and adopts them.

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
use super::record::{LocalClusterRecord, Member};
use crate::errors::{Exit, Failure, Result};
use crate::view;

/// The pause before the first restart. It is short, because clients may be waiting for the member.
const PAUSE_MIN: Duration = Duration::from_millis(100);

/// The longest pause between restarts of a member that keeps dying.
const PAUSE_MAX: Duration = Duration::from_secs(15);

/// A member that ran for this long has started successfully, so its backoff is reset.
const STABLE_RUN_TIME: Duration = Duration::from_secs(20);

/// The exit code of a host agent whose host was removed from the cluster.
const HOST_REMOVED_EXIT_CODE: i32 = 20;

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
    /// How often the member has died since its last stable run.
    deaths: u32,
}

impl Backoff {
    /// Returns the pause before the next start, for a member that died after running for `run_time`.
    fn next_pause(&mut self, run_time: Duration) -> Duration {
        self.deaths = if run_time >= STABLE_RUN_TIME { 0 } else { self.deaths };
        let pause = stratavore_settings::backoff::doubled(PAUSE_MIN, self.deaths, PAUSE_MAX);
        self.deaths += 1;
        pause
    }
}

/// The restart state of one member.
#[derive(Debug, Default)]
struct MemberState {
    backoff: Backoff,
    /// When the member was started or adopted. It is `None` while the member does not run.
    running_since: Option<Instant>,
    /// When to start the member next. It is `None` while the member runs, and while starting it is not allowed.
    start_at: Option<TokioInstant>,
}

/// Starts the members, and restarts them when they die.
pub(crate) struct Supervisor {
    /// The paths of the local cluster's files.
    layout: Layout,
    /// The paths of the node and host agent executables.
    programs: Programs,
    record: LocalClusterRecord,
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
    /// Creates a supervisor for the members in the record.
    ///
    /// # Errors
    /// Fails when there is no record, or when `stratavored` or `stratavore-agent` cannot be found.
    pub(crate) fn new(layout: Layout, log_format: LogFormat) -> Result<Self> {
        let programs = Programs::find()?;
        let Some(record) = LocalClusterRecord::load(&layout)? else {
            return Err(Failure::new(Exit::NotFound, "there is no local cluster to supervise")
                .advise("stratavore up"));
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
    pub(crate) async fn supervise(&mut self) -> Result<ExitCode> {
        let mut wakeups = signal(SignalKind::user_defined1())?;
        self.record.supervisor = Process::current();
        self.adopt_or_schedule();
        self.save_record()?;
        loop {
            let next_start = self.states.values().filter_map(|state| state.start_at).min();
            tokio::select! {
                Some(name) = self.exits.next(), if !self.exits.is_empty() => self.handle_exit(&name),
                () = sleep_until(next_start.unwrap_or_else(TokioInstant::now)), if next_start.is_some() => {
                    self.start_due_members();
                }
                _ = wakeups.recv() => {
                    // Commands such as `up` send SIGUSR1. A user is waiting for such a command to finish, so reset the backoff
                    // and start the members now.
                    self.adopt_or_schedule();
                    self.start_due_members();
                }
            }
            self.save_record()?;
        }
    }

    /// Adopts the members that are running, and schedules an immediate start for each other member that is allowed to start.
    fn adopt_or_schedule(&mut self) {
        let members: Vec<Member> = self.record.members().cloned().collect();
        // `down` stops the runners. It must tell a node that they were stopped on purpose, or the cluster would restart them as
        // soon as a host agent connects. If `down` cannot tell any node, it creates this marker file. Host agents must then not
        // start until the next `up` has told a node and removed the file.
        let has_unreported_stop = self.layout.unreported_stop_marker().exists();
        for member in members {
            let is_supervised =
                self.states.get(&member.name).is_some_and(|state| state.running_since.is_some());
            if is_supervised {
                continue;
            }
            // Only nodes have ports; a member without them is a host agent. A member can start only after its one-time setup
            // (its `init` or `join` command) has finished.
            let is_ready_to_start = match member.ports {
                Some(_) => self.layout.is_initialised(&member.name),
                None => self.layout.has_joined(&member.name) && !has_unreported_stop,
            };
            let state = self.states.entry(member.name.clone()).or_default();
            state.backoff = Backoff::default();
            match member.running_process() {
                Some(process) => {
                    state.running_since = Some(Instant::now());
                    let name = member.name;
                    self.exits.push(Box::pin(async move {
                        process.wait_for_exit().await.ok();
                        name
                    }));
                }
                None => state.start_at = (is_ready_to_start && !member.is_removed()).then(TokioInstant::now),
            }
        }
    }

    fn start_due_members(&mut self) {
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
                state.running_since = Some(Instant::now());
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
        let run_time = state.running_since.take().map_or(Duration::ZERO, |since| since.elapsed());
        if self.record.members().any(|member| member.name == name && member.is_removed()) {
            return view::print_message(&format!(
                "{name} was removed from the cluster and is not started again"
            ));
        }
        let pause = state.backoff.next_pause(run_time);
        state.start_at = Some(TokioInstant::now() + pause);
        view::print_message(&format!("{name} has ended; restarting it in {pause:.1?}"));
    }

    fn save_record(&self) -> Result<()> {
        self.record.save(&self.layout).map_err(|error| {
            Failure::new(Exit::Generic, "cannot write processes.json")
                .cause(error.to_string())
                .advise("make room on the disk")
        })
    }
}

/// Waits for a child to end, reaps it, and returns the member's name. If the child was a host agent whose host was removed, this
/// also writes the marker file that `Member::is_removed` checks, so that the host agent is not restarted.
async fn wait_for_exit(member: Member, mut child: Child) -> String {
    let name = member.name.clone();
    match child.wait().await {
        Ok(status)
            if status.code() == Some(HOST_REMOVED_EXIT_CODE)
                && std::fs::write(member.removal_marker_path(), "").is_ok() => {}
        Ok(status) => view::print_message(&format!("{name}: {status}")),
        Err(error) => view::print_message(&format!("cannot wait for {name} to exit: {error}")),
    }
    name
}

/// Signals the supervisor, if one is running, to immediately start all members that are allowed to start.
///
/// # Errors
/// Fails when the supervisor belongs to another Unix user.
pub(super) fn wake_supervisor(layout: &Layout) -> Result<()> {
    let supervisor = LocalClusterRecord::load(layout)?.and_then(|record| record.live_supervisor());
    supervisor.map_or(Ok(()), send_wake_signal)
}

pub(super) fn send_wake_signal(supervisor: Process) -> Result<()> {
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
