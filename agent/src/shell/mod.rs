//! Runs the core: one task owns it, feeds it and executes its effects.
//!
//! Nothing here makes decisions. The ledger writes files in batches on a blocking thread; one task per runner talks to its shim; the
//! link is a bounded channel that is filled only when it has capacity.

pub(crate) mod connection_numbers;
pub(crate) mod deadlines;
mod effects;
mod pause_detector;
mod runner;

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use stratavore_proto::v1;
use stratavore_proto::v1::agent_message::Message as Up;
use stratavore_proto::v1::node_message::Message as Down;
use stratavore_settings::chain;
use tokio::sync::{mpsc, oneshot};
use tokio::task::{JoinHandle, JoinSet};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tracing::{error, warn};

use crate::clock;
use crate::dismiss::dismiss;
use crate::epoch::RunnerKey;
use crate::ledger::{Done, Ledger, Op};
use crate::registry::Registry;
use crate::runner::Launcher;
use crate::sessions::Sessions;
use connection_numbers::used_connection;
use pause_detector::PauseDetector;

use crate::supervisor::{self, Core, Effect, Finish, LinkEvent, Move, RunnerEvent};

/// Inputs that may queue for the shell. Senders wait beyond it; each runner has at most one event in flight.
pub(crate) const INPUTS_MAX: usize = 1024;

/// Inputs taken before effects are carried out, so that one frame and one fdatasync serve many.
const INPUTS_PER_TURN: usize = 256;

/// How often the disk is checked, and operations that could not be written are retried.
const DISK_PERIOD: Duration = Duration::from_secs(5);

/// How many shims are dismissed concurrently, and how long all of them get: each answers within milliseconds, or its client times out.
const REAPS_MAX: usize = 32;
const END_TIMEOUT: Duration = Duration::from_secs(15);

/// How long there must be no start request before a directory is prepared: the time in which a shim starts its command.
const RESTOCK_PAUSE: Duration = Duration::from_millis(4);

/// Longest sleep; only a bound for the timer's arithmetic.
const SLEEP_MAX: Duration = Duration::from_secs(3600);

/// Everything that can happen to the agent.
#[derive(Debug)]
pub(crate) enum Input {
    Runner(RunnerKey, RunnerEvent),
    /// A link is being established: build its hello.
    Hello(oneshot::Sender<v1::Hello>),
    /// The gateway's welcome must be checked before it is followed.
    Check(Box<v1::Welcome>, oneshot::Sender<Result<(), String>>),
    /// A new link is tested with a renewal under the host epoch of its welcome; none if that is not the current epoch.
    Renewal(Option<v1::Epoch>, oneshot::Sender<Option<v1::Renewal>>),
    Up {
        serial: u64,
        welcome: Box<v1::Welcome>,
        sender: mpsc::Sender<v1::AgentMessage>,
    },
    Message(u64, Down),
    Down(u64),
    /// Every node refuses this host's key.
    Revoked,
    /// Stop every runner, then end.
    Halt(Finish),
    /// The shim of an acknowledged end is gone.
    Reaped(RunnerKey),
    /// A settled directory is gone.
    Forgotten(RunnerKey),
}

/// What the shell needs besides its core.
#[derive(Debug)]
pub(crate) struct ShellParts {
    pub(crate) core: Core,
    /// Directories to keep checking.
    pub(crate) open: Vec<RunnerKey>,
    pub(crate) ledger: Ledger,
    pub(crate) launcher: Launcher,
    pub(crate) registry: Arc<Registry>,
    pub(crate) sessions: Arc<Sessions>,
    /// Asks the link for another node.
    pub(crate) move_on: mpsc::Sender<Move>,
}

