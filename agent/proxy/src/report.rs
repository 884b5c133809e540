//! The agent's side of the model proxy: builds a usage report for the cluster from a runner's files, and stores the reply as the
//! runner's terms. The terms hold its grants, the parts of a budget that the host may spend without asking. The usage comes from
//! ledgers, the files that record each request. All calls block.

use std::io;
use std::path::PathBuf;

use stratavore_proto::v1::{Cost, GrantAsk, RateLimit, SpendingTerms, Usage, UsageItem, UsageReport};

use crate::files::{self, LIMITS, Limits, TERMS, Terms, Waiting};
use crate::ledger::{Ledger, Slot, Tally};
use crate::usage::{Tokens, price_of};
use crate::{Clocks, Dir, Route, unix_ms};

/// The name of the ledger in which the agent records usage estimated from transcripts.
const TRANSCRIPT: &str = "transcript";
/// A grant's expiry differs a little with each reply. A change below this is not worth rewriting the file.
const JITTER_MS: u64 = 1000;
/// A host's clock may run slow by one part in this many (rule P5 in docs/protocol.md), so grants are shortened accordingly. Over
/// a day without contact that is a quarter of an hour.
const SLOW_BY_ONE_IN: u64 = 100;

/// Builds the reports for one runner. The totals come from files, so a restarted agent reports the same totals.
#[derive(Debug)]
pub struct Reporter {
    path: PathBuf,
    route: Route,
    clocks: Clocks,
    tally: Tally,
    /// The provider's rate limits that the cluster has already received.
    reported_limits: Limits,
    sent: Sent,
}

/// The values on which the last report was based.
#[derive(Debug, Default)]
struct Sent {
    at_ms: u64,
    spent: Cost,
    ticket: u64,
    limits: Limits,
    closed: bool,
}

impl Reporter {
    pub fn new(dir: &Dir, runner: &str) -> Option<Self> {
        Self::with_clocks(dir, runner, Clocks::SYSTEM)
    }

    pub fn with_clocks(dir: &Dir, runner: &str, clocks: Clocks) -> Option<Self> {
        let (tally, reported_limits, sent) = Default::default();
        let route = dir.route(runner).filter(Route::is_metered)?;
        Some(Self { path: dir.of(runner), route, clocks, tally, reported_limits, sent })
    }

    /// Whether a request has begun to wait since the last report.
    pub fn is_urgent(&self) -> bool {
        files::waiting(&self.path, (self.clocks.boot_ms)())
            .is_some_and(|waiting| waiting.ticket != self.sent.ticket)
    }

    /// Whether the grants should be returned to the cluster, either in exchange for new ones or permanently.
    fn would_return(&self, terms: &Terms, waiting: &Waiting, now: u64) -> bool {
        let is_recalled = || terms.given.allowances.iter().any(|allowance| allowance.recalled);
        match waiting.need {
            Some(need) => !terms.covers(self.tally.taken(), need, now),
            None => (self.tally.running().is_none() && is_recalled()) || !terms.given.refusal.is_empty(),
        }
    }

    /// Builds the next report. Grants that the report returns are unusable from here on. Never waits for the proxy: while the
    /// proxy is admitting a request, the grants are kept.
    pub fn report(&mut self, has_ended: bool) -> io::Result<UsageReport> {
        self.tally.refresh(&self.path, true)?;
        let (terms, now): (Terms, _) = (files::read(&self.path.join(TERMS))?, (self.clocks.boot_ms)());
        let (waiting, revision) = (files::waiting(&self.path, now).unwrap_or_default(), terms.given.revision);
        let (mut asks, mut ticket) = (terms.returned, waiting.ticket);
        if !asks && self.would_return(&terms, &waiting, now) {
            if let Some(lock) = files::try_lock(&self.path)? {
                files::write(&self.path.join(TERMS), &Terms { returned: true, ..terms })?;
                drop(lock);
                // Read again, to include the requests admitted just before the lock was taken.
                self.tally.refresh(&self.path, true)?;
                asks = true;
            } else {
                ticket = self.sent.ticket;
            }
        }
        let running = self.tally.running();
        let ask = asks.then_some(GrantAsk { revision, running, next: waiting.need });
        let limits: Limits = files::read(&self.path.join(LIMITS))?;
        // Limits older than a minute are skipped, since their times may be from another boot.
        let is_new = |limit: &&RateLimit| {
            !self.reported_limits.all.contains(limit) && now.abs_diff(limit.seen_ms) < 60_000
        };
        let report = UsageReport {
            session: self.route.session.clone(),
            epoch: Some(self.route.epoch),
            project: self.route.project.clone(),
            account: self.route.account.clone(),
            totals: self.tally.totals((self.clocks.unix_ms)()),
            unproxied: self.tally.names().any(|name| name == TRANSCRIPT),
            ask,
            limits: limits.all.iter().filter(is_new).map(|limit| from_now(limit.clone(), now)).collect(),
            closed: has_ended && running.is_none(),
        };
        self.sent = Sent { at_ms: now, spent: self.tally.spent(), ticket, limits, closed: report.closed };
        Ok(report)
    }

