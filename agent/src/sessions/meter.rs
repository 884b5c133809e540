//! Reports to the cluster what the sessions of this host have spent on model requests, and fetches how much they may spend.
//!
//! Model requests go through the host's model proxy, a separate process. The proxy counts each runner's requests in a directory,
//! the runner's *route*. This file sends the counts to a node, and writes the prices and grants from the answer back for the proxy.
//! A *grant* is a part of a budget that the proxy may spend without asking. See rules S9 and S10 in docs/protocol.md.

use std::collections::BTreeMap;
use std::io;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use prost::Message;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{SessionSummary, Usage, UsageAnswer, UsageReports};
use stratavore_proxy::{Dir, Reporter};
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::{Error, Sessions, blocking, locked, now_ms, proxy};
use crate::clock::boottime_ms;

/// The longest time between two reports, and so the delay before a changed budget or price is noticed.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the agent checks whether a request waits for a grant.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// A report states how long ago things happened, so one that has waited this long for a connection is built again.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch of reports is complete once it has this size.
const BATCH_BYTES: usize = 64 * 1024;
/// The time at which a rate limit ends is only updated if it has moved by this much, because each update is an entry in the Raft
/// log.
const UNTIL_JITTER_MS: u64 = 2000;

#[derive(Debug)]
pub(super) struct Meter {
    /// The model proxy's directory.
    pub(super) dir: Dir,
    /// The builder of each runner's reports, by runner. Locked on blocking threads only.
    reporters: Mutex<BTreeMap<String, Reporter>>,
    /// The callers of [`Meter::flush`] that wait for the next report. There is at most one for each running session.
    flushes: Mutex<Vec<oneshot::Sender<()>>>,
    /// Makes [`run`] send the next report at once.
    pub(super) wake: Notify,
}

impl Meter {
    pub(super) fn new(dir: Dir) -> Self {
        Self { dir, reporters: Mutex::default(), flushes: Mutex::default(), wake: Notify::new() }
    }

    /// Returns when the cluster knows what the runner has spent so far, and the proxy knows what it may spend.
    pub(super) async fn flush(&self, runner: &str) {
        if self.dir.route(runner).is_some_and(|route| route.is_metered()) {
            // `run` signals the end of the report by dropping `done`.
            let (done, flushed) = oneshot::channel();
            locked(&self.flushes).push(done);
            self.wake.notify_one();
            flushed.await.ok();
        }
    }

    /// Records the token counts from the transcripts, which stand in for requests that the proxy does not see. It is called before
    /// the program starts and after each turn. It blocks.
    pub(super) fn estimate(&self, runner: &str, summary: &SessionSummary) -> io::Result<()> {
        let usage = Usage {
            input: summary.input_tokens,
            output: summary.output_tokens,
            cache_read: summary.cache_tokens,
            ..Usage::default()
        };
        stratavore_proxy::estimate(&self.dir, runner, &summary.model, usage)
            .inspect(|()| self.wake.notify_one())
    }

    /// If the proxy holds back a request of this runner, returns the activity, detail and end time to show for the session. The
    /// activity is "parked" if a budget is used up, and "throttled" at a rate limit. The program itself only reports that it is
    /// working. `shown_until_ms` is the end time that is shown so far.
    pub(super) fn proxy_wait(
        &self,
        runner: &str,
        shown_until_ms: u64,
    ) -> Option<(&'static str, String, u64)> {
        let waiting = self.dir.waiting(runner)?;
        if waiting.until_ms == 0 {
            return (!waiting.parked.is_empty()).then_some(("parked", waiting.parked, 0));
        }
        // The proxy counts time from the boot. Convert that to Unix time.
        let until = now_ms().saturating_add(waiting.until_ms).saturating_sub(boottime_ms());
        Some((
            "throttled",
            String::new(),
            if until.abs_diff(shown_until_ms) < UNTIL_JITTER_MS { shown_until_ms } else { until },
        ))
    }

