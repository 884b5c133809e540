//! The leader's loop for preemption.
//!
//! When no host has room for a queued runner, this loop preempts sessions of lower priority: their runners are stopped until
//! there is room again. A separate loop (`placement.rs`) then gives the freed room to the queued runner.

use std::time::{Duration, Instant};

use stratavore_model::Command;
use stratavore_scheduler::{View, preempt};
use tokio_util::sync::CancellationToken;

use crate::term::Term;

/// The loop polls, because a session can become preemptible merely through the passing of time.
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
/// A check reads every session and every runner that has a host, which can be slow. The pause after a check lasts at least this
/// many times as long as the check did, so that the loop uses at most a twentieth of a core.
const PAUSE_FACTOR: u32 = 20;

/// Runs until this node's term as leader ends.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    let mut pause = CHECK_INTERVAL;
    while stop.run_until_cancelled(tokio::time::sleep(pause)).await.is_some() {
        let (check_start, leader_time) = (Instant::now(), term.now());
        let preemptions = term.raft.read(|state| match state.queue().len() {
            0 => Vec::new(),
            // The replicated clock, `state.now()`, can be ahead of the leader's clock. The later of the two is the current time.
            _ => preempt::preemptions(&View::of(state), leader_time.max(state.now())),
        });
        pause = CHECK_INTERVAL.max(check_start.elapsed() * PAUSE_FACTOR);
        if !preemptions.is_empty()
            && let Err(error) =
                term.propose_all(preemptions.into_iter().map(Command::Preempt).collect()).await
        {
            tracing::info!(%error, "preemption was not committed");
        }
    }
}
