//! The leader's task that answers lease renewals and acts when leases expire. [`Leases`] makes the decisions; this module
//! supplies the time and the Raft calls.
//!
//! The leader grants a renewal only after a *quorum round*, in which a majority of the nodes confirms that this node is still the
//! leader. The round must begin after the renewal arrived, and one round serves a whole batch of renewals (rule P5 in
//! docs/internals/protocol.md).
//!
//! When a host stays silent, the leader proposes a fence (rule P7). Each host epoch has its own silence timer.

use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::{Mutex as SyncMutex, MutexGuard};
use stratavore_model::{Command, DEAD_RUNNERS_PER_ENTRY_MAX, Epoch, HostId, LeaseSettings, State};
use stratavore_proto::v1;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::leader::judge::{RenewalDecision, RenewalReply, decide_renewal};
use crate::leader::lease::{Leases, Moment};
use crate::pace::Pacer;
use crate::peer::reply_to::ReplyTo;
use crate::term::Term;

/// The most renewals that can wait for a quorum round: two for each host agent that a node can serve.
const QUEUE_CAPACITY: usize = 2 * crate::limits::LINKS_MAX;

/// The most renewals that one round serves.
const BATCH_MAX: usize = 4096;

/// The shortest time between the starts of two rounds. A round costs the same for one renewal as for thousands, so a busy leader
/// collects renewals during this pause. After an idle period, the leader answers at once. The delay is safe: a lease counts from
/// when the host agent sent the renewal, so a late answer does not lengthen the lease. The delay is also small, a twentieth of
/// the time between a host's renewals.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// The limit on the total *weight* of the Raft commands in one entry. Weight is a rough measure of size: a command weighs
/// [`COMMAND_BASE_WEIGHT`], plus 1 for each runner that it names. The limit equals the most runners that one fence can name. That
/// many runner ids take a quarter of the bytes that an entry is allowed to have (rule P23).
const ENTRY_WEIGHT_MAX: usize = DEAD_RUNNERS_PER_ENTRY_MAX;

/// The weight of a command that names no runner.
const COMMAND_BASE_WEIGHT: usize = 16;

/// How many times the timers are checked within one lease length. An expiry is thus noticed at most a twentieth of a lease late.
const CHECKS_PER_LEASE: u32 = 20;

/// A renewal at the leader, awaiting its answer.
pub(crate) struct RenewalRequest {
    pub(crate) host: HostId,
    pub(crate) renewal: v1::Renewal,
    pub(crate) received: Instant,
    pub(crate) reply: ReplyTo,
}

/// The lease timers of one Raft term, and the instant from which they count.
///
/// Reading the Raft state takes a lock. To avoid deadlock, code that needs both locks must take the state's lock first, and then
/// lock `leases`.
struct TermTimers {
    created_at: Instant,
    leases: SyncMutex<Leases>,
}

/// The handle through which the rest of the node queues renewals and reads how long a host has been silent.
#[derive(Clone)]
pub(crate) struct RenewalQueue {
    /// A weak reference, because the timers must be dropped when the term ends (rule P7).
    timers: Arc<SyncMutex<Weak<TermTimers>>>,
    /// The receiving end of the queue. The task of the current term holds this lock while it runs.
    requests: Arc<Mutex<mpsc::Receiver<RenewalRequest>>>,
    sender: mpsc::Sender<RenewalRequest>,
}

impl RenewalQueue {
    pub(crate) fn new() -> Self {
        let (sender, requests) = mpsc::channel(QUEUE_CAPACITY);
        Self { timers: Arc::default(), requests: Arc::new(Mutex::new(requests)), sender }
    }

    /// Queues a renewal for this node to decide, if this node is the leader. If the queue is full, the renewal is dropped; the
    /// host agent sends another one two seconds later.
    pub(crate) fn submit(&self, request: RenewalRequest) {
        self.sender.try_send(request).ok();
    }

    /// How long the host has been silent in this host epoch. `None` if this node does not lead or has no timer for the host
    /// epoch.
    pub(crate) fn silence_duration(&self, host: HostId, host_epoch: Epoch) -> Option<Duration> {
        let timers = self.timers.lock().upgrade()?;
        let since = timers.leases.lock().silent_since(host, host_epoch)?;
        Some(timers.created_at.elapsed().saturating_sub(since))
    }
}

