//! The leader's loop for preemption. When a queued runner fits on no host, the loop *parks* sessions of lower
//! priority: their runners are stopped until there is capacity again. A separate loop (`placement.rs`) then gives the freed
//! capacity to the queued runner.

use std::time::{Duration, Instant};

use stratavore_model::Command;
use stratavore_scheduler::{View, preempt};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// The loop polls, because a session can become preemptible merely through the passing of time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A check reads every session and every placed runner. The loop pauses this many times as long as a check
/// took, so that it uses at most a twentieth of a core.
const DELAY_FACTOR: u32 = 20;

/// Runs until this node's term as leader ends.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    let mut delay = CHECK_INTERVAL;
    while stop.run_until_cancelled(tokio::time::sleep(delay)).await.is_some() {
        let (began, leader_time) = (Instant::now(), term.now());
        let preemptions = term.raft.read(|state| match state.queue().len() {
            0 => Vec::new(),
            // `state.now()` is the replicated clock, which may be ahead of the leader's.
            _ => preempt::preemptions(&View::of(state), leader_time.max(state.now())),
        });
        delay = CHECK_INTERVAL.max(began.elapsed() * DELAY_FACTOR);
        if !preemptions.is_empty()
            && let Err(error) =
                term.propose_all(preemptions.into_iter().map(Command::Preempt).collect()).await
        {
            tracing::info!(%error, "preemption was not committed");
        }
    }
}
