//! Decides whether the model proxy can send a runner's request to the provider of an AI model now.
//!
//! A request waits while the provider's rate limit lasts. It also waits until a grant covers it. The host agent gets the grants
//! from the cluster, and writes them to the runner's `terms` file, where they are named `allowances`.
//!
//! An admitted request gets a record, a `Slot`, in the *ledger*: the file that says what each request has cost. Each process of
//! the proxy writes its own ledger for each runner.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use stratavore_adapter::provider_error::ProviderError;
use stratavore_proto::v1::{RateLimit, Usage, UsageItem};

use crate::files::{self, LIMITS, Limits, TERMS, Terms, WAITING, WAITING_RENEW_MS, Waiting};
use crate::ledger::{Position, Slot, Tally, UsageLedger};
use crate::price::{FAST, Service, Tariff};
use crate::usage::{Counter, Tokens, cost};
use crate::{Clocks, Dir, Life, RUNNER_ENDED_MESSAGE, ReadLife, Route, random_bytes};

/// The most models whose rate limits are remembered for one runner.
const LIMITS_MAX: usize = 16;
/// While an answer streams, the ledger lags by fewer output tokens than this.
const UNWRITTEN_TOKENS_MAX: u64 = 32;
const UNCOUNTED_MESSAGE: &str = "the request was not sent, because a budget applies and the cost of such a request cannot be \
    counted; batch, background, image and audio requests need a run without a budget or cost limit";

/// The state that one process of the proxy keeps for a runner.
#[derive(Debug)]
pub struct RunnerContext {
    pub(crate) name: String,
    /// The provider accounts and URLs that the runner uses.
    pub(crate) route: Route,
    /// The runner's directory, inside the proxy's directory `dir`.
    pub(crate) path: PathBuf,
    dir: Dir,
    read_life: ReadLife,
    clocks: Clocks,
    /// This process's ledger, and the sums over all ledgers of the runner. Locked on blocking threads only.
    accounting: Mutex<(Option<UsageLedger>, Tally)>,
    /// The current content of the file `waiting`, which tells the host agent that a request is waiting.
    published_waiting: Mutex<Option<Waiting>>,
    /// Whether the file `error` might exist. An earlier process of the proxy can have left one.
    has_error: Mutex<bool>,
}

/// A request, from its arrival until the provider has accepted it.
#[derive(Debug)]
pub struct PendingRequest {
    pub runner: Arc<RunnerContext>,
    /// Identifies the request. The files `waiting` and `terms` store this number in their field `request_number`.
    pub number: u64,
    /// The model and the provider account to which the cost is charged.
    pub item: UsageItem,
    /// The number of input tokens, estimated from the size of the request.
    pub estimate: Tokens,
    /// The most output tokens that the response can have.
    pub output_max: u64,
    /// Whether it uses Anthropic's API, and not OpenAI's.
    pub speaks_anthropic: bool,
    /// Whether it asks for fast mode, to which the account's ordinary rate limits do not apply.
    pub is_fast: bool,
}

#[derive(Debug)]
pub enum AdmitDecision {
    Admitted(Box<LedgerEntry>),
    /// The provider's rate limit lasts until this time, in milliseconds since boot.
    Throttled(u64),
    /// No grant covers the request. It must wait for one.
    AwaitsGrant,
    Refused(String),
}

/// What happens to a request whose cost cannot be counted.
#[derive(Debug)]
pub(crate) enum UncountedDecision {
    Admitted,
    /// It is not known yet whether a budget applies.
    AwaitsTerms,
    Refused(&'static str),
}

impl RunnerContext {
    pub fn load(dir: &Dir, name: &str, read_life: ReadLife, clocks: Clocks) -> Option<Self> {
        Some(Self {
            name: name.into(),
            route: dir.route(name)?,
            path: dir.runner_dir(name),
            dir: dir.clone(),
            read_life,
            clocks,
            accounting: Mutex::default(),
            published_waiting: Mutex::default(),
            has_error: Mutex::new(true),
        })
    }

