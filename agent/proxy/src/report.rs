//! Reports a runner's use of language models to the cluster. The runner's model requests go through the proxy, which records
//! them in files called *ledgers*.
//!
//! This code runs in the host agent. It builds a usage report from the ledgers, and saves the cluster's reply in the runner's
//! *terms* file, which the proxy reads. The terms contain the runner's grants (`allowances` in the protobuf messages). All
//! functions do blocking I/O.
//!
//! The proxy holds back a request that the grants do not cover, or that a rate limit forbids. It describes the oldest such
//! *waiting* request in a file. While an admitted request is in flight, the most that it can cost is *reserved* in the ledger.

use std::io;
use std::path::PathBuf;

use stratavore_proto::v1::{
    Cost, GrantAsk, RateLimit, SpendingTerms, Usage, UsageItem, UsageReport, UsageTotal,
};
use stratavore_settings::clock::unix_ms;

use crate::files::{self, LIMITS, Limits, TERMS, Terms, Waiting};
use crate::ledger::{Slot, Tally, UsageLedger};
use crate::price::{Service, Tariff};
use crate::usage::Tokens;
use crate::{Clocks, Dir, Route};

/// The name of the ledger in which the host agent records usage that it has estimated from transcripts.
const TRANSCRIPT_LEDGER: &str = "transcript";
/// A grant's expiry time differs a little with each reply. A smaller change than this is ignored, to avoid rewriting the terms
/// file.
const JITTER_MS: u64 = 1000;
/// A host's clock might run slow by up to 1% (rule P5 in docs/internals/protocol.md), so each grant's duration is shortened by one
/// hundredth.
const CLOCK_DRIFT_DIVISOR: u64 = 100;

/// Builds the reports for one runner. The totals come from files, so a restarted host agent reports the same totals.
#[derive(Debug)]
pub struct Reporter {
    runner_dir: PathBuf,
    /// Where the runner's requests go, and to which session, project and provider account they are charged.
    route: Route,
    clocks: Clocks,
    /// The sums over the runner's ledgers.
    tally: Tally,
    /// The provider's rate limits that the cluster has already received.
    reported_limits: Limits,
    last_report: LastReport,
}

/// The values on which the last report was based.
#[derive(Debug, Default)]
struct LastReport {
    /// When the report was built, in milliseconds since boot.
    at_ms: u64,
    spent: Cost,
    /// The sequence number of the model request that was waiting, or 0 if there was none.
    waiting_request: u64,
    limits: Limits,
    /// Whether it was the runner's final report.
    is_final: bool,
}

impl Reporter {
    /// `dir` is the proxy's directory. Returns `None` if it holds no [`Route`] for the runner, or if that route says that the
    /// runner's usage is not to be counted.
    pub fn new(dir: &Dir, runner: &str) -> Option<Self> {
        Self::with_clocks(dir, runner, Clocks::SYSTEM)
    }

    pub fn with_clocks(dir: &Dir, runner: &str, clocks: Clocks) -> Option<Self> {
        let (tally, reported_limits, last_report) = Default::default();
        let route = dir.route(runner).filter(Route::is_metered)?;
        Some(Self { runner_dir: dir.runner_dir(runner), route, clocks, tally, reported_limits, last_report })
    }

    /// Whether there is nothing to report yet. Most plain commands never send a request.
    pub fn is_dormant(&self) -> bool {
        files::is_dormant(&self.route, &self.runner_dir)
    }

    /// Whether the runner is a session, and not a plain command or an `exec`.
    pub const fn is_session(&self) -> bool {
        self.route.payer.is_none()
    }

    /// Whether a report should be sent now, because the proxy has started to hold back a model request since the last report.
    /// Such a request waits for a grant or for the end of a rate limit.
    pub fn is_report_urgent(&self) -> bool {
        files::read_waiting(&self.runner_dir, (self.clocks.boot_ms)())
            .is_some_and(|waiting| waiting.request_number != self.last_report.waiting_request)
    }

    /// Whether the grants should be returned to the cluster, which then replies with new terms. There are three reasons:
    ///
    /// - A request waits for a grant, and the current grants do not cover its cost (`waiting.need`).
    /// - No request waits for a grant or is in flight, and the cluster has asked to have a grant back (*recalled* it).
    /// - No request waits for a grant, but the terms still hold the cluster's refusal of an earlier request for a grant.
    fn should_return_grants(&self, terms: &Terms, waiting: &Waiting, now: u64) -> bool {
        let is_recalled = || terms.from_cluster.allowances.iter().any(|allowance| allowance.recalled);
        match waiting.need {
            Some(needed) => !terms.covers(self.tally.spent_and_reserved(), needed, now),
            None => {
                (self.tally.reserved().is_none() && is_recalled()) || !terms.from_cluster.refusal.is_empty()
            }
        }
    }