/// How the shell ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Ending {
    /// Told to exit; runners keep running.
    Left,
    Finished(Finish),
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
    open: Vec<RunnerKey>,
    out: Vec<Effect>,
    /// Absent while a batch runs.
    ledger: Option<Ledger>,
    batch: Option<JoinHandle<(Ledger, Done)>>,
    ops: Vec<Op>,
    again: Vec<Op>,
    hellos: Vec<oneshot::Sender<v1::Hello>>,
    context: Arc<runner::Context>,
    move_on: mpsc::Sender<Move>,
    link: Option<Link>,
    tasks: JoinSet<()>,
    disk_full: bool,
    /// When the next directory is prepared.
    restock: Option<Instant>,
    finish: Option<Finish>,
    pause_detector: PauseDetector,
    /// The highest connection number that a refusal has named.
    used: u64,
}

impl Shell {
    /// A shell and the sender of its inputs.
    pub(crate) fn new(parts: ShellParts) -> (Self, mpsc::Sender<Input>, mpsc::Receiver<Input>) {
        let (sender, inputs) = mpsc::channel(INPUTS_MAX);
        let context = runner::Context {
            launcher: parts.launcher,
            registry: parts.registry,
            sessions: parts.sessions,
            inputs: sender.clone(),
            deadlines: deadlines::Deadlines::default(),
            stops: runner::Stops::default(),
        };
        let shell = Self {
            pause_detector: PauseDetector::new(&context.registry),
            used: 0,
            core: parts.core,
            open: parts.open,
            out: Vec::new(),
            ledger: Some(parts.ledger),
            batch: None,
            ops: Vec::new(),
            again: Vec::new(),
            hellos: Vec::new(),
            context: Arc::new(context),
            move_on: parts.move_on,
            link: None,
            tasks: JoinSet::new(),
            disk_full: false,
            restock: None,
            finish: None,
        };
        (shell, sender, inputs)
    }

    /// Runs until `leave` or until nothing is left to supervise. Dropping the future at any point loses nothing that
    /// the directory does not have.
    pub(crate) async fn run(mut self, mut inputs: mpsc::Receiver<Input>, leave: CancellationToken) -> Ending {
        let open = std::mem::take(&mut self.open);
        self.watch_adopted(open);
        let mut disk = tokio::time::interval(DISK_PERIOD);
        disk.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        loop {
            let sleep = clock::until(self.core.next_tick_ns()).min(SLEEP_MAX);
            tokio::select! {
                Some(input) = inputs.recv() => self.on_inputs(input, &mut inputs),
                done = finished(&mut self.batch) => self.on_batch(done),
                alive = room(self.link.as_ref()), if self.core.has_reports() => {
                    if alive { self.report() } else { self.lose_link() }
                }
                () = tokio::time::sleep(sleep) => {
                    supervisor::on_tick(&mut self.core, clock::boottime_ns(), &mut self.out);
                }
                _ = disk.tick() => {
                    self.ops.push(Op::CheckDisk);
                    self.ops.append(&mut self.again);
                }
                () = at(self.restock) => {
                    self.restock = None;
                    self.ops.push(Op::RefillDirPool);
                }
                () = self.pause_detector.clock_set() => {
                    self.pause_detector.look(&self.context.launcher, &self.context.registry);
                }
                Some(ended) = self.tasks.join_next() => if let Err(error) = ended {
                    error!(%error, "a task of a runner failed");
                },
                () = leave.cancelled() => return self.leave().await,
            }
            self.execute();
            self.start_batch();
            if let Some(finish) = self.finish {
                return self.end(finish).await;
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
                self.ops.push(Op::NextConnection { above: self.used });
            }
            Input::Check(welcome, reply) => {
                let _gone = reply.send(self.core.check_welcome(&welcome));
            }
            Input::Renewal(host_epoch, reply) => {
                let renewal = self.core.renewal(now_ns);
                let _gone = reply.send(renewal.filter(|renewal| renewal.host_epoch == host_epoch));
            }
            Input::Up { serial, welcome, sender } => {
                self.link = Some(Link { serial, sender });
                supervisor::on_link(&mut self.core, LinkEvent::Up(welcome), now_ns, &mut self.out);
            }
            Input::Message(serial, message) if self.is_current(serial) => {
                if let Down::Grant(v1::Grant { renewal: Some(renewal), .. }) = &message {
                    self.pause_detector.answered(
                        renewal.b0_ns,
                        &self.context.launcher,
                        &self.context.registry,
                    );
                }
                supervisor::on_message(&mut self.core, message, now_ns, &mut self.out);
            }
            // Before a link is up the only message is a refusal; it concerns no link.
            Input::Message(_, refused @ Down::Refused(_)) => {
                if let Down::Refused(refused) = &refused {
                    self.used = self.used.max(used_connection(refused));
                }
                supervisor::on_message(&mut self.core, refused, now_ns, &mut self.out);
            }
            Input::Down(serial) if self.is_current(serial) => self.lose_link(),
            Input::Message(..) | Input::Down(_) => {}
            Input::Revoked => supervisor::on_link(&mut self.core, LinkEvent::Revoked, now_ns, &mut self.out),
            Input::Halt(finish) => {
                supervisor::on_halt(&mut self.core, finish, finish.reason(), &mut self.out);
            }
            Input::Reaped(key) => self.ops.push(Op::Acknowledge { key }),
            Input::Forgotten(key) => self.core.forget_settled(&key),
        }
    }

