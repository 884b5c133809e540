//! The event loop is one task in the host agent. It owns the *core*, which is the agent's I/O-free decision logic in
//! `crate::supervisor`. The event loop feeds inputs to the core and executes the effects that the core returns, but makes no
//! decisions itself.
//!
//! One task per runner talks to the runner's shim. The [`RunnerLedger`] writes the agent's files in batches on a blocking thread.
//!
//! The *link* is the connection to a node. The agent opens it with a *hello* message, and the node accepts it with a *welcome*.
//! The event loop sees the link as a bounded channel, and sends reports about the runners only when that channel has capacity.

pub(crate) mod adopt;
pub(crate) mod connection_numbers;
pub(crate) mod deadlines;
pub(crate) mod dismiss;
mod effects;
mod pause_detector;
pub(crate) mod registry;
pub(crate) mod retention;
mod runner;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as ToNode;
use stratavore_proto::v1::node_message::Message as FromNode;
use stratavore_settings::format_error_chain;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::data_dir::ledger::{BatchResult, Op, RunnerLedger};
use crate::epoch::RunnerKey;
use crate::event_loop::dismiss::dismiss;
use crate::event_loop::registry::Registry;
use crate::machine::clock;
use crate::runner::Launcher;
use crate::sessions::Sessions;
use connection_numbers::highest_used_connection;
use pause_detector::PauseDetector;

use crate::supervisor::{self, Core, Effect, FailoverRequest, HaltCause, LinkEvent, RunnerEvent};

/// The capacity of the event loop's input queue. Senders wait when it is full; each runner has at most one event in flight.
pub(crate) const INPUTS_MAX: usize = 1024;

/// The most inputs that are handled before their effects are executed, so that many inputs share one message to the node and one
/// fdatasync.
const INPUTS_PER_TURN: usize = 256;

/// How often the event loop checks whether the disk is full, and retries failed writes.
const DISK_PERIOD: Duration = Duration::from_secs(5);

/// How many shims are told to exit (*dismissed*) concurrently when the agent ends.
const DISMISSALS_MAX: usize = 32;
/// The time limit for all dismissals together. Each shim answers within milliseconds, or its request times out.
const DISMISS_TIMEOUT: Duration = Duration::from_secs(15);

/// The delay between a batch of writes and refilling the ledger's pool of spare runner directories. The delay keeps the refill
/// from competing for the disk with a shim that is starting its command.
const REFILL_DELAY: Duration = Duration::from_millis(4);

/// The longest sleep; it only keeps the timer's arithmetic from overflowing.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// An input to the event loop. Each link has a serial number within this process, so that late inputs from an earlier link are
/// recognised.
#[derive(Debug)]
pub(crate) enum Input {
    Runner(RunnerKey, RunnerEvent),
    /// A link is being established: build its hello.
    Hello(oneshot::Sender<v1::Hello>),
    /// Check whether the agent is allowed to use the node that sent this welcome.
    CheckWelcome(Box<v1::Welcome>, oneshot::Sender<Result<(), String>>),
    /// Build a request to renew the host's lease. Before switching to a new link, the agent sends the request on the new link, to
    /// check that the node at its other end can renew the lease.
    ///
    /// A lease belongs to a host epoch. The first field is the host epoch from the new link's welcome. The reply is `None` unless
    /// the current lease belongs to that epoch.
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
    /// Every node refuses this host's TLS key.
    Revoked,
    /// Stop every runner, then exit.
    Halt(HaltCause),
    /// A runner's shim has exited, after the cluster acknowledged that the runner has ended.
    ShimExited(RunnerKey),
    /// The directory of an ended runner was removed.
    DirectoryRemoved(RunnerKey),
}

/// The arguments of [`EventLoop::new`].
#[derive(Debug)]
pub(crate) struct EventLoopParts {
    pub(crate) core: Core,
    /// The runners that were found on disk at startup, but whose state is still unknown or whose shim is unreachable.
    pub(crate) unresolved: Vec<RunnerKey>,
    pub(crate) ledger: RunnerLedger,
    /// Starts shims.
    pub(crate) launcher: Launcher,
    /// The connections to the running shims.
    pub(crate) registry: Arc<Registry>,
    /// The coding-agent sessions that run in this host's runners.
    pub(crate) sessions: Arc<Sessions>,
    /// The channel on which the event loop asks for the link to be moved to another node.
    pub(crate) failover_requests: mpsc::Sender<FailoverRequest>,
}