    /// Builds the next report. If the report returns the grants, the proxy can no longer use them. This never waits for the
    /// proxy's lock: if the proxy holds the lock to admit a request, the grants are not returned this time.
    pub fn build_report(&mut self, runner_has_ended: bool) -> io::Result<UsageReport> {
        let sync_ledgers = true;
        self.tally.refresh(&self.runner_dir, sync_ledgers)?;
        let (terms, now): (Terms, _) = (files::read(&self.runner_dir.join(TERMS))?, (self.clocks.boot_ms)());
        let (waiting, revision) =
            (files::read_waiting(&self.runner_dir, now).unwrap_or_default(), terms.from_cluster.revision);
        let signed_budgets = terms.from_cluster.signed_budgets.clone();
        let (mut returns_grants, mut waiting_request) = (terms.returned, waiting.request_number);
        if !returns_grants && self.should_return_grants(&terms, &waiting, now) {
            if let Some(lock) = files::try_lock(&self.runner_dir)? {
                files::write(&self.runner_dir.join(TERMS), &Terms { returned: true, ..terms })?;
                drop(lock);
                // Read again, to include the requests admitted just before the lock was taken.
                self.tally.refresh(&self.runner_dir, sync_ledgers)?;
                returns_grants = true;
            } else {
                // Without the lock, this report cannot ask for new grants. Do not record the waiting request as reported, so that
                // `is_report_urgent` triggers another report.
                waiting_request = self.last_report.waiting_request;
            }
        }
        let in_flight_cost = self.tally.reserved();
        // `GrantAsk` gives back the current grants, which it identifies by the `revision` of the terms. It also asks for new
        // grants that cover the requests in flight and the waiting request.
        let ask =
            returns_grants.then_some(GrantAsk { revision, running: in_flight_cost, next: waiting.need });
        let limits: Limits = files::read(&self.runner_dir.join(LIMITS))?;
        // Rate limits that were seen more than a minute ago are skipped. Their times count from boot, and might be from before a
        // reboot.
        let is_new = |limit: &&RateLimit| {
            !self.reported_limits.all.contains(limit) && now.abs_diff(limit.seen_ms) < 60_000
        };
        let mut report = UsageReport {
            session: self.route.session.clone(),
            epoch: Some(self.route.epoch),
            project: self.route.project.clone(),
            account: self.route.account.clone(),
            totals: self.tally.totals((self.clocks.unix_ms)()),
            // Whether the totals were estimated from transcripts.
            unproxied: self.tally.ledger_names().any(|name| name == TRANSCRIPT_LEDGER),
            ask,
            limits: limits
                .all
                .iter()
                .filter(is_new)
                .map(|limit| with_relative_times(limit.clone(), now))
                .collect(),
            closed: runner_has_ended && in_flight_cost.is_none(),
            payer: self.route.payer.clone(),
            signed_budgets,
        };
        // An empty estimate lets a spent budget act before the first answer, which can be all that a task needs.
        if self.route.is_bypassed() && report.totals.is_empty() {
            let item =
                UsageItem { subscription: self.route.subscription, estimated: true, ..UsageItem::default() };
            report.totals.push(UsageTotal {
                ledger: TRANSCRIPT_LEDGER.into(),
                item: Some(item),
                ..UsageTotal::default()
            });
            report.unproxied = true;
        }
        self.last_report = LastReport {
            at_ms: now,
            spent: self.tally.spent(),
            waiting_request,
            limits,
            is_final: report.closed,
        };
        Ok(report)
    }

    /// Applies the cluster's reply to the last report. If that was the runner's final report, this removes the runner's
    /// directory.
    pub fn apply_reply(&mut self, mut reply: SpendingTerms) -> io::Result<()> {
        if self.last_report.is_final {
            return std::fs::remove_dir_all(&self.runner_dir);
        }
        // `known` is false if the cluster does not track the spending of this runner. If that is a plain command without terms, it
        // gets empty ones, which let its requests pass.
        let has_terms = self.runner_dir.join(TERMS).try_exists()?;
        if !reply.known && (has_terms || self.is_session()) {
            return Ok(());
        }
        self.reported_limits = self.last_report.limits.clone();
        let (old_terms, LastReport { at_ms, spent, waiting_request, .. }): (Terms, _) =
            (files::read(&self.runner_dir.join(TERMS))?, &self.last_report);
        // The reply's `until_ms` fields hold durations, which are converted to times since boot.
        //
        // A grant's duration counts from when the report was built, so that a slow reply cannot extend the grant. Its amount is
        // increased by what was already spent, because the proxy compares the amount with the runner's total spending.
        for allowance in &mut reply.allowances {
            allowance.amount =
                allowance.amount.saturating_add(if allowance.usd { spent.micro_usd } else { spent.tokens });
            allowance.until_ms = without_jitter(
                at_ms.saturating_add(allowance.until_ms - allowance.until_ms.div_ceil(CLOCK_DRIFT_DIVISOR)),
                old_terms.from_cluster.allowances.iter().map(|old| old.until_ms),
            );
        }
        // `waits` are the rate limits that the runner must wait for. They count from now, so that a slow reply cannot shorten
        // them.
        for wait in &mut reply.waits {
            wait.until_ms = (self.clocks.boot_ms)().saturating_add(wait.until_ms);
        }
        let terms = Terms { from_cluster: reply, returned: false, request_number: *waiting_request };
        if terms == old_terms && has_terms {
            Ok(())
        } else {
            files::write(&self.runner_dir.join(TERMS), &terms)
        }
    }
}