    /// Applies the reply to the last report. After the closing report the runner's files are removed.
    pub fn accept(&mut self, mut given: SpendingTerms) -> io::Result<()> {
        if self.sent.closed {
            return std::fs::remove_dir_all(&self.path);
        }
        if !given.known {
            return Ok(());
        }
        self.reported_limits = self.sent.limits.clone();
        let (before, Sent { at_ms, spent, ticket, .. }): (Terms, _) =
            (files::read(&self.path.join(TERMS))?, &self.sent);
        // A grant's duration counts from when the report was made, and a wait from when the reply came, so delays err on the safe
        // side.
        for allowance in &mut given.allowances {
            allowance.amount =
                allowance.amount.saturating_add(if allowance.usd { spent.micro_usd } else { spent.tokens });
            allowance.until_ms = without_jitter(
                at_ms.saturating_add(allowance.until_ms - allowance.until_ms.div_ceil(SLOW_BY_ONE_IN)),
                before.given.allowances.iter().map(|it| it.until_ms),
            );
        }
        for wait in &mut given.waits {
            wait.until_ms = (self.clocks.boot_ms)().saturating_add(wait.until_ms);
        }
        let terms = Terms { given, returned: false, ticket: *ticket };
        if terms == before { Ok(()) } else { files::write(&self.path.join(TERMS), &terms) }
    }
}

/// Returns a time from `before` that is within `JITTER_MS` of `time`, or else `time`.
fn without_jitter(time: u64, mut before: impl Iterator<Item = u64>) -> u64 {
    before.find(|old| old.abs_diff(time) < JITTER_MS).unwrap_or(time)
}

/// Converts times since boot to durations from `now`.
fn from_now(mut limit: RateLimit, now: u64) -> RateLimit {
    limit.until_ms = limit.until_ms.saturating_sub(now);
    for window in limit.windows.iter_mut().filter(|window| window.resets_ms != 0) {
        window.resets_ms = window.resets_ms.saturating_sub(now).max(1);
    }
    limit
}

/// Records the usage that a session's transcripts have gained, unless its requests go through the proxy. The first call for a
/// runner only stores the baseline: the usage that the transcripts had before the runner started.
pub fn estimate(dir: &Dir, runner: &str, model: &str, transcripts: Usage) -> io::Result<()> {
    let Some(route) = dir.route(runner).filter(Route::is_metered) else { return Ok(()) };
    let (path, mut tally) = (dir.of(runner), Tally::default());
    let baseline = path.join("baseline");
    if !baseline.try_exists()? {
        return stratavore_settings::write::replace_private(
            &baseline,
            &prost::Message::encode_to_vec(&transcripts),
        );
    }
    tally.refresh(&path, false)?;
    let known = tally.totals(0).into_iter().filter_map(|total| total.usage).chain([files::read(&baseline)?]);
    let Usage { input, output, cache_read, .. } = transcripts;
    let more = known.fold(Tokens { input, output, cache_read, ..Tokens::default() }, |rest, known| Tokens {
        input: rest.input.saturating_sub(known.input),
        output: rest.output.saturating_sub(known.output),
        cache_read: rest.cache_read.saturating_sub(known.cache_read),
        ..rest
    });
    if more == Tokens::default() || tally.names().any(|name| name != TRANSCRIPT) {
        return Ok(());
    }
    let price = price_of(&dir.prices(), model);
    let item = UsageItem {
        model: crate::name(model),
        account: route.account,
        subscription: route.subscription,
        estimated: true,
        unpriced: price.is_none(),
    };
    let slot =
        Slot { item, usage: Usage { requests: 0, ..more.priced(price) }, unix_ms: unix_ms(), running: None };
    Ledger::open(&path, TRANSCRIPT)?.append(&slot)?.sync()
}