/// How the event loop ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// The agent was told to exit; its runners keep running.
    RunnersKept,
    /// The agent stopped all of its runners.
    RunnersStopped(HaltCause),
}

/// The link as the event loop sees it.
#[derive(Debug)]
struct Link {
    serial: u64,
    sender: mpsc::Sender<v1::AgentMessage>,
}

/// Owner of the core.
#[derive(Debug)]
pub(crate) struct EventLoop {
    core: Core,
    /// See [`EventLoopParts::unresolved`]. It is emptied when the event loop starts to run.
    unresolved: Vec<RunnerKey>,
    /// The effects that the core has returned and that are yet to be executed.
    pending_effects: Vec<Effect>,
    /// `None` while a batch runs on the blocking thread.
    ledger: Option<RunnerLedger>,
    /// The batch of writes that is running. It hands the ledger back when it ends.
    batch: Option<JoinHandle<(RunnerLedger, BatchResult)>>,
    /// The writes for the next batch.
    pending_writes: Vec<Op>,
    /// Failed writes, which are retried at the next disk check.
    retries: Vec<Op>,
    /// The reply channels of [`Input::Hello`] requests that are not answered yet. Each hello carries a new *connection number*,
    /// which must never repeat, even after a restart. So the replies wait until that number is on disk.
    pending_hellos: Vec<oneshot::Sender<v1::Hello>>,
    /// What the tasks of all runners share.
    context: Arc<runner::Context>,
    failover_requests: mpsc::Sender<FailoverRequest>,
    link: Option<Link>,
    tasks: JoinSet<()>,
    disk_full: bool,
    /// When the next spare runner directory is created.
    refill_at: Option<Instant>,
    /// Set when a halt ([`Input::Halt`]) has stopped every runner. The event loop then ends.
    exit_cause: Option<HaltCause>,
    /// Detects from a jump of the wall clock that this host, if it is a virtual machine, was paused. The cluster might have
    /// replaced the runners during the pause, so the detector freezes them until a node answers a new lease renewal.
    pause_detector: PauseDetector,
    /// A node refuses a hello whose connection number is too low, and reports the highest number that the cluster has seen from
    /// this host. This field holds the highest number reported so far. The next hello uses a higher one.
    highest_seen_connection: u64,
}

impl EventLoop {
    /// Creates an event loop and both ends of its input queue.
    pub(crate) fn new(parts: EventLoopParts) -> (Self, mpsc::Sender<Input>, mpsc::Receiver<Input>) {
        let (sender, inputs) = mpsc::channel(INPUTS_MAX);
        let context = runner::Context {
            launcher: parts.launcher,
            registry: parts.registry,
            sessions: parts.sessions,
            inputs: sender.clone(),
            // The deadlines that wait to be sent to shims. A shim kills its runner at the deadline, which the agent keeps
            // postponing while it has contact with the cluster.
            deadlines: deadlines::Deadlines::default(),
            // The requests to stop runners whose shim is unreachable.
            stops: runner::PendingStops::default(),
        };
        let event_loop = Self {
            pause_detector: PauseDetector::new(&context.registry),
            highest_seen_connection: 0,
            core: parts.core,
            unresolved: parts.unresolved,
            pending_effects: Vec::new(),
            ledger: Some(parts.ledger),
            batch: None,
            pending_writes: Vec::new(),
            retries: Vec::new(),
            pending_hellos: Vec::new(),
            context: Arc::new(context),
            failover_requests: parts.failover_requests,
            link: None,
            tasks: JoinSet::new(),
            disk_full: false,
            refill_at: None,
            exit_cause: None,
        };
        (event_loop, sender, inputs)
    }

