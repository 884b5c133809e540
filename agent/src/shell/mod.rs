//! The *shell*: one task that owns the *core*, feeds it inputs and executes the effects that it returns. The core is the agent's
//! I/O-free decision logic in `crate::supervisor`.
//!
//! Nothing here makes decisions. The [`Ledger`] writes the agent's files in batches on a blocking thread. One task per runner talks to
//! its *shim*, the process that owns its terminal. The *link* is the connection to a node; the shell sees it as a bounded channel and
//! sends reports only when that has capacity. The agent opens each connection with a *hello* message, and the node accepts it with a
//! *welcome*.

pub(crate) mod connection_numbers;
pub(crate) mod deadlines;
mod effects;
mod pause_detector;
mod runner;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;
use stratavore_settings::chain;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::clock;
use crate::dismiss::dismiss;
use crate::epoch::RunnerKey;
use crate::ledger::{BatchResult, Ledger, Op};
use crate::registry::Registry;
use crate::runner::Launcher;
use crate::sessions::Sessions;
use connection_numbers::highest_used_connection;
use pause_detector::PauseDetector;

use crate::supervisor::{self, Core, Effect, FailoverRequest, HaltCause, LinkEvent, RunnerEvent};

/// The capacity of the shell's input queue. Senders wait when it is full; each runner has at most one event in flight.
pub(crate) const INPUTS_MAX: usize = 1024;

/// The most inputs that are handled before their effects are executed, so that one frame and one fdatasync serve many.
const INPUTS_PER_TURN: usize = 256;

/// How often the disk is checked, and operations that could not be written are retried.
const DISK_PERIOD: Duration = Duration::from_secs(5);

/// How many shims are told to exit (*dismissed*) concurrently when the agent ends.
const DISMISSALS_MAX: usize = 32;
/// The time limit for all dismissals together. Each shim answers within milliseconds, or its request times out.
const DISMISS_TIMEOUT: Duration = Duration::from_secs(15);

/// The ledger keeps a pool of spare directories for future runners. It refills the pool this long after a batch of writes, so as not to
/// compete for the disk with a shim that is starting its command.
const REFILL_DELAY: Duration = Duration::from_millis(4);

/// The longest sleep; it only keeps the timer's arithmetic from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// An input to the shell. Each link has a serial number, by which late inputs from an earlier link are recognised.
#[derive(Debug)]
pub(crate) enum Input {
    Runner(RunnerKey, RunnerEvent),
    /// A link is being established: build its hello.
    Hello(oneshot::Sender<v1::Hello>),
    /// Check whether the agent may use the node that sent this welcome.
    CheckWelcome(Box<v1::Welcome>, oneshot::Sender<Result<(), String>>),
    /// Build a lease renewal with which to test a new link. The reply is `None` unless the host's lease belongs to the given *host
    /// epoch*. A host epoch identifies one admission of the host to the cluster.
    Renewal(Option<v1::Epoch>, oneshot::Sender<Option<v1::Renewal>>),
    LinkUp {
        serial: u64,
        welcome: Box<v1::Welcome>,
        sender: mpsc::Sender<v1::AgentMessage>,
    },
    /// A message has arrived on the link with this serial number.
    Message(u64, FromNode),
    /// The link with this serial number has ended.
    LinkDown(u64),
    /// Every node refuses this host's key.
    Revoked,
    /// Stop every runner, then exit.
    Halt(HaltCause),
    /// The shim of a runner whose end the cluster has acknowledged has exited.
    ShimExited(RunnerKey),
    /// The directory of an ended runner was removed.
    DirectoryRemoved(RunnerKey),
}

/// The arguments of [`Shell::new`].
#[derive(Debug)]
pub(crate) struct ShellParts {
    pub(crate) core: Core,
    /// The runner directories whose state is still unknown, or whose shim is unreachable.
    pub(crate) unresolved: Vec<RunnerKey>,
    pub(crate) ledger: Ledger,
    /// Starts shims.
    pub(crate) launcher: Launcher,
    /// The connections to the running shims.
    pub(crate) registry: Arc<Registry>,
    pub(crate) sessions: Arc<Sessions>,
    /// Requests a failover to another node.
    pub(crate) failover_requests: mpsc::Sender<FailoverRequest>,
}

