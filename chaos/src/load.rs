//! A load generator whose clients each keep one request in flight. Benchmarks use it for both Stratavore and etcd, so
//! that differences in the results come from the servers.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::{Instant, sleep, timeout_at};

use crate::samples::Samples;

/// How long a request may take after the measured period before it counts as failed.
const GRACE: Duration = Duration::from_secs(30);

/// The pause after a failure, which avoids a busy loop against a dead server.
const PAUSE: Duration = Duration::from_millis(10);

/// One client of the load generator.
pub trait Operation: Send + 'static {
    /// Makes one request and waits for the response. Returns the number of commands in the request.
    fn once(&mut self) -> impl Future<Output = Result<u64, String>> + Send;
}

/// The duration of a load run.
#[derive(Clone, Copy, Debug)]
pub struct Span {
    /// The warm-up period, which is not measured.
    pub warm: Duration,
    /// The measured period, which follows the warm-up.
    pub measured: Duration,
}

impl Span {
    /// Half a second of warm-up, followed by `measured` seconds.
    #[must_use]
    pub const fn seconds(measured: u64) -> Self {
        Self { warm: Duration::from_millis(500), measured: Duration::from_secs(measured) }
    }
}

/// The results of a load run.
#[derive(Clone, Debug, Default)]
pub struct Load {
    /// Commands per second.
    pub rate: f64,
    /// Median time of a request in milliseconds.
    pub p50: f64,
    /// The 99th percentile of request time in milliseconds.
    pub p99: f64,
    /// Requests that failed.
    pub failed: u64,
    /// Completed commands, including those during the warm-up and after the end.
    pub done: u64,
}

#[derive(Default)]
struct Tally {
    samples: Samples,
    commands: u64,
    done: u64,
    failed: u64,
    first_error: Option<String>,
}

/// Runs each client in a loop of request and response. Counts failures and prints the reason for one of them.
pub async fn closed_loop<O: Operation>(clients: Vec<O>, span: Span) -> Load {
    let from = Instant::now() + span.warm;
    let upto = from + span.measured;
    let mut tasks = JoinSet::new();
    for client in clients {
        tasks.spawn(run(client, from, upto));
    }
    let mut all = Tally::default();
    while let Some(done) = tasks.join_next().await {
        let Ok(tally) = done else { continue };
        all.samples.extend(tally.samples);
        all.commands += tally.commands;
        all.done += tally.done;
        all.failed += tally.failed;
        all.first_error = all.first_error.or(tally.first_error);
    }
    if let Some(first_error) = &all.first_error {
        eprintln!("  note: {} requests failed, one with: {first_error}", all.failed);
    }
    #[allow(clippy::cast_precision_loss)]
    let rate = all.commands as f64 / span.measured.as_secs_f64();
    Load { rate, p50: all.samples.p50(), p99: all.samples.p99(), failed: all.failed, done: all.done }
}

async fn run<O: Operation>(mut client: O, from: Instant, upto: Instant) -> Tally {
    let mut tally = Tally::default();
    while Instant::now() < upto {
        let began = Instant::now();
        let outcome = timeout_at(upto + GRACE, client.once()).await;
        let ended = Instant::now();
        tally.done += outcome.as_ref().map_or(0, |answer| *answer.as_ref().unwrap_or(&0));
        match outcome {
            Ok(Ok(commands)) if ended >= from && ended <= upto => {
                tally.commands += commands;
                tally.samples.push(ended - began);
            }
            Ok(Ok(_)) => {}
            failed => {
                tally.failed += 1;
                tally.first_error.get_or_insert_with(|| match failed {
                    Ok(Err(error)) => error,
                    _ => "no answer in time".to_owned(),
                });
                sleep(PAUSE).await;
            }
        }
    }
    tally
}

/// Makes `total` requests across all clients, and returns the elapsed time.
///
/// # Panics
/// When a request fails, or one is not answered in time.
pub async fn requests<O: Operation>(clients: Vec<O>, total: u64, bound: Duration) -> Duration {
    let began = Instant::now();
    let left = Arc::new(AtomicU64::new(total));
    let mut tasks = JoinSet::new();
    for mut client in clients {
        let left = left.clone();
        tasks.spawn(async move {
            while left.try_update(Ordering::AcqRel, Ordering::Acquire, |n| n.checked_sub(1)).is_ok() {
                client.once().await.expect("every request succeeds");
            }
        });
    }
    timeout_at(began + bound, tasks.join_all()).await.expect("all requests finish in time");
    began.elapsed()
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Waiting;

    impl Operation for Waiting {
        async fn once(&mut self) -> Result<u64, String> {
            sleep(Duration::from_millis(5)).await;
            Ok(3)
        }
    }

    struct Failing;

    impl Operation for Failing {
        async fn once(&mut self) -> Result<u64, String> {
            Err("never".to_owned())
        }
    }

    #[tokio::test]
    async fn each_client_has_one_request_in_flight() {
        let span = Span { warm: Duration::from_millis(50), measured: Duration::from_millis(500) };
        let load = closed_loop((0..4).map(|_| Waiting).collect(), span).await;
        // Each of the four clients completes at most one request of three commands per 5 ms, and fewer on a busy machine.
        assert!(load.rate > 0.0 && load.rate <= 4.0 * 3.0 * 200.0 + 24.0, "{load:?}");
        assert!(load.p50 >= 5.0 && load.failed == 0, "{load:?}");
    }

    #[tokio::test]
    async fn failures_are_counted_but_do_not_add_to_the_rate() {
        let span = Span { warm: Duration::ZERO, measured: Duration::from_millis(50) };
        let load = closed_loop(vec![Failing], span).await;
        assert!(load.failed > 0 && load.rate == 0.0, "{load:?}");
    }

    #[tokio::test]
    async fn a_fixed_number_of_requests_is_made() {
        struct Counting(Arc<AtomicU64>);
        impl Operation for Counting {
            async fn once(&mut self) -> Result<u64, String> {
                self.0.fetch_add(1, Ordering::SeqCst);
                Ok(1)
            }
        }
        let made = Arc::new(AtomicU64::new(0));
        requests((0..3).map(|_| Counting(made.clone())).collect(), 100, GRACE).await;
        assert_eq!(made.load(Ordering::SeqCst), 100);
    }
}