    /// Runs until `exit` is cancelled, or until a halt has stopped every runner. It is safe to drop the future at any point,
    /// because everything that the agent needs after a restart is on disk.
    pub(crate) async fn run(mut self, mut inputs: mpsc::Receiver<Input>, exit: CancellationToken) -> Ending {
        let unresolved = std::mem::take(&mut self.unresolved);
        // Runners outlive the agent, so an earlier agent process might have left some.
        self.watch_existing_runners(unresolved);
        let mut disk_timer = tokio::time::interval(DISK_PERIOD);
        disk_timer.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let sleep = clock::time_until(self.core.next_tick_ns()).min(SLEEP_MAX);
            tokio::select! {
                Some(input) = inputs.recv() => self.on_inputs(input, &mut inputs),
                result = wait_for_batch(&mut self.batch) => self.on_batch(result),
                alive = wait_for_capacity(self.link.as_ref()), if self.core.has_reports() => {
                    if alive { self.send_reports() } else { self.lose_link() }
                }
                () = tokio::time::sleep(sleep) => {
                    supervisor::on_tick(&mut self.core, clock::boottime_ns(), &mut self.pending_effects);
                }
                _ = disk_timer.tick() => {
                    self.pending_writes.push(Op::CheckDisk);
                    self.pending_writes.append(&mut self.retries);
                }
                () = sleep_until_some(self.refill_at) => {
                    self.refill_at = None;
                    self.pending_writes.push(Op::RefillDirPool);
                }
                () = self.pause_detector.wait_for_clock_set() => {
                    self.pause_detector.on_clock_set(&self.context.launcher, &self.context.registry);
                }
                Some(ended) = self.tasks.join_next() => if let Err(error) = ended {
                    error!(%error, "a task of a runner failed");
                },
                () = exit.cancelled() => return self.flush_writes().await,
            }
            self.execute_effects();
            self.start_batch();
            if let Some(cause) = self.exit_cause {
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
            Input::Runner(key, event) => {
                supervisor::on_runner(&mut self.core, &key, event, &mut self.pending_effects)
            }
            Input::Hello(reply) => {
                self.pending_hellos.push(reply);
                self.pending_writes.push(Op::NextConnection { above: self.highest_seen_connection });
            }
            Input::CheckWelcome(welcome, reply) => {
                let _ignored = reply.send(self.core.check_welcome(&welcome));
            }
            Input::Renewal(host_epoch, reply) => {
                let renewal = self.core.begin_renewal(now_ns);
                let _ignored = reply.send(renewal.filter(|renewal| renewal.host_epoch == host_epoch));
            }
            Input::LinkUp { serial, welcome, sender } => {
                self.link = Some(Link { serial, sender });
                supervisor::on_link(
                    &mut self.core,
                    LinkEvent::Up(welcome),
                    now_ns,
                    &mut self.pending_effects,
                );
            }
            Input::Message(serial, message) if self.is_current(serial) => {
                // A grant is the answer to a lease renewal, and echoes that renewal.
                if let FromNode::Grant(v1::Grant { renewal: Some(renewal), .. }) = &message {
                    self.pause_detector.on_renewal_answered(
                        // When this agent built the renewal, in nanoseconds since boot.
                        renewal.b0_ns,
                        &self.context.launcher,
                        &self.context.registry,
                    );
                }
                supervisor::on_message(&mut self.core, message, now_ns, &mut self.pending_effects);
            }
            // A node can answer a hello with a refusal instead of a welcome. That link never becomes the current one, but the
            // refusal must still be handled.
            Input::Message(_, refused @ FromNode::Refused(_)) => {
                if let FromNode::Refused(refused) = &refused {
                    self.highest_seen_connection =
                        self.highest_seen_connection.max(highest_used_connection(refused));
                }
                supervisor::on_message(&mut self.core, refused, now_ns, &mut self.pending_effects);
            }
            Input::LinkDown(serial) if self.is_current(serial) => self.lose_link(),
            Input::Message(..) | Input::LinkDown(_) => {}
            Input::Revoked => {
                supervisor::on_link(&mut self.core, LinkEvent::Revoked, now_ns, &mut self.pending_effects)
            }
            Input::Halt(cause) => {
                supervisor::on_halt(&mut self.core, cause, cause.reason(), &mut self.pending_effects);
            }
            Input::ShimExited(key) => self.pending_writes.push(Op::RecordAcknowledgedEnd { key }),
            Input::DirectoryRemoved(key) => self.core.forget_ended_runner(&key),
        }
    }