/// Returns a time from `old_times` that is within `JITTER_MS` of `time`, or else `time`.
fn without_jitter(time: u64, mut old_times: impl Iterator<Item = u64>) -> u64 {
    old_times.find(|old| old.abs_diff(time) < JITTER_MS).unwrap_or(time)
}

/// Converts the rate limit's times from milliseconds since boot to durations from `now`.
fn with_relative_times(mut limit: RateLimit, now: u64) -> RateLimit {
    limit.until_ms = limit.until_ms.saturating_sub(now);
    for window in limit.windows.iter_mut().filter(|window| window.resets_ms != 0) {
        window.resets_ms = window.resets_ms.saturating_sub(now).max(1);
    }
    limit
}

/// Records the usage that has been added to the runner's transcripts since the last call. `transcript_usage` is the total in the
/// transcripts. Nothing is recorded if the runner's requests go through the proxy, which counts them itself. The first call for a
/// runner only stores the baseline: the usage that the transcripts had before the runner started. Returns whether
/// anything was recorded.
pub fn record_estimated_usage(
    dir: &Dir,
    runner: &str,
    model: &str,
    transcript_usage: Usage,
) -> io::Result<bool> {
    let Some(route) = dir.route(runner).filter(Route::is_metered) else { return Ok(false) };
    let (runner_dir, mut tally) = (dir.runner_dir(runner), Tally::default());
    let baseline_path = runner_dir.join("baseline");
    if !baseline_path.try_exists()? {
        return stratavore_settings::write::replace_private(
            &baseline_path,
            &prost::Message::encode_to_vec(&transcript_usage),
        )
        .map(|()| false);
    }
    let sync_ledgers = false;
    tally.refresh(&runner_dir, sync_ledgers)?;
    // The current time only affects the ages of the totals, which are not used here.
    let now_unix_ms = 0;
    let (recorded, proxied): (Vec<_>, Vec<_>) =
        tally.totals(now_unix_ms).into_iter().partition(|total| total.ledger == TRANSCRIPT_LEDGER);
    // A request in flight might be the one that the transcript already has.
    let is_counted_by_proxy = (tally.reserved().is_some() && !route.uses_cloud)
        || proxied
            .iter()
            .filter_map(|total| total.item.as_ref())
            .any(|item| route.might_be_own_request(item));
    let counted = recorded.into_iter().filter_map(|total| total.usage).chain([files::read(&baseline_path)?]);
    let Usage { input, output, cache_read, cache_write, .. } = transcript_usage;
    let new_tokens = counted.fold(
        Tokens { input, output, cache_read, cache_write, ..Tokens::default() },
        |rest, counted| Tokens {
            input: rest.input.saturating_sub(counted.input),
            output: rest.output.saturating_sub(counted.output),
            cache_read: rest.cache_read.saturating_sub(counted.cache_read),
            cache_write: rest.cache_write.saturating_sub(counted.cache_write),
            ..rest
        },
    );
    if new_tokens == Tokens::default() || is_counted_by_proxy {
        return Ok(false);
    }
    let tariff =
        Tariff::of(&dir.prices(), model, route.provider == crate::Provider::ANTHROPIC.name).for_sums();
    let item = UsageItem {
        model: crate::sanitize_name(model),
        account: route.account,
        subscription: route.subscription,
        estimated: true,
        unpriced: tariff.is_unpriced,
        extrapolated: tariff.is_extrapolated,
    };
    // A `Slot` is one record in a ledger.
    let slot = Slot {
        item,
        usage: Usage { requests: 0, ..tariff.usage(new_tokens, &Service::default()) },
        unix_ms: unix_ms(),
        reserved: None,
    };
    UsageLedger::open(&runner_dir, TRANSCRIPT_LEDGER)?.append(&slot)?.sync().map(|()| true)
}
