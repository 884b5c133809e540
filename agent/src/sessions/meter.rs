//! Reports to the cluster what the sessions of this host have spent on model requests, and fetches how much the sessions are
//! allowed to spend.
//!
//! A coding agent's model requests go through the host's model proxy. The proxy has a directory for each runner, called the
//! runner's *route*. If the route is *metered*, the proxy counts the runner's usage there.
//!
//! This module sends those counts to a node. The node answers with prices and grants, which this module writes to files that the
//! proxy reads. See rules S9 and S10 in docs/internals/protocol.md.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use prost::Message;
use stratavore_adapter::Summary;
use stratavore_journal::Record;
use stratavore_journal::restoring::{Encoded, LastReports};
use stratavore_proto::SessionState;
use stratavore_proto::v1::host_call::Call;
use stratavore_proto::v1::{SessionSummary, Usage, UsageAnswer, UsageReports};
use stratavore_proxy::{Dir, Reporter};
use stratavore_settings::timer::Timer;
use tokio::sync::{Notify, oneshot};
use tokio::time::timeout;
use tracing::{debug, warn};

use super::{Error, Sessions, now_ms, proxy, run_blocking};
use crate::machine::clock::boottime_ms;

/// The longest time between two reports. A changed budget or price reaches this host with the answer to the next report.
const REPORT_INTERVAL: Duration = Duration::from_secs(2);
/// How often the host agent checks whether a model request is waiting for a grant.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// How long a call to a node can take. After this time, its reports are dropped and new ones are built. A delayed report would be
/// wrong, because it holds relative times, such as how long ago the newest model request was made.
const CALL_TIMEOUT: Duration = Duration::from_secs(5);
/// A batch of reports is complete once it has this size.
const BATCH_BYTES: usize = 64 * 1024;
/// While a session waits at a model provider's rate limit, its status shows when the wait will end. Each update of the status
/// costs an entry in the Raft log, so a change of the end time is ignored if it is smaller than this constant.
const END_TIME_TOLERANCE_MS: u64 = 2000;

#[derive(Debug)]
pub(super) struct Meter {
    /// The model proxy's directory.
    pub(super) dir: Dir,
    /// For each runner, the `Reporter` that builds its reports. This mutex is locked only on threads where blocking is allowed.
    reporters: Mutex<BTreeMap<String, Reporter>>,
    /// The callers of [`Meter::flush`] that wait for the next report. There is at most one caller for each running session.
    flush_waiters: Mutex<Vec<oneshot::Sender<()>>>,
    /// Makes [`run`] send the next report at once.
    pub(super) wake: Notify,
}

impl Meter {
    pub(super) fn new(dir: Dir) -> Self {
        Self { dir, reporters: Mutex::default(), flush_waiters: Mutex::default(), wake: Notify::new() }
    }

    /// Waits until the cluster knows what the runner has spent so far, and the proxy knows how much the runner is allowed to
    /// spend.
    pub(super) async fn flush(&self, runner: &str) {
        if self.dir.route(runner).is_some_and(|route| route.is_metered()) {
            // `run` drops `done` when the report has been sent and answered.
            let (done, flushed) = oneshot::channel();
            self.flush_waiters.lock().push(done);
            self.wake.notify_one();
            flushed.await.ok();
        }
    }

    /// Records the token counts from the session's transcripts. The counts serve as an estimate of the usage if model requests
    /// bypass the proxy. This function blocks. It is called before the coding agent starts and after each answer.
    pub(super) fn record_transcript_usage(&self, runner: &str, summary: &Summary) -> io::Result<()> {
        let usage = Usage {
            input: summary.input_tokens,
            output: summary.output_tokens,
            cache_read: summary.cache_tokens.saturating_sub(summary.cache_write_tokens),
            cache_write: summary.cache_write_tokens,
            ..Usage::default()
        };
        stratavore_proxy::record_estimated_usage(
            &self.dir,
            runner,
            summary.model.as_deref().unwrap_or_default(),
            usage,
        )
        .map(|is_recorded| {
            if is_recorded {
                self.wake.notify_one();
            }
        })
    }

    /// The record with the last reports of a run whose program has ended. This function blocks.
    pub(super) fn last_reports(&self, runner: &str, summary: &SessionSummary) -> Record {
        let usage = Reporter::new(&self.dir, runner).and_then(|mut reporter| {
            let report = reporter.build_report(true);
            report.inspect_err(|error| warn!(runner, %error, "a session's usage cannot be read")).ok()
        });
        Record::LastReports(Box::new(LastReports {
            summary: Encoded::new(&summary.encode_to_vec()),
            usage: usage.map(|report| Encoded::new(&report.encode_to_vec())),
        }))
    }

    /// If the proxy is holding back a request of this runner, returns the status to show for the session: an activity, an
    /// explanation, and the time at which the wait ends (0 if unknown). The coding agent's own status would only say "working".
    /// The activity is "parked" if a budget is used up, and "throttled" at a rate limit. `shown_until_ms` is the end time that is
    /// currently shown.
    pub(super) fn held_request_status(
        &self,
        runner: &str,
        shown_until_ms: u64,
    ) -> Option<(SessionState, String, u64)> {
        let waiting = self.dir.waiting(runner)?;
        if waiting.until_ms == 0 {
            // The request waits for a grant, not for a rate limit. It counts as parked once the cluster has refused the grant.
            return (!waiting.refusal.is_empty()).then_some((SessionState::Parked, waiting.refusal, 0));
        }
        // The proxy's times are relative to the host's boot. Convert to Unix time.
        let until = now_ms().saturating_add(waiting.until_ms).saturating_sub(boottime_ms());
        Some((
            SessionState::Throttled,
            waiting.usage_limit.unwrap_or_default(),
            if until.abs_diff(shown_until_ms) < END_TIME_TOLERANCE_MS { shown_until_ms } else { until },
        ))
    }