    /// Stores or removes the last error of the conversation. Without the file, the coding agent's summary is used.
    pub(crate) fn set_error(&self, error: Option<&ProviderError>) {
        let mut has_error = self.has_error.lock();
        let path = self.path.join(files::ERROR);
        let json = error.and_then(|error| serde_json::to_string(error).ok());
        let is_stored = json.is_some_and(|json| files::write(&path, &json).is_ok());
        if std::mem::replace(&mut *has_error, is_stored) && !is_stored {
            std::fs::remove_file(path).ok();
        }
    }

    pub(crate) fn take_error(&self) -> Option<ProviderError> {
        let error = self.dir.last_error(&self.name);
        self.set_error(None);
        error
    }

    /// Saves a rate limit that the provider has reported, so that the host agent and the next process of the proxy know it.
    pub(crate) fn save_limit(&self, mut limit: RateLimit) -> io::Result<()> {
        let (_lock, path) = (files::lock(&self.path)?, self.path.join(LIMITS));
        let Limits { mut all } = files::read(&path)?;
        if let Some(index) =
            all.iter().position(|old| old.account == limit.account && old.model == limit.model)
        {
            limit.until_ms = limit.until_ms.max(all.remove(index).until_ms);
        }
        all.insert(0, limit);
        all.truncate(LIMITS_MAX);
        files::write(&path, &Limits { all })
    }
}

impl PendingRequest {
    /// Checks the request against rate limits and grants, and records it in the ledger if it is admitted. `not_before` is the end
    /// of a rate limit that this process already knows, in milliseconds since boot.
    ///
    /// This function blocks on file I/O. The caller must sync the returned ledger entry to disk.
    pub fn admit(&self, not_before: u64) -> io::Result<AdmitDecision> {
        let RunnerContext { name, path, dir, read_life, clocks, accounting, .. } = &*self.runner;
        let Clocks { boot_ms, unix_ms } = clocks;
        // Nothing is sent for a runner that has ended, however long the request has waited (rule S8 in docs/internals/protocol.md).
        if read_life(dir, name) == Life::Over {
            return Ok(AdmitDecision::Refused(RUNNER_ENDED_MESSAGE.into()));
        }
        let (mut accounting, _lock) = (accounting.lock(), files::lock(path)?);
        if self.ask_for_terms()? {
            return Ok(AdmitDecision::AwaitsGrant);
        }
        let (terms, limits): (Terms, Limits) =
            (files::read(&path.join(TERMS))?, files::read(&path.join(LIMITS))?);
        // `limits` holds the rate limits that this runner has hit, and `waits` holds those that the cluster knows of.
        let rate_limits = limits.all.iter().chain(&terms.from_cluster.waits);
        let applicable = rate_limits.filter(|limit| {
            !self.is_fast && limit.account == self.item.account && limit.model == self.item.model
        });
        let (until_ms, now) = (applicable.map(|limit| limit.until_ms).fold(not_before, u64::max), boot_ms());
        if now < until_ms {
            self.publish_waiting(Waiting { until_ms, ..Waiting::default() }, now)?;
            return Ok(AdmitDecision::Throttled(until_ms));
        }
        let tariff = Tariff::of(&dir.prices(), &self.item.model, self.speaks_anthropic);
        let speed = if self.is_fast { FAST } else { "" };
        let service = Service { tiers: [speed, "", ""].map(Into::into), web_searches: 0 };
        let (usage, (ledger, tally)) = (tariff.usage(self.estimate, &service), &mut *accounting);
        if !terms.from_cluster.allowances.is_empty() {
            let sync_to_disk = false;
            tally.refresh(path, sync_to_disk)?;
        }
        let needed = cost(&self.item, usage);
        if !terms.covers(tally.spent_and_reserved(), needed, now) {
            // `stop` is set if the cluster has refused a grant and the request must fail instead of waiting. That applies only to
            // the request that `terms.request_number` names. Any other request waits for its own answer from the cluster.
            if terms.from_cluster.stop && terms.request_number == self.number {
                return Ok(AdmitDecision::Refused(terms.from_cluster.refusal));
            }
            // Without `stop`, a refusal means that the request keeps waiting. Its text is then published as the reason.
            let refusal = if terms.from_cluster.stop { String::new() } else { terms.from_cluster.refusal };
            self.publish_waiting(Waiting { need: Some(needed), refusal, ..Waiting::default() }, now)?;
            return Ok(AdmitDecision::AwaitsGrant);
        }
        // The check above used only the estimate, so this request might overshoot the grant. The slot therefore reserves the most
        // that the request can cost. Concurrent requests count that reservation, so at most one request of this runner can
        // overshoot.
        let max_cost =
            cost(&self.item, tariff.usage(Tokens { output: self.output_max, ..self.estimate }, &service));
        let item = UsageItem {
            estimated: true,
            unpriced: tariff.is_unpriced,
            extrapolated: tariff.is_extrapolated,
            ..self.item.clone()
        };
        let slot = Slot { item, usage, unix_ms: unix_ms(), reserved: Some(max_cost) };
        let ledger = match ledger {
            Some(ledger) => ledger,
            None => {
                ledger.insert(UsageLedger::open(path, &format!("{:x}", u64::from_le_bytes(random_bytes()?)))?)
            }
        };
        let entry = LedgerEntry {
            position: ledger.append(&slot)?,
            ledger: ledger.clone(),
            dir: dir.clone(),
            speaks_anthropic: self.speaks_anthropic,
            slot,
            tariff,
            counter: None,
        };
        if self.runner.published_waiting.lock().as_ref().is_none_or(|waiting| waiting.usage_limit.is_none()) {
            self.clear_waiting();
        }
        Ok(AdmitDecision::Admitted(Box::new(entry)))
    }

