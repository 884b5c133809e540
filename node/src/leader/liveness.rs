//! The shell around [`Leases`]: one task on the leader owns renewals and fences (P5, P7). A renewal is granted after a
//! quorum round that began after it arrived; one round serves all that arrived meanwhile.

use std::sync::{Arc, Mutex as StdMutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use stratavore_model::{COVERED_MAX, Command, Epoch, HostId, LeaseNumbers, State};
use stratavore_proto::v1;
use tokio::sync::{Mutex, mpsc};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;
use crate::leader::judge::{RenewalDecision, RenewalReply, judge};
use crate::leader::lease::{Leases, Moment};
use crate::pace::Pace;
use crate::peer::reply_to::ReplyTo;

/// Renewals that wait for one quorum round: those of every agent of a node, twice over.
const QUEUE: usize = 2 * crate::link::LINKS_MAX;

/// Renewals served by one round.
const BATCH_MAX: usize = 4096;

/// Pause between the beginnings of two rounds. A round costs three nodes the same for one renewal as for thousands, so a busy cluster's
/// renewals are batched; one that arrives after an idle period is answered immediately. A waiting renewal loses nothing: its lease
/// counts from when the agent sent it, and this is a twentieth of a period.
const ROUND_PAUSE: Duration = Duration::from_millis(100);

/// Runners named by the commands of one entry: with their ids a quarter of its bound (P23).
const ENTRY_WEIGHT_MAX: usize = COVERED_MAX;

/// The overhead of one command, expressed as a number of runners.
const COMMAND_WEIGHT: usize = 16;

/// Checks of the clocks per lease: an expiry is noticed at most a twentieth of a lease late.
const LOOKS_PER_LEASE: u32 = 20;

/// A renewal at the leader, awaiting its answer.
pub(crate) struct Request {
    pub(crate) host: HostId,
    pub(crate) renewal: v1::Renewal,
    pub(crate) received: Instant,
    pub(crate) reply: ReplyTo,
}

/// The table of one term, and what its moments count from. Locked within a read of the state, never around one.
struct Clocks {
    origin: Instant,
    leases: StdMutex<Leases>,
}

fn locked<T>(mutex: &StdMutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The liveness state, for display, and the queue that the liveness loop takes from.
#[derive(Clone)]
pub(crate) struct Renewals {
    /// They die with the term (P7).
    clocks: Arc<StdMutex<Weak<Clocks>>>,
    requests: Arc<Mutex<mpsc::Receiver<Request>>>,
    sender: mpsc::Sender<Request>,
}

impl Renewals {
    pub(crate) fn new() -> Self {
        let (sender, requests) = mpsc::channel(QUEUE);
        Self { clocks: Arc::default(), requests: Arc::new(Mutex::new(requests)), sender }
    }

    /// Queues a renewal for this node to decide, if it leads. A full queue drops it: the agent sends the next one in two seconds.
    pub(crate) fn judge(&self, request: Request) {
        self.sender.try_send(request).ok();
    }

    /// How long ago the clock of a host epoch began; `None` when this node does not lead or does not know it.
    pub(crate) fn age(&self, host: HostId, host_epoch: Epoch) -> Option<Duration> {
        let clocks = locked(&self.clocks).upgrade()?;
        let since = locked(&clocks.leases).since(host, host_epoch)?;
        Some(clocks.origin.elapsed().saturating_sub(since))
    }
}

/// The loop of one term.
pub(crate) struct Liveness {
    term: Term,
    renewals: Renewals,
    lease: Duration,
    clocks: Arc<Clocks>,
    idle_per_second: u32,
}

impl Liveness {
    pub(crate) fn new(term: Term, renewals: Renewals, idle_per_second: u32) -> Self {
        let lease = Duration::from_millis(term.raft.read(|state| numbers(state).ttl_ms));
        let clocks = Arc::new(Clocks { origin: Instant::now(), leases: Leases::new(Moment::ZERO).into() });
        *locked(&renewals.clocks) = Arc::downgrade(&clocks);
        Self { term, renewals, lease, clocks, idle_per_second }
    }

    fn now(&self) -> Moment {
        self.clocks.origin.elapsed()
    }

    fn leases(&self) -> MutexGuard<'_, Leases> {
        locked(&self.clocks.leases)
    }

    /// Runs until the term ends. Renewals that still await an answer are dropped then: no grant may outlive the term (P7).
    pub(crate) async fn run(self, stop: CancellationToken) {
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.serve() => {}
        }
    }

    async fn serve(&self) {
        let requests = self.renewals.requests.clone();
        let mut requests = requests.lock().await;
        // P7: the clocks of this term begin with its own first commit, which a confirmed lead implies.
        self.quorum().await;
        *self.leases() = Leases::new(self.now());
        let pause = self.lease / LOOKS_PER_LEASE;
        let mut batch = Vec::new();
        let mut looked = Instant::now();
        let mut pace = Pace::new(ROUND_PAUSE);
        loop {
            tokio::select! {
                received = pace.next_batch(&mut requests, &mut batch, BATCH_MAX) => {
                    if received == 0 {
                        return;
                    }
                    self.answer(&mut batch).await;
                }
                () = tokio::time::sleep(pause.saturating_sub(looked.elapsed())) => {}
            }
            if looked.elapsed() >= pause {
                self.look().await;
                looked = Instant::now();
            }
        }
    }

    /// A quorum round of this leader that begins now (P5). Without a quorum, all received renewals wait for one: if dropped, they would
    /// count as silence of their hosts (P13).
    async fn quorum(&self) {
        while let Err(error) = self.term.raft.confirm_lead().await {
            tracing::debug!(%error, "no quorum confirms this leader");
            tokio::time::sleep(ROUND_PAUSE).await;
        }
    }

    /// Answers a batch after one quorum round that began when all of it had arrived (P5).
    async fn answer(&self, batch: &mut Vec<Request>) {
        self.quorum().await;
        let (mut returned, mut judged, mut later) = (Vec::new(), Vec::new(), Vec::new());
        for Request { host, renewal, received, reply } in batch.drain(..) {
            let received = received.saturating_duration_since(self.clocks.origin);
            let RenewalDecision { reachable, word, due } = self.term.raft.read_with_index(|state, at| {
                judge(&mut self.leases(), state, at, host, renewal, received, self.idle_per_second)
            });
            returned.extend(reachable);
            later.extend(due);
            judged.push((reply, word));
        }
        self.propose(returned).await;
        for (reply, word) in judged {
            match word {
                Some(RenewalReply::Grant(grant)) => reply.grant(grant),
                Some(RenewalReply::Refused(refused)) => reply.refuse(refused),
                None => {}
            }
        }
        self.propose(later).await;
    }

    async fn look(&self) {
        let now = self.now();
        let due = self.term.raft.read(|state| self.leases().on_tick(now, state));
        self.propose(due).await;
    }

    /// Proposes many commands per entry: one at a time, thousands of hosts that become unresponsive or return would keep this loop from
    /// all renewals for longer than a lease, and so cause more of the same.
    async fn propose(&self, mut due: Vec<Command>) {
        due.iter().for_each(announce);
        while !due.is_empty() {
            let rest = due.split_off(first_entry(&due));
            self.propose_entry(std::mem::replace(&mut due, rest)).await;
        }
    }

    async fn propose_entry(&self, commands: Vec<Command>) {
        let proposed = self.term.propose_all(commands.clone()).await;
        commands.iter().for_each(|command| self.leases().on_proposed(command, proposed.is_ok()));
        match proposed {
            Ok(replies) => {
                let refused =
                    commands.iter().zip(&replies).filter_map(|(of, reply)| Some((of, reply.rejected()?)));
                refused.for_each(|(of, why)| tracing::info!(command = of.name(), %why, "refused by apply"));
            }
            // P7: unknown, not no.
            Err(error) => {
                tracing::info!(commands = commands.len(), %error, "the proposal may not have been committed");
            }
        }
    }
}

fn announce(due: &Command) {
    match due {
        Command::HostReachable(at) => tracing::info!(host = %at.host, "host renews again"),
        Command::HostUnreachable(at) => {
            tracing::warn!(host = %at.host, "its lease expired without a renewal: the host is unreachable");
        }
        Command::FenceHost(fence) => {
            let (runners, waited_ms) = (fence.runners.len(), fence.waited_ms);
            tracing::warn!(host = %fence.host, runners, waited_ms, "its runners' hold times have expired: the host is fenced");
        }
        _ => tracing::info!(command = due.name(), "due"),
    }
}

/// How many of `due` the next entry takes: at least one.
fn first_entry(due: &[Command]) -> usize {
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

fn numbers(state: &State) -> LeaseNumbers {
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
        assert_eq!(first_entry(&vec![small.clone(); 1000]), 256);
        assert_eq!(first_entry(&[large.clone(), small.clone()]), 1);
        assert_eq!(first_entry(&[small.clone(), small, large]), 2);
    }
}