/// The task that runs for one term of this node as leader.
pub(crate) struct LivenessTask {
    /// The Raft term, with the handle through which the task reads the state and proposes commands.
    term: Term,
    renewals: RenewalQueue,
    lease_length: Duration,
    timers: Arc<TermTimers>,
    /// The setting `daemon.idle_renewals_per_second`: if the renewals of all hosts together would exceed this rate, the leader's
    /// answers tell the hosts without runners to renew less often.
    idle_renewals_per_second: u32,
}

impl LivenessTask {
    pub(crate) fn new(term: Term, renewals: RenewalQueue, idle_renewals_per_second: u32) -> Self {
        let lease_length = Duration::from_millis(term.raft.read(|state| lease_settings(state).ttl_ms));
        let timers =
            Arc::new(TermTimers { created_at: Instant::now(), leases: Leases::new(Moment::ZERO).into() });
        *renewals.timers.lock() = Arc::downgrade(&timers);
        Self { term, renewals, lease_length, timers, idle_renewals_per_second }
    }

    /// The time since this term's timers were created.
    fn now(&self) -> Moment {
        self.timers.created_at.elapsed()
    }

    fn leases(&self) -> MutexGuard<'_, Leases> {
        self.timers.leases.lock()
    }

    /// Runs until the term ends. Renewals that still await an answer are dropped then, because a leader must not grant a renewal
    /// after its term (rule P7).
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.serve() => {}
        }
    }

    async fn serve(&self) {
        let requests = self.renewals.requests.clone();
        let mut requests = requests.lock().await;
        // The timers must not start before the term's first Raft entry is committed (rule P7). A successful quorum round implies
        // that the entry is committed.
        self.wait_for_quorum().await;
        *self.leases() = Leases::new(self.now());
        let check_interval = self.lease_length / CHECKS_PER_LEASE;
        let mut batch = Vec::new();
        let mut last_check = Instant::now();
        let mut pace = Pacer::new(ROUND_PAUSE);
        loop {
            tokio::select! {
                received_count = pace.next_batch(&mut requests, &mut batch, BATCH_MAX) => {
                    if received_count == 0 {
                        return;
                    }
                    self.answer_batch(&mut batch).await;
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
            tracing::debug!(%error, "no quorum has confirmed that this node still leads");
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Runs a quorum round and then answers the renewals in `batch`. The round thus begins after all of them arrived (rule P5).
    async fn answer_batch(&self, batch: &mut Vec<RenewalRequest>) {
        self.wait_for_quorum().await;
        let (mut reachable_commands, mut replies_to_send, mut follow_up_commands) =
            (Vec::new(), Vec::new(), Vec::new());
        for RenewalRequest { host, renewal, received, reply } in batch.drain(..) {
            let received = received.saturating_duration_since(self.timers.created_at);
            let RenewalDecision { mark_reachable, answer, follow_up } =
                self.term.raft.read_passing_applied_index(|state, applied_index| {
                    decide_renewal(
                        &mut self.leases(),
                        state,
                        applied_index,
                        host,
                        renewal,
                        received,
                        self.idle_renewals_per_second,
                    )
                });
            reachable_commands.extend(mark_reachable);
            follow_up_commands.extend(follow_up);
            replies_to_send.push((reply, answer));
        }
        // A host that was marked unreachable must be marked reachable again before it gets its answer.
        self.propose(reachable_commands).await;
        for (reply, answer) in replies_to_send {
            match answer {
                Some(RenewalReply::Grant(grant)) => reply.send_grant(grant),
                Some(RenewalReply::Refused(refused)) => reply.send_refusal(refused),
                // There is no answer while it is unknown whether a proposed fence of this host was committed (rule P7).
                None => {}
            }
        }
        // A host that loses contact with the leader stops each runner at a deadline. An earlier grant might have extended or removed
        // these deadlines, for example during planned maintenance. The follow-up commands record that they are back to normal.
        self.propose(follow_up_commands).await;
    }

    /// Without a quorum, hosts cannot renew and are sent away, so their silence means nothing. The wait for the quorum makes the
    /// timers start again (rule P13).
    async fn check_timers(&self) {
        self.wait_for_quorum().await;
        let now = self.now();
        let commands = self.term.raft.read(|state| self.leases().on_tick(now, state));
        self.propose(commands).await;
    }

    /// Proposes the commands, many per Raft entry. If thousands of hosts went silent or returned at once,
    /// proposing one by one would delay all renewals for longer than a lease, and more hosts would look
    /// silent.
    async fn propose(&self, mut commands: Vec<Command>) {
        commands.iter().for_each(log_command);
        while !commands.is_empty() {
            let rest = commands.split_off(commands_in_next_entry(&commands));
            self.propose_entry(std::mem::replace(&mut commands, rest)).await;
        }
    }

    async fn propose_entry(&self, commands: Vec<Command>) {
        let proposed = self.term.propose_all(commands.clone()).await;
        // `Leases` must learn that a fence is committed, because it withholds answers to the fenced host until then.
        commands.iter().for_each(|command| self.leases().on_proposal_outcome(command, proposed.is_ok()));
        match proposed {
            Ok(replies) => {
                let outcomes = commands.iter().zip(&replies);
                let refused = outcomes.filter_map(|(command, reply)| Some((command, reply.rejected()?)));
                for (command, why) in refused {
                    tracing::info!(command = command.name(), %why, "the state machine refused the command");
                }
            }
            // An error means that the outcome is unknown: the entry might still be committed (rule P7).
            Err(error) => {
                tracing::info!(commands = commands.len(), %error, "the proposal might not have been committed");
            }
        }
    }
}

fn log_command(command: &Command) {
    match command {
        Command::HostReachable(reachable) => {
            tracing::info!(host = %reachable.host, "the host renews its lease again")
        }
        Command::HostUnreachable(unreachable) => {
            tracing::warn!(host = %unreachable.host, "the host is unreachable: its lease expired without a renewal");
        }
        Command::FenceHost(fence) => {
            let (runners, waited_ms) = (fence.runners.len(), fence.waited_ms);
            tracing::warn!(
                host = %fence.host,
                runners,
                waited_ms,
                "the host is fenced: it was silent for longer than its runners are allowed to run without contact"
            );
        }
        _ => tracing::info!(command = command.name(), "proposing a command"),
    }
}

/// How many commands from the start of `commands` fit into one entry; at least one.
fn commands_in_next_entry(commands: &[Command]) -> usize {
    let mut weight = 0;
    let fitting = commands.iter().take_while(|command| {
        weight += COMMAND_BASE_WEIGHT + count_named_runners(command);
        weight <= ENTRY_WEIGHT_MAX
    });
    fitting.count().max(1)
}

fn count_named_runners(command: &Command) -> usize {
    match command {
        Command::FenceHost(fence) => fence.runners.len(),
        // This command declares runners dead because their host has rebooted.
        Command::ConfirmReboot(reboot) => reboot.runners.len(),
        _ => 0,
    }
}

fn lease_settings(state: &State) -> LeaseSettings {
    state.cluster().map(|cluster| cluster.lease).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use stratavore_model::FencedRun;
    use stratavore_model::command::{FenceHost, HostReachable};

    use super::*;

    #[test]
    fn many_small_commands_share_an_entry_and_a_large_command_gets_its_own() {
        let host: HostId = "0000000001".parse().unwrap();
        // An epoch is identified by a position in the Raft log. Any position will do here.
        let host_epoch = Epoch { incarnation: 1, index: 1 };
        let small = Command::HostReachable(HostReachable { host, host_epoch });
        let fenced_runner = FencedRun { runner: "0000000001".parse().unwrap(), epoch: host_epoch };
        let runners = vec![fenced_runner; DEAD_RUNNERS_PER_ENTRY_MAX];
        let large = Command::FenceHost(FenceHost { host, host_epoch, waited_ms: 1, runners });
        assert_eq!(commands_in_next_entry(&vec![small.clone(); 1000]), 256);
        assert_eq!(commands_in_next_entry(&[large.clone(), small.clone()]), 1);
        assert_eq!(commands_in_next_entry(&[small.clone(), small, large]), 2);
    }
}