/// How the shell ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The agent was told to exit; its runners keep running.
    RunnersKept,
    /// The agent stopped all of its runners.
    Finished(HaltCause),
}

/// The link as the shell sees it.
#[derive(Debug)]
struct Link {
    serial: u64,
    sender: mpsc::Sender<v1::AgentMessage>,
}

/// Owner of the core.
#[derive(Debug)]
pub(crate) struct Shell {
    core: Core,
    /// See [`ShellParts::unresolved`]. It is emptied when the shell starts to run.
    unresolved: Vec<RunnerKey>,
    /// The effects that the core has returned and that are yet to be executed.
    out: Vec<Effect>,
    /// `None` while a batch runs on the blocking thread.
    ledger: Option<Ledger>,
    /// The batch of writes that is running. It hands the ledger back when it ends.
    batch: Option<JoinHandle<(Ledger, BatchResult)>>,
    /// The writes for the next batch.
    ops: Vec<Op>,
    /// Failed writes, which are retried at the next disk check.
    retries: Vec<Op>,
    /// Requests for a hello. They wait until the next connection number, which the hello carries, is on disk.
    hellos: Vec<oneshot::Sender<v1::Hello>>,
    /// What the tasks of all runners share.
    context: Arc<runner::Context>,
    failover_requests: mpsc::Sender<FailoverRequest>,
    link: Option<Link>,
    tasks: JoinSet<()>,
    disk_full: bool,
    /// When the next spare runner directory is created.
    refill_at: Option<Instant>,
    /// Set when a halt has stopped every runner, so that the shell must end.
    finish: Option<HaltCause>,
    /// Notices that this host is a virtual machine that was paused.
    pause_detector: PauseDetector,
    /// The highest connection number that the cluster has refused as already used.
    highest_used: u64,
}

impl Shell {
    /// Creates a shell and both ends of its input queue.
    pub(crate) fn new(parts: ShellParts) -> (Self, mpsc::Sender<Input>, mpsc::Receiver<Input>) {
        let (sender, inputs) = mpsc::channel(INPUTS_MAX);
        let context = runner::Context {
            launcher: parts.launcher,
            registry: parts.registry,
            sessions: parts.sessions,
            inputs: sender.clone(),
            deadlines: deadlines::Deadlines::default(),
            stops: runner::PendingStops::default(),
        };
        let shell = Self {
            pause_detector: PauseDetector::new(&context.registry),
            highest_used: 0,
            core: parts.core,
            unresolved: parts.unresolved,
            out: Vec::new(),
            ledger: Some(parts.ledger),
            batch: None,
            ops: Vec::new(),
            retries: Vec::new(),
            hellos: Vec::new(),
            context: Arc::new(context),
            failover_requests: parts.failover_requests,
            link: None,
            tasks: JoinSet::new(),
            disk_full: false,
            refill_at: None,
            finish: None,
        };
        (shell, sender, inputs)
    }

