//! The leader's loop for pools. It carries out what [`stratavore_scheduler::pools`] decides.
//!
//! A machine is asked for at most once: after its order is committed, and by the one leader that knows the order's token. If that
//! leader dies before the call, the order runs out, and is removed and replaced. A removal is repeated until it has succeeded.

mod call;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use stratavore_certs::{JoinToken, Role, SpkiHash};
use stratavore_model::command::{AdvanceOrder, OrderHost, OrderStep};
use stratavore_model::{Command, HostName, State, TokenId};
use stratavore_scheduler::View;
use stratavore_scheduler::pools::{Action, decide};
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use self::call::Call;
use super::planning_input::remaining_host_wait;
use crate::gate::Permit;
use crate::notify::Notifier;
use crate::tasks::{TaskKind, Tasks};
use crate::term::Term;

/// The loop polls, because deadlines and idle times pass without any change of the state.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The pause after a decision is at least this many times as long as the decision took.
const PAUSE_FACTOR: u32 = 20;
const CALLS_AT_ONCE: usize = 64;

struct PoolLoop {
    permit: Permit,
    term: Term,
    term_began: Instant,
    notifier: Notifier,
    /// The node's tasks. A call outlasts the term, because ending it halfway would leave half a machine.
    tasks: Tasks,
    /// The orders that have a call under way.
    calling: BTreeSet<TokenId>,
    /// Each ends with the step to record, if there is one.
    outcomes: FuturesUnordered<BoxFuture<'static, (TokenId, Option<AdvanceOrder>)>>,
}

/// Runs until this node's term as leader ends.
pub(super) async fn run(
    permit: Permit,
    term: Term,
    notifier: Notifier,
    tasks: Tasks,
    stop: CancellationToken,
) {
    let mut pools = PoolLoop {
        permit,
        term,
        term_began: Instant::now(),
        notifier,
        tasks,
        calling: BTreeSet::new(),
        outcomes: FuturesUnordered::new(),
    };
    let work = async {
        // The last leader's orders count, so they must be in the state before anything is decided.
        while pools.term.raft.linearize().await.is_err() {
            tokio::time::sleep(CHECK_INTERVAL).await;
        }
        loop {
            let pause = pools.act().await;
            tokio::time::sleep(pause).await;
            while let Some(Some((id, step))) = pools.outcomes.next().now_or_never() {
                pools.calling.remove(&id);
                if let Some(step) = step {
                    pools.propose(Command::AdvanceOrder(step)).await;
                }
            }
        }
    };
    stop.run_until_cancelled(Box::pin(work)).await;
}

impl PoolLoop {
    /// Does what is due, and returns the pause until the next time.
    async fn act(&mut self) -> Duration {
        let (began, now) = (Instant::now(), self.term.now());
        let actions = self.term.raft.read(|state| match state.pools().len() {
            0 => Vec::new(),
            _ => {
                let expects_hosts = remaining_host_wait(state, self.term_began.elapsed()).is_some();
                decide(&View::of(state).expecting_hosts(expects_hosts), now.max(state.now()))
            }
        });
        let pause = CHECK_INTERVAL.max(began.elapsed() * PAUSE_FACTOR);
        for action in actions {
            let may_call = self.calling.len() < CALLS_AT_ONCE;
            match action {
                // The call ends at the same deadline, and can say more.
                Action::Advance(step)
                    if step.step == OrderStep::NotCreated && self.calling.contains(&step.id) => {}
                Action::Advance(step) => drop(self.propose(Command::AdvanceOrder(step)).await),
                Action::Order(pool) if may_call => self.order(pool).await,
                Action::Remove(id) if may_call && !self.calling.contains(&id) => self.start_call(id, None),
                Action::Order(_) | Action::Remove(_) => {}
            }
        }
        pause
    }

    /// Returns whether the command is known to have taken effect. If not, the next decision starts from whatever has.
    async fn propose(&mut self, command: Command) -> bool {
        let name = command.name();
        let outcome = self.term.propose(command).await.map_err(|error| error.to_string());
        let outcome =
            outcome.and_then(|applied| applied.reply.into_result().map_err(|refusal| refusal.message));
        outcome.inspect_err(|why| tracing::info!(command = name, why, "a pool's step was not taken")).is_ok()
    }

    async fn order(&mut self, pool: HostName) {
        let Some((id, token)) = self.term.raft.read(new_token) else {
            return tracing::error!(%pool, "no join token can be made, so no machine is ordered");
        };
        if self.propose(Command::OrderHost(OrderHost { pool, id, secret_sha256: token.secret_hash() })).await
        {
            self.start_call(id, Some(token));
        }
    }

    /// With a token the call creates the order's machine, and without one it removes it.
    fn start_call(&mut self, id: TokenId, token: Option<JoinToken>) {
        let Some(call) = self.term.raft.read(|state| Call::new(state, id, token)) else { return };
        let ((sender, outcome), notifier) = (oneshot::channel(), self.notifier.clone());
        let permit = self.permit;
        let node_stop = self.tasks.cancellation_token().clone();
        self.tasks.spawn_infallible(TaskKind::LeaderLoop, async move {
            let step = node_stop.run_until_cancelled(Box::pin(call.make(permit, &notifier))).await;
            sender.send(step.flatten()).ok();
        });
        self.calling.insert(id);
        self.outcomes.push(outcome.map(move |step| (id, step.ok().flatten())).boxed());
    }
}

fn new_token(state: &State) -> Option<(TokenId, JoinToken)> {
    let cluster = state.cluster()?;
    let pin = SpkiHash::of_certificate(&cluster.ca_cert_der.as_slice().into()).ok()?;
    let token = JoinToken::generate(Role::Host, &cluster.id.to_string(), pin).ok()?;
    Some((token.id().parse().ok()?, token))
}