    /// Only this task fills the link, so the capacity seen earlier is still there.
    fn report(&mut self) {
        let Some(permit) = self.link.as_ref().and_then(|link| link.sender.try_reserve().ok()) else { return };
        if let Some(observed) = self.core.take_observed() {
            permit.send(v1::AgentMessage { message: Some(Up::Observed(observed)) });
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
                let done = ledger.run(ops);
                (ledger, done)
            }));
        }
    }

    fn on_batch(&mut self, (ledger, done): (Ledger, Done)) {
        self.ledger = Some(ledger);
        self.restock = (done.dir_pool_low && !self.disk_full).then(|| Instant::now() + RESTOCK_PAUSE);
        self.again.extend(done.again);
        if let Some(full) = done.disk_full.filter(|full| *full != self.disk_full) {
            self.disk_full = full;
            supervisor::on_disk(&mut self.core, full, &mut self.out);
        }
        for (key, event) in done.events {
            supervisor::on_runner(&mut self.core, &key, event, &mut self.out);
        }
        match done.connection {
            Some(Ok(connection)) => {
                for reply in self.hellos.drain(..) {
                    let _gone = reply.send(self.core.hello(connection));
                }
            }
            Some(Err(error)) => {
                // Without its reply the link tries again later.
                error!(%error, "the connection counter cannot be made durable; the link waits");
                self.hellos.clear();
            }
            None => {}
        }
    }

    /// Leaves every runner to its shim; pending decisions are written first.
    async fn leave(&mut self) -> Ending {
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
        Ending::Left
    }

    /// Every runner has ended: their records are on disk, so the shims may exit too, acknowledged or not.
    async fn end(&mut self, finish: Finish) -> Ending {
        let reaps = self.context.registry.drain().into_iter().map(|(key, client)| async move {
            if let Err(error) = dismiss(client).await {
                warn!(runner = %key, error = chain(&error), "an ended runner's shim does not exit");
            }
        });
        let all = async {
            futures::stream::iter(reaps).buffer_unordered(REAPS_MAX).collect::<()>().await;
            while self.tasks.join_next().await.is_some() {}
        };
        if tokio::time::timeout(END_TIMEOUT, all).await.is_err() {
            warn!("not every shim of an ended runner has exited; `stop --runners` finds the rest");
        }
        self.leave().await;
        Ending::Finished(finish)
    }
}

async fn finished(batch: &mut Option<JoinHandle<(Ledger, Done)>>) -> (Ledger, Done) {
    let Some(handle) = batch else { return std::future::pending().await };
    let result = handle.await;
    *batch = None;
    match result {
        Ok(done) => done,
        // A panic in the ledger leaves files in an unknown state: the process supervisor restarts the agent.
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

async fn at(time: Option<Instant>) {
    match time {
        Some(time) => tokio::time::sleep_until(time).await,
        None => std::future::pending().await,
    }
}

/// Waits for capacity for one frame on the link; false when the link has died.
async fn room(link: Option<&Link>) -> bool {
    match link {
        Some(link) => link.sender.reserve().await.is_ok(),
        None => std::future::pending().await,
    }
}
