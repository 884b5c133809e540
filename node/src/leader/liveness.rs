//! The leader's task that answers hosts' lease renewals and acts when leases expire. [`Leases`] makes the
//! decisions; this module supplies the time and the Raft calls.
//!
//! The leader grants a renewal only after a *quorum round*, in which a majority confirms that it still leads.
//! The round must begin after the renewal arrived, and one round serves a whole batch (rule P5 in
//! docs/protocol.md). When a host stays silent, the leader proposes a *fence*, which declares its runners
//! dead (rule P7). Silence is timed per *host epoch*, the period from a host's admission to its next fence.

use std::sync::{Arc, Mutex as StdMutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use stratavore_model::{COVERED_MAX, Command, Epoch, HostId, LeaseSettings, State};
use stratavore_proto::v1;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;
use crate::leader::judge::{RenewalDecision, RenewalReply, decide_renewal};
use crate::leader::lease::{Leases, Moment};
use crate::pace::Pace;
use crate::peer::reply_to::ReplyTo;

/// The most renewals that may wait for a quorum round: two for each agent that a node can serve.
const QUEUE_CAPACITY: usize = 2 * crate::link::LINKS_MAX;

/// The most renewals that one round serves.
const BATCH_MAX: usize = 4096;

/// The shortest time between the starts of two rounds. A round costs the same for one renewal as for
/// thousands, so a busy leader batches them; after an idle period it answers at once. The delay is harmless:
/// a lease counts from when the agent sent the renewal, and this is a twentieth of the renewal period.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The size limit of one Raft entry, counted in runners named by its commands. It equals the most runners that one
/// fence may name. That many ids take a quarter of the byte limit of an entry (rule P23).
const ENTRY_WEIGHT_MAX: usize = COVERED_MAX;

/// The overhead of one command, expressed as a number of runners.
const COMMAND_WEIGHT: usize = 16;

/// How often the timers are checked per lease, so an expiry is noticed at most a twentieth of a lease late.
const CHECKS_PER_LEASE: u32 = 20;

/// A renewal at the leader, awaiting its answer.
pub(crate) struct Request {
    pub(crate) host: HostId,
    pub(crate) renewal: v1::Renewal,
    pub(crate) received: Instant,
    pub(crate) reply: ReplyTo,
}

/// The lease timers of one Raft term, and the instant from which they count. To avoid deadlock, lock `leases`
/// inside a read of the Raft state, and never read the state while holding the lock.
struct TermTimers {
    origin: Instant,
    leases: StdMutex<Leases>,
}

fn locked<T>(mutex: &StdMutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The handle through which the rest of the node queues renewals and reads how long a host has been silent.
#[derive(Clone)]
pub(crate) struct Renewals {
    /// A weak reference, because the timers must be dropped when the term ends (rule P7).
    timers: Arc<StdMutex<Weak<TermTimers>>>,
    /// The receiving end of the queue. The task of the current term holds this lock while it runs.
    requests: Arc<Mutex<mpsc::Receiver<Request>>>,
    sender: mpsc::Sender<Request>,
}

impl Renewals {
    pub(crate) fn new() -> Self {
        let (sender, requests) = mpsc::channel(QUEUE_CAPACITY);
        Self { timers: Arc::default(), requests: Arc::new(Mutex::new(requests)), sender }
    }

    /// Queues a renewal for this node to decide, if it leads. A full queue drops it: the agent sends the next one in two seconds.
    pub(crate) fn submit(&self, request: Request) {
        self.sender.try_send(request).ok();
    }

    /// How long the host epoch has been silent. `None` if this node does not lead or has no timer for it.
    pub(crate) fn silence(&self, host: HostId, host_epoch: Epoch) -> Option<Duration> {
        let timers = locked(&self.timers).upgrade()?;
        let since = locked(&timers.leases).silent_since(host, host_epoch)?;
        Some(timers.origin.elapsed().saturating_sub(since))
    }
}

/// The task that runs for one term of this node as leader.
pub(crate) struct Liveness {
    term: Term,
    renewals: Renewals,
    lease_length: Duration,
    timers: Arc<TermTimers>,
    /// The setting `daemon.idle_renewals_per_second`, from which the renewal period of idle hosts is derived.
    idle_per_second: u32,
}

impl Liveness {
    pub(crate) fn new(term: Term, renewals: Renewals, idle_per_second: u32) -> Self {
        let lease_length = Duration::from_millis(term.raft.read(|state| lease_settings(state).ttl_ms));
        let timers =
            Arc::new(TermTimers { origin: Instant::now(), leases: Leases::new(Moment::ZERO).into() });
        *locked(&renewals.timers) = Arc::downgrade(&timers);
        Self { term, renewals, lease_length, timers, idle_per_second }
    }

    /// The time since this term's timers were created.
    fn now(&self) -> Moment {
        self.timers.origin.elapsed()
    }

    fn leases(&self) -> MutexGuard<'_, Leases> {
        locked(&self.timers.leases)
    }

    /// Runs until the term ends. Renewals that still await an answer are dropped then: no grant may outlive
    /// the term (rule P7).
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.serve() => {}
        }
    }

    async fn serve(&self) {
        let requests = self.renewals.requests.clone();
        let mut requests = requests.lock().await;
        // The timers must not start before the term's first entry is committed (rule P7). A successful quorum
        // round implies that it is.
        self.wait_for_quorum().await;
        *self.leases() = Leases::new(self.now());
        let check_interval = self.lease_length / CHECKS_PER_LEASE;
        let mut batch = Vec::new();
        let mut last_check = Instant::now();
        let mut pace = Pace::new(ROUND_PAUSE);
        loop {
            tokio::select! {
                received = pace.next_batch(&mut requests, &mut batch, BATCH_MAX) => {
                    if received == 0 {
                        return;
                    }
                    self.answer(&mut batch).await;
                }
                () = tokio::time::sleep(check_interval.saturating_sub(last_check.elapsed())) => {}
            }
            if last_check.elapsed() >= check_interval {
                self.check_timers().await;
                last_check = Instant::now();
            }
        }
    }

    /// Repeats quorum rounds until one succeeds. Renewals stay queued meanwhile: dropping them would make
    /// their hosts look silent (rule P13).
    async fn wait_for_quorum(&self) {
        while let Err(error) = self.term.raft.confirm_leadership().await {
            tracing::debug!(%error, "no quorum confirms this leader");
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Runs a quorum round, which thus begins after every renewal in `batch` arrived, and then answers them
    /// (rule P5).
    async fn answer(&self, batch: &mut Vec<Request>) {
        self.wait_for_quorum().await;
        let (mut now_reachable, mut replies_to_send, mut follow_ups) = (Vec::new(), Vec::new(), Vec::new());
        for Request { host, renewal, received, reply } in batch.drain(..) {
            let received = received.saturating_duration_since(self.timers.origin);
            let RenewalDecision { reachable, answer, follow_up } =
                self.term.raft.read_with_index(|state, applied_index| {
                    decide_renewal(
                        &mut self.leases(),
                        state,
                        applied_index,
                        host,
                        renewal,
                        received,
                        self.idle_per_second,
                    )
                });
            now_reachable.extend(reachable);
            follow_ups.extend(follow_up);
            replies_to_send.push((reply, answer));
        }
        self.propose(now_reachable).await;
        for (reply, answer) in replies_to_send {
            match answer {
                Some(RenewalReply::Grant(grant)) => reply.grant(grant),
                Some(RenewalReply::Refused(refused)) => reply.refuse(refused),
                None => {}
            }
        }
        self.propose(follow_ups).await;
    }

    async fn check_timers(&self) {
        let now = self.now();
        let due = self.term.raft.read(|state| self.leases().on_tick(now, state));
        self.propose(due).await;
    }

    /// Proposes the commands, many per Raft entry. If thousands of hosts went silent or returned at once,
    /// proposing one by one would delay all renewals for longer than a lease, and more hosts would look
    /// silent.
    async fn propose(&self, mut due: Vec<Command>) {
        due.iter().for_each(log_command);
        while !due.is_empty() {
            let rest = due.split_off(commands_in_next_entry(&due));
            self.propose_entry(std::mem::replace(&mut due, rest)).await;
        }
    }

    async fn propose_entry(&self, commands: Vec<Command>) {
        let proposed = self.term.propose_all(commands.clone()).await;
        commands.iter().for_each(|command| self.leases().on_proposed(command, proposed.is_ok()));
        match proposed {
            Ok(replies) => {
                let outcomes = commands.iter().zip(&replies);
                let refused = outcomes.filter_map(|(command, reply)| Some((command, reply.rejected()?)));
                for (command, why) in refused {
                    tracing::info!(command = command.name(), %why, "refused by apply");
                }
            }
            // An error means that the outcome is unknown: the entry may still be committed (rule P7).
            Err(error) => {
                tracing::info!(commands = commands.len(), %error, "the proposal may not have been committed");
            }
        }
    }
}

fn log_command(due: &Command) {
    match due {
        Command::HostReachable(back) => tracing::info!(host = %back.host, "host renews again"),
        Command::HostUnreachable(lost) => {
            tracing::warn!(host = %lost.host, "its lease expired without a renewal: the host is unreachable");
        }
        Command::FenceHost(fence) => {
            let (runners, waited_ms) = (fence.runners.len(), fence.waited_ms);
            tracing::warn!(host = %fence.host, runners, waited_ms, "its runners' hold times have expired: the host is fenced");
        }
        _ => tracing::info!(command = due.name(), "due"),
    }
}

/// How many commands from the start of `due` fit into one entry; at least one.
fn commands_in_next_entry(due: &[Command]) -> usize {
    let mut weight = 0;
    let fits = due.iter().take_while(|command| {
        weight += COMMAND_WEIGHT + runners_named(command);
        weight <= ENTRY_WEIGHT_MAX
    });
    fits.count().max(1)
}

fn runners_named(command: &Command) -> usize {
    match command {
        Command::FenceHost(fence) => fence.runners.len(),
        Command::ConfirmReboot(reboot) => reboot.runners.len(),
        _ => 0,
    }
}

fn lease_settings(state: &State) -> LeaseSettings {
    state.cluster().map(|cluster| cluster.lease).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use stratavore_model::Covered;
    use stratavore_model::command::{FenceHost, HostReachable};

    use super::*;

    #[test]
    fn many_small_commands_share_an_entry_and_a_large_one_goes_alone() {
        let host: HostId = "0000000001".parse().unwrap();
        let host_epoch = Epoch { incarnation: 1, index: 1 };
        let small = Command::HostReachable(HostReachable { host, host_epoch });
        let covered = Covered { runner: "0000000001".parse().unwrap(), epoch: host_epoch };
        let runners = vec![covered; COVERED_MAX];
        let large = Command::FenceHost(FenceHost { host, host_epoch, waited_ms: 1, runners });
        assert_eq!(commands_in_next_entry(&vec![small.clone(); 1000]), 256);
        assert_eq!(commands_in_next_entry(&[large.clone(), small.clone()]), 1);
        assert_eq!(commands_in_next_entry(&[small.clone(), small, large]), 2);
    }
}
