//! Parks sessions for runners that fit nowhere. Placement gives those runners the capacity once it is free.

use std::time::{Duration, Instant};

use stratavore_model::Command;
use stratavore_scheduler::{View, preempt};
use tokio_util::sync::CancellationToken;

use crate::leader::Term;

/// Sessions become victims as time passes, so waiting for state changes would not be enough.
const LOOK: Duration = Duration::from_millis(500);
/// A check reads every session and every placed runner; on a large farm it takes at most a twentieth of a core.
const REST_FACTOR: u32 = 20;

/// The loop of one term.
pub(super) async fn run(term: Term, stop: CancellationToken) {
    let mut rest = LOOK;
    while stop.run_until_cancelled(tokio::time::sleep(rest)).await.is_some() {
        let (began, now) = (Instant::now(), term.now());
        let due = term.raft.read(|state| match state.queue().len() {
            0 => Vec::new(),
            _ => preempt::preemptions(&View::of(state), now.max(state.now())),
        });
        rest = LOOK.max(began.elapsed() * REST_FACTOR);
        if !due.is_empty()
            && let Err(error) = term.propose_all(due.into_iter().map(Command::Preempt).collect()).await
        {
            tracing::info!(%error, "preemption was not committed");
        }
    }
}
