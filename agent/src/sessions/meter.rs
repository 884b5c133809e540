//! Reports to the cluster what the sessions of this host have spent, and fetches what they may spend (S9, S10).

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

/// How soon a change of a budget or of the prices is noticed.
const ROUND: Duration = Duration::from_secs(2);
/// How soon a request that needs a grant is noticed.
const LOOK: Duration = Duration::from_millis(100);
/// Reports contain ages, so one that has waited for a connection is rebuilt.
const CALL: Duration = Duration::from_secs(5);
const BATCH_BYTES: usize = 64 * 1024;
/// A smaller change of the time that a session shows is not worth an entry in the log.
const UNTIL_JITTER_MS: u64 = 2000;

#[derive(Debug)]
pub(super) struct Meter {
    pub(super) dir: Dir,
    /// Locked on blocking threads only.
    reporters: Mutex<BTreeMap<String, Reporter>>,
    /// Bounded by the number of session runs, since each waits.
    flushes: Mutex<Vec<oneshot::Sender<()>>>,
    pub(super) wake: Notify,
}

impl Meter {
    pub(super) fn new(dir: Dir) -> Self {
        Self { dir, reporters: Mutex::default(), flushes: Mutex::default(), wake: Notify::new() }
    }

    /// Returns when the cluster has what the runner has spent so far, and the proxy has its terms.
    pub(super) async fn flush(&self, runner: &str) {
        if self.dir.route(runner).is_some_and(|route| route.is_metered()) {
            let (done, flushed) = oneshot::channel();
            locked(&self.flushes).push(done);
            self.wake.notify_one();
            flushed.await.ok();
        }
    }

    /// For a program that the proxy does not count: before it starts, and after each turn. Blocks.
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

    /// Activity, detail and time of a session whose request waits in the proxy. The program itself reports that it is working.
    pub(super) fn held(&self, runner: &str, shown_until_ms: u64) -> Option<(&'static str, String, u64)> {
        let waiting = self.dir.waiting(runner)?;
        if waiting.until_ms == 0 {
            return (!waiting.parked.is_empty()).then_some(("parked", waiting.parked, 0));
        }
        let until = now_ms().saturating_add(waiting.until_ms).saturating_sub(boottime_ms());
        Some((
            "throttled",
            String::new(),
            if until.abs_diff(shown_until_ms) < UNTIL_JITTER_MS { shown_until_ms } else { until },
        ))
    }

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

/// Runs for the agent's life.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let (meter, mut flushes) = (&sessions.meter, Vec::new());
    loop {
        flushes.append(&mut locked(&meter.flushes));
        let outcome = round(&sessions).await;
        match &outcome {
            Err(Error::Passing(why)) => debug!(why, "usage is reported later"),
            Err(error) => warn!(%error, "usage cannot be reported, so budgets may not hold on this host"),
            Ok(_) => {}
        }
        if !matches!(outcome, Err(Error::Passing(_))) {
            flushes.clear();
        }
        if matches!(outcome, Ok(false)) {
            meter.wake.notified().await;
            continue;
        }
        let began = Instant::now();
        while timeout(LOOK, meter.wake.notified()).await.is_err() && began.elapsed() < ROUND {
            let own = Arc::clone(&sessions);
            if blocking(move || Ok(locked(&own.meter.reporters).values().any(Reporter::is_urgent)))
                .await
                .unwrap_or(false)
            {
                break;
            }
        }
    }
}

/// Whether there is any route to look after.
async fn round(sessions: &Arc<Sessions>) -> Result<bool, Error> {
    let own = Arc::clone(sessions);
    let (batches, unmetered) = blocking(move || Ok((batches(&own), proxy::sweep(&own.meter.dir)))).await?;
    let (gateway, any) = (sessions.gateway("", 0), unmetered || !batches.is_empty());
    for (runners, reports) in batches {
        let answer = timeout(CALL, gateway.once(Call::Usage(reports))).await;
        let (answer, own) =
            (answer.map_err(|_| Error::Passing("no node answers".into()))??, Arc::clone(sessions));
        blocking(move || own.meter.accept(&runners, answer.usage.unwrap_or_default())).await?;
    }
    Ok(any)
}

fn batches(sessions: &Sessions) -> Vec<(Vec<String>, UsageReports)> {
    let (dir, mut reporters) = (&sessions.meter.dir, locked(&sessions.meter.reporters));
    if let Err(error) = proxy::tend(dir) {
        warn!(%error, "the model proxy cannot be started at its port; restart this host's sessions if that lasts");
    }
    let mut before = std::mem::take(&mut *reporters);
    let (mut batches, mut bytes) = (Vec::new(), BATCH_BYTES);
    for runner in dir.runners() {
        let Some(mut reporter) = before.remove(&runner).or_else(|| Reporter::new(dir, &runner)) else {
            continue;
        };
        if bytes >= BATCH_BYTES {
            batches.push((
                Vec::new(),
                UsageReports { reports: Vec::new(), prices_version: dir.prices().version },
            ));
            bytes = 0;
        }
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