    /// Passes a node's answer on to the proxy. `answer.terms` says what each of `runners` may spend, in the same order.
    fn accept(&self, runners: &[String], answer: UsageAnswer) -> Result<(), Error> {
        answer.prices.map_or(Ok(()), |prices| self.dir.set_prices(&prices))?;
        for (runner, terms) in runners.iter().zip(answer.terms) {
            if let Some(Err(error)) =
                locked(&self.reporters).get_mut(runner).map(|reporter| reporter.accept(terms))
            {
                warn!(runner, %error, "the model proxy cannot be told what a session may spend");
            }
        }
        Ok(())
    }
}

/// Runs as long as the agent does.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let (meter, mut flushes) = (&sessions.meter, Vec::new());
    loop {
        flushes.append(&mut locked(&meter.flushes));
        let outcome = report_once(&sessions).await;
        match &outcome {
            Err(Error::Transient(why)) => debug!(why, "usage will be reported later"),
            Err(error) => warn!(%error, "usage cannot be reported, so budgets may not hold on this host"),
            Ok(_) => {}
        }
        if !matches!(outcome, Err(Error::Transient(_))) {
            flushes.clear();
        }
        // No route exists, so there is nothing to report.
        if matches!(outcome, Ok(false)) {
            meter.wake.notified().await;
            continue;
        }
        // Wait until the next report is due, or until a request has begun to wait (is urgent).
        let began = Instant::now();
        while timeout(POLL_INTERVAL, meter.wake.notified()).await.is_err()
            && began.elapsed() < REPORT_INTERVAL
        {
            let cloned = Arc::clone(&sessions);
            if blocking(move || Ok(locked(&cloned.meter.reporters).values().any(Reporter::is_urgent)))
                .await
                .unwrap_or(false)
            {
                break;
            }
        }
    }
}

/// Sends the reports once, and applies the answers. Returns whether any route exists.
async fn report_once(sessions: &Arc<Sessions>) -> Result<bool, Error> {
    let cloned = Arc::clone(sessions);
    // An unmetered route is one whose usage is not counted.
    let (batches, has_unmetered) =
        blocking(move || Ok((batches(&cloned), proxy::remove_ended_routes(&cloned.meter.dir)))).await?;
    // The gateway makes calls to a node. The empty session and the epoch 0 mean that they concern the whole host.
    let (gateway, has_routes) = (sessions.gateway("", 0), has_unmetered || !batches.is_empty());
    for (runners, reports) in batches {
        let answer = timeout(CALL_TIMEOUT, gateway.call_once(Call::Usage(reports))).await;
        let (answer, cloned) =
            (answer.map_err(|_| Error::Transient("no node answers".into()))??, Arc::clone(sessions));
        blocking(move || cloned.meter.accept(&runners, answer.usage.unwrap_or_default())).await?;
    }
    Ok(has_routes)
}

/// Builds a report for each runner, in batches of limited size, each with the names of its runners. It also restarts the proxy if
/// necessary.
fn batches(sessions: &Sessions) -> Vec<(Vec<String>, UsageReports)> {
    let (dir, mut reporters) = (&sessions.meter.dir, locked(&sessions.meter.reporters));
    if let Err(error) = proxy::ensure_running(dir) {
        warn!(%error, "the model proxy cannot be started on its port; restart this host's sessions if this persists");
    }
    let mut previous_reporters = std::mem::take(&mut *reporters);
    let (mut batches, mut bytes) = (Vec::new(), BATCH_BYTES);
    for runner in dir.runners() {
        let Some(mut reporter) = previous_reporters.remove(&runner).or_else(|| Reporter::new(dir, &runner))
        else {
            continue;
        };
        if bytes >= BATCH_BYTES {
            batches.push((
                Vec::new(),
                UsageReports { reports: Vec::new(), prices_version: dir.prices().version },
            ));
            bytes = 0;
        }
        // `ports` has an entry for every session run that has not finished.
        let has_ended = !locked(&sessions.ports).contains_key(&runner);
        let report = reporter
            .report(has_ended)
            .inspect_err(|error| warn!(runner, %error, "a session's usage cannot be read"));
        if let (Ok(report), Some((runners, batch))) = (report, batches.last_mut()) {
            bytes += report.encoded_len();
            runners.push(runner.clone());
            batch.reports.push(report);
        }
        reporters.insert(runner, reporter);
    }
    batches
}