    /// Sends one message with reports about the runners' states, if the link still has capacity.
    fn send_reports(&mut self) {
        let Some(permit) = self.link.as_ref().and_then(|link| link.sender.try_reserve().ok()) else { return };
        if let Some(observed) = self.core.take_queued_reports() {
            permit.send(v1::AgentMessage { message: Some(ToNode::Observed(observed)) });
        }
    }

    fn is_current(&self, serial: u64) -> bool {
        self.link.as_ref().is_some_and(|link| link.serial == serial)
    }

    fn lose_link(&mut self) {
        self.link = None;
        supervisor::on_link(&mut self.core, LinkEvent::Down, clock::boottime_ns(), &mut self.pending_effects);
    }

    fn start_batch(&mut self) {
        if self.pending_writes.is_empty() {
            return;
        }
        if let Some(mut ledger) = self.ledger.take() {
            let ops = std::mem::take(&mut self.pending_writes);
            self.batch = Some(tokio::task::spawn_blocking(move || {
                let result = ledger.run(ops);
                (ledger, result)
            }));
        }
    }

    fn on_batch(&mut self, (ledger, result): (RunnerLedger, BatchResult)) {
        self.ledger = Some(ledger);
        self.refill_at = (result.dir_pool_low && !self.disk_full).then(|| Instant::now() + REFILL_DELAY);
        self.retries.extend(result.retries);
        if let Some(full) = result.disk_full.filter(|full| *full != self.disk_full) {
            self.disk_full = full;
            supervisor::on_disk_status(&mut self.core, full, &mut self.pending_effects);
        }
        for (key, event) in result.events {
            supervisor::on_runner(&mut self.core, &key, event, &mut self.pending_effects);
        }
        match result.connection {
            Some(Ok(connection)) => {
                for reply in self.pending_hellos.drain(..) {
                    let _ignored = reply.send(self.core.hello(connection));
                }
            }
            Some(Err(error)) => {
                error!(%error, "cannot write the connection number to disk; the agent will try to connect again later");
                // Dropping the reply channels fails this attempt to connect. The agent tries again later.
                self.pending_hellos.clear();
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
            let ops = std::mem::take(&mut self.pending_writes);
            if let Err(error) = tokio::task::spawn_blocking(move || ledger.run(ops)).await {
                error!(%error, "the last write failed");
            }
        }
        Ending::RunnersKept
    }

    /// Prepares to exit after every runner has ended. A shim normally stays until the cluster has acknowledged its runner's end.
    /// Here the shims are told to exit without waiting for that, which is safe because each runner's end is recorded on disk.
    async fn dismiss_shims_and_flush(&mut self, cause: HaltCause) -> Ending {
        let dismissals = self.context.registry.drain().into_iter().map(|(key, client)| async move {
            if let Err(error) = dismiss(client).await {
                warn!(runner = %key, error = format_error_chain(&error), "the shim of an ended runner did not exit when told to");
            }
        });
        let all_exited = async {
            futures::stream::iter(dismissals).buffer_unordered(DISMISSALS_MAX).collect::<()>().await;
            while self.tasks.join_next().await.is_some() {}
        };
        if tokio::time::timeout(DISMISS_TIMEOUT, all_exited).await.is_err() {
            warn!(
                "some shims of ended runners have not exited; run `stratavore-agent stop --runners` to stop them"
            );
        }
        self.flush_writes().await;
        Ending::RunnersStopped(cause)
    }
}

/// Waits for the running batch to end. Never returns if there is none.
async fn wait_for_batch(
    batch: &mut Option<JoinHandle<(RunnerLedger, BatchResult)>>,
) -> (RunnerLedger, BatchResult) {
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

/// Waits until the link has capacity for one message. Returns false if the link has closed.
async fn wait_for_capacity(link: Option<&Link>) -> bool {
    match link {
        Some(link) => link.sender.reserve().await.is_ok(),
        None => std::future::pending().await,
    }
}