    /// Refuses the request if any budget would have to count it. This function blocks on file I/O.
    pub(crate) fn admit_uncounted(&self) -> io::Result<UncountedDecision> {
        if self.ask_for_terms()? {
            return Ok(UncountedDecision::AwaitsTerms);
        }
        self.clear_waiting();
        let terms: Terms = files::read(&self.runner.path.join(TERMS))?;
        // A subscription's usage costs no dollars.
        let is_bound =
            terms.from_cluster.allowances.iter().any(|allowance| !(allowance.usd && self.item.subscription));
        Ok(if is_bound { UncountedDecision::Refused(UNCOUNTED_MESSAGE) } else { UncountedDecision::Admitted })
    }

    /// The cluster hears of a command that is no session only at its first request, and then says which budgets bind it. Returns
    /// whether the request must wait for that.
    fn ask_for_terms(&self) -> io::Result<bool> {
        let RunnerContext { route, path, clocks, .. } = &*self.runner;
        let must_wait = route.payer.is_some() && !path.join(TERMS).try_exists()?;
        if must_wait {
            self.publish_waiting(Waiting::default(), (clocks.boot_ms)())?;
        }
        Ok(must_wait)
    }

    /// Tells the host agent that this request waits for a usage limit that ends at `until_ms`.
    pub(crate) fn publish_usage_limit(&self, until_ms: u64, message: String) -> io::Result<()> {
        let waiting = Waiting { until_ms, usage_limit: Some(message), ..Waiting::default() };
        self.publish_waiting(waiting, (self.runner.clocks.boot_ms)())
    }

    /// Tells the host agent, through the file `waiting`, that this request waits. The file names one request at a time. A request
    /// that needs a grant takes priority over one that waits for a rate limit, since the host agent must ask the cluster for the
    /// grant.
    fn publish_waiting(&self, waiting: Waiting, now: u64) -> io::Result<()> {
        let (mut published_waiting, mut new) =
            (self.runner.published_waiting.lock(), Waiting { request_number: self.number, ..waiting });
        if let Some(old) = &*published_waiting {
            new.written_ms = old.written_ms;
            // A probe may need a new grant, which does not end the wait for the limit.
            if old.usage_limit.is_some() && new.need.is_some() && new.refusal.is_empty() {
                new.until_ms = old.until_ms;
                new.usage_limit.clone_from(&old.usage_limit);
            }
            let must_yield =
                old.request_number != new.request_number && (old.need.is_some() || new.need.is_none());
            // Even an unchanged file is rewritten every `WAITING_RENEW_MS`, because the host agent ignores an old file.
            if must_yield || (*old == new && now < old.written_ms + WAITING_RENEW_MS) {
                return Ok(());
            }
        }
        files::write(
            &self.runner.path.join(WAITING),
            published_waiting.insert(Waiting { written_ms: now, ..new }),
        )
    }