    /// Why the coding agent is retrying a request. Empty if the proxy has not seen it fail.
    pub(super) fn last_error(&self, runner: &str) -> String {
        self.dir.last_error(runner).map(|error| error.message).unwrap_or_default()
    }

    /// Passes a node's answer on to the proxy. `answer.terms` says how much each of `runners` is allowed to spend, in the same
    /// order.
    fn apply_answer(&self, runners: &[String], answer: UsageAnswer) -> Result<(), Error> {
        answer.prices.map_or(Ok(()), |prices| self.dir.set_prices(&prices))?;
        for (runner, terms) in runners.iter().zip(answer.terms) {
            if let Some(Err(error)) =
                self.reporters.lock().get_mut(runner).map(|reporter| reporter.apply_reply(terms))
            {
                warn!(runner, %error, "cannot pass a session's spending limit to the model proxy");
            }
        }
        Ok(())
    }
}

/// Sends usage reports for as long as the host agent runs.
pub(super) async fn run(sessions: Arc<Sessions>) {
    let (meter, mut flush_waiters) = (&sessions.meter, Vec::new());
    loop {
        flush_waiters.append(&mut meter.flush_waiters.lock());
        let outcome = report_once(&sessions).await;
        match &outcome {
            Err(Error::Transient(why)) => debug!(why, "usage will be reported later"),
            Err(error) => {
                warn!(%error, "usage cannot be reported, so budgets might not be enforced on this host")
            }
            Ok(_) => {}
        }
        if !matches!(outcome, Err(Error::Transient(_))) {
            flush_waiters.clear();
        }
        // `Ok(false)` means that no route exists, so there is nothing to report until the next wake-up.
        if matches!(outcome, Ok(false)) {
            meter.wake.notified().await;
            continue;
        }
        // Wait until the next report is due, or until a model request starts waiting in the proxy, which makes a report urgent.
        let began = Instant::now();
        while timeout(POLL_INTERVAL, meter.wake.notified()).await.is_err()
            && began.elapsed() < Timer::UsageReport.length(REPORT_INTERVAL)
        {
            let shared_sessions = Arc::clone(&sessions);
            if run_blocking(move || {
                Ok(shared_sessions.meter.reporters.lock().values().any(Reporter::is_report_urgent))
            })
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
    let shared_sessions = Arc::clone(sessions);
    // The batches cover the metered routes. `remove_ended_routes` deletes the others once their runners have ended.
    let (batches, has_unmetered_routes) = run_blocking(move || {
        Ok((build_batches(&shared_sessions), proxy::remove_ended_routes(&shared_sessions.meter.dir)))
    })
    .await?;
    // `gateway` is a client for calls to a node. Its arguments normally identify one start of a session. Here they are empty,
    // because these calls concern the whole host.
    let (gateway, has_routes) = (sessions.gateway("", 0), has_unmetered_routes || !batches.is_empty());
    for (runners, reports) in batches {
        let answer = timeout(CALL_TIMEOUT, gateway.call_once(Call::Usage(reports))).await;
        let (answer, shared_sessions) =
            (answer.map_err(|_| Error::Transient("no node answers".into()))??, Arc::clone(sessions));
        run_blocking(move || shared_sessions.meter.apply_answer(&runners, answer.usage.unwrap_or_default()))
            .await?;
    }
    Ok(has_routes)
}

/// Builds a report for each runner, and groups the reports into batches of limited size. Each batch comes with the names of its
/// runners. This function also restarts the proxy if necessary.
fn build_batches(sessions: &Sessions) -> Vec<(Vec<String>, UsageReports)> {
    let (dir, mut reporters) = (&sessions.meter.dir, sessions.meter.reporters.lock());
    if let Err(error) = proxy::ensure_running(dir) {
        warn!(%error, "the model proxy cannot be started on its port; restart this host's sessions if this persists");
    }
    let mut previous_reporters = std::mem::take(&mut *reporters);
    // `bytes` is the size of the current batch. It starts at the limit so that the first runner opens a batch.
    let (mut batches, mut bytes) = (Vec::new(), BATCH_BYTES);
    for runner in dir.runners() {
        let Some(mut reporter) = previous_reporters.remove(&runner).or_else(|| Reporter::new(dir, &runner))
        else {
            continue; // The runner's route is not metered.
        };
        if reporter.is_dormant() {
            reporters.insert(runner, reporter);
            continue;
        }
        if bytes >= BATCH_BYTES {
            batches.push((
                Vec::new(),
                UsageReports { reports: Vec::new(), prices_version: dir.prices().version },
            ));
            bytes = 0;
        }
        // `ports` holds the network ports that are reserved for each runner. The host agent removes a runner's entry only after
        // finishing all work for that runner, so a missing entry shows that the runner has ended.
        let has_ended = match reporter.is_session() {
            true => !sessions.ports.lock().contains_key(&runner),
            false => proxy::has_command_ended(dir, &runner),
        };
        let report = reporter
            .build_report(has_ended)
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