    /// Runs until `exit` is cancelled, or until a halt has stopped every runner. The future may be dropped at any point: all that
    /// matters is on disk.
    pub(crate) async fn run(mut self, mut inputs: mpsc::Receiver<Input>, exit: CancellationToken) -> Ending {
        let unresolved = std::mem::take(&mut self.unresolved);
        // Runners outlive the agent, so an earlier agent process may have left some.
        self.watch_adopted(unresolved);
        let mut disk_timer = tokio::time::interval(DISK_PERIOD);
        disk_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let sleep = clock::until(self.core.next_tick_ns()).min(SLEEP_MAX);
            tokio::select! {
                Some(input) = inputs.recv() => self.on_inputs(input, &mut inputs),
                result = batch_result(&mut self.batch) => self.on_batch(result),
                alive = wait_for_capacity(self.link.as_ref()), if self.core.has_reports() => {
                    if alive { self.report() } else { self.lose_link() }
                }
                () = tokio::time::sleep(sleep) => {
                    supervisor::on_tick(&mut self.core, clock::boottime_ns(), &mut self.out);
                }
                _ = disk_timer.tick() => {
                    self.ops.push(Op::CheckDisk);
                    self.ops.append(&mut self.retries);
                }
                () = sleep_until_some(self.refill_at) => {
                    self.refill_at = None;
                    self.ops.push(Op::RefillDirPool);
                }
                () = self.pause_detector.clock_set() => {
                    self.pause_detector.on_clock_set(&self.context.launcher, &self.context.registry);
                }
                Some(ended) = self.tasks.join_next() => if let Err(error) = ended {
                    error!(%error, "a task of a runner failed");
                },
                () = exit.cancelled() => return self.flush_writes().await,
            }
            self.execute();
            self.start_batch();
            if let Some(cause) = self.finish {
                return self.dismiss_shims_and_flush(cause).await;
            }
        }
    }

    fn on_inputs(&mut self, first: Input, inputs: &mut mpsc::Receiver<Input>) {
        self.on_input(first);
        for _ in 1..INPUTS_PER_TURN {
            match inputs.try_recv() {
                Ok(input) => self.on_input(input),
                Err(_) => break,
            }
        }
    }

    fn on_input(&mut self, input: Input) {
        let now_ns = clock::boottime_ns();
        match input {
            Input::Runner(key, event) => supervisor::on_runner(&mut self.core, &key, event, &mut self.out),
            Input::Hello(reply) => {
                self.hellos.push(reply);
                self.ops.push(Op::NextConnection { above: self.highest_used });
            }
            Input::CheckWelcome(welcome, reply) => {
                let _gone = reply.send(self.core.check_welcome(&welcome));
            }
            Input::Renewal(host_epoch, reply) => {
                let renewal = self.core.renewal(now_ns);
                let _gone = reply.send(renewal.filter(|renewal| renewal.host_epoch == host_epoch));
            }
            Input::LinkUp { serial, welcome, sender } => {
                self.link = Some(Link { serial, sender });
                supervisor::on_link(&mut self.core, LinkEvent::Up(welcome), now_ns, &mut self.out);
            }
            Input::Message(serial, message) if self.is_current(serial) => {
                // A grant is the answer to a lease renewal, and echoes that renewal.
                if let FromNode::Grant(v1::Grant { renewal: Some(renewal), .. }) = &message {
                    self.pause_detector.on_grant(
                        // The boot-clock time at which this agent built the renewal.
                        renewal.b0_ns,
                        &self.context.launcher,
                        &self.context.registry,
                    );
                }
                supervisor::on_message(&mut self.core, message, now_ns, &mut self.out);
            }
            // A refusal can arrive in place of a welcome, so it counts even though its link is not the current one.
            Input::Message(_, refused @ FromNode::Refused(_)) => {
                if let FromNode::Refused(refused) = &refused {
                    self.highest_used = self.highest_used.max(highest_used_connection(refused));
                }
                supervisor::on_message(&mut self.core, refused, now_ns, &mut self.out);
            }
            Input::LinkDown(serial) if self.is_current(serial) => self.lose_link(),
            Input::Message(..) | Input::LinkDown(_) => {}
            Input::Revoked => supervisor::on_link(&mut self.core, LinkEvent::Revoked, now_ns, &mut self.out),
            Input::Halt(cause) => {
                supervisor::on_halt(&mut self.core, cause, cause.reason(), &mut self.out);
            }
            Input::ShimExited(key) => self.ops.push(Op::Acknowledge { key }),
            Input::DirectoryRemoved(key) => self.core.forget_settled(&key),
        }
    }

    /// Sends one frame of reports about the runners' states, if the link still has capacity.
    fn report(&mut self) {
        let Some(permit) = self.link.as_ref().and_then(|link| link.sender.try_reserve().ok()) else { return };
        if let Some(observed) = self.core.take_observed() {
            permit.send(v1::AgentMessage { message: Some(ToNode::Observed(observed)) });
        }
    }

    fn is_current(&self, serial: u64) -> bool {
        self.link.as_ref().is_some_and(|link| link.serial == serial)
    }

    fn lose_link(&mut self) {
        self.link = None;
        supervisor::on_link(&mut self.core, LinkEvent::Down, clock::boottime_ns(), &mut self.out);
    }

    fn start_batch(&mut self) {
        if self.ops.is_empty() {
            return;
        }
        if let Some(mut ledger) = self.ledger.take() {
            let ops = std::mem::take(&mut self.ops);
            self.batch = Some(tokio::task::spawn_blocking(move || {
                let result = ledger.run(ops);
                (ledger, result)
            }));
        }
    }

    fn on_batch(&mut self, (ledger, result): (Ledger, BatchResult)) {
        self.ledger = Some(ledger);
        self.refill_at = (result.dir_pool_low && !self.disk_full).then(|| Instant::now() + REFILL_DELAY);
        self.retries.extend(result.retries);
        if let Some(full) = result.disk_full.filter(|full| *full != self.disk_full) {
            self.disk_full = full;
            supervisor::on_disk(&mut self.core, full, &mut self.out);
        }
        for (key, event) in result.events {
            supervisor::on_runner(&mut self.core, &key, event, &mut self.out);
        }
        match result.connection {
            Some(Ok(connection)) => {
                for reply in self.hellos.drain(..) {
                    let _gone = reply.send(self.core.hello(connection));
                }
            }
            Some(Err(error)) => {
                // Dropping the reply channels makes the link try again later.
                error!(%error, "the connection counter cannot be made durable; the link waits");
                self.hellos.clear();
            }
            None => {}
        }
    }

    /// Prepares to exit with the runners still running: finishes the pending writes.
    async fn flush_writes(&mut self) -> Ending {
        if let Some(batch) = self.batch.take() {
            match batch.await {
                Ok((ledger, _)) => self.ledger = Some(ledger),
                Err(error) => error!(%error, "the last write failed"),
            }
        }
        if let Some(mut ledger) = self.ledger.take() {
            let ops = std::mem::take(&mut self.ops);
            if let Err(error) = tokio::task::spawn_blocking(move || ledger.run(ops)).await {
                error!(%error, "the last write failed");
            }
        }
        Ending::RunnersKept
    }

    /// Prepares to exit after every runner has ended. Their exit records are on disk, so the shims may exit too, even if the cluster
    /// has not acknowledged the ends.
    async fn dismiss_shims_and_flush(&mut self, cause: HaltCause) -> Ending {
        let dismissals = self.context.registry.drain().into_iter().map(|(key, client)| async move {
            if let Err(error) = dismiss(client).await {
                warn!(runner = %key, error = chain(&error), "an ended runner's shim does not exit");
            }
        });
        let all_exited = async {
            futures::stream::iter(dismissals).buffer_unordered(DISMISSALS_MAX).collect::<()>().await;
            while self.tasks.join_next().await.is_some() {}
        };
        if tokio::time::timeout(DISMISS_TIMEOUT, all_exited).await.is_err() {
            warn!("not every shim of an ended runner has exited; `stop --runners` finds the rest");
        }
        self.flush_writes().await;
        Ending::Finished(cause)
    }
}

/// Waits for the running batch to end. Never returns if there is none.
async fn batch_result(batch: &mut Option<JoinHandle<(Ledger, BatchResult)>>) -> (Ledger, BatchResult) {
    let Some(handle) = batch else { return std::future::pending().await };
    let result = handle.await;
    *batch = None;
    match result {
        Ok(done) => done,
        // A panic in the ledger leaves files in an unknown state, so the agent crashes and its service manager restarts it.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

async fn sleep_until_some(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Waits for capacity for one frame on the link; false when the link has died.
async fn wait_for_capacity(link: Option<&Link>) -> bool {
    match link {
        Some(link) => link.sender.reserve().await.is_ok(),
        None => std::future::pending().await,
    }
}