    /// Removes the file `waiting` if it names this request.
    pub(crate) fn clear_waiting(&self) {
        let mut published_waiting = self.runner.published_waiting.lock();
        if published_waiting.take_if(|waiting| waiting.request_number == self.number).is_some() {
            std::fs::remove_file(self.runner.path.join(WAITING)).ok();
        }
    }
}

impl Drop for PendingRequest {
    fn drop(&mut self) {
        self.clear_waiting();
    }
}

/// A request in the ledger. Dropping this value finalizes the record with the usage known by then.
#[derive(Debug)]
pub struct LedgerEntry {
    pub(crate) position: Position,
    ledger: UsageLedger,
    dir: Dir,
    speaks_anthropic: bool,
    slot: Slot,
    tariff: Tariff,
    /// Counts the tokens in the response. While it is `None`, the provider has charged nothing for the request.
    pub counter: Option<Counter>,
}

impl LedgerEntry {
    /// Counts the tokens in the next chunk of the response. `None` marks the end of the response. Returns whether the count is
    /// final.
    pub fn count_chunk(&mut self, chunk: Option<&[u8]>) -> bool {
        let Some(counter) = &mut self.counter else { return true };
        let before = counter.tokens;
        match chunk {
            Some(chunk) => counter.push(chunk),
            None => counter.parse_buffer(),
        }
        let is_final = counter.has_final_event || chunk.is_none();
        // Write the partial count, so that the ledger has a better figure than the estimate if this process is killed.
        let has_streamed = counter.count().0.output >= self.slot.usage.output + UNWRITTEN_TOKENS_MAX;
        if (counter.tokens != before || has_streamed) && !is_final {
            self.write();
        }
        is_final
    }

    fn write(&mut self) {
        (self.slot.usage, self.slot.item.estimated) = match &self.counter {
            Some(counter) => {
                let (tokens, estimated) = counter.count();
                (self.tariff.usage(tokens, &counter.service), estimated)
            }
            None => (Usage::default(), false),
        };
        // If the write fails, the estimate stays in the ledger. The response is still relayed, since it is paid for anyway.
        self.position.write(&self.slot).ok();
    }

    /// Gives the work of other models slots of their own, each at its model's price.
    fn charge_other_models(&mut self) {
        let Some(counter) = &self.counter else { return };
        let priced = |model: &String| {
            let tariff = Tariff::of(&self.dir.prices(), model, self.speaks_anthropic);
            let item = UsageItem {
                model: model.clone(),
                estimated: false,
                unpriced: tariff.is_unpriced,
                extrapolated: tariff.is_extrapolated,
                ..self.slot.item.clone()
            };
            (item, tariff)
        };
        for (model, tokens) in &counter.side_work {
            let (item, tariff) = priced(model.as_ref().unwrap_or(&self.slot.item.model));
            // An advisor answers at standard speed, in the request's region.
            let mut service = Service { web_searches: 0, ..counter.service.clone() };
            if model.is_some() {
                service.tiers[0].clear();
            }
            let usage = Usage { requests: 0, ..tariff.usage(*tokens, &service) };
            self.ledger.append(&Slot { item, usage, unix_ms: self.slot.unix_ms, reserved: None }).ok();
        }
        if let Some(served) = counter.fallback_model.as_ref().map(priced) {
            (self.slot.item, self.tariff) = served;
        }
    }
}

impl Drop for LedgerEntry {
    fn drop(&mut self) {
        self.counter.take_if(|counter| counter.has_failed);
        self.charge_other_models();
        self.slot.reserved = None;
        self.write();
    }
}
