//! Decides whether a runner's model request may be sent now. A request waits while the provider's rate limit lasts, or until the
//! host has a grant for it: a part of a budget that the host may spend without asking the cluster. The agent writes the grants to
//! the runner's `terms` file. An admitted request gets a slot in the ledger, the file that records what each request has cost.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use stratavore_proto::v1::{Price, RateLimit, Usage, UsageItem};

use crate::files::{self, LIMITS, Limits, TERMS, Terms, WAITING, WAITING_RENEW_MS, Waiting};
use crate::ledger::{Ledger, Position, Slot, Tally};
use crate::usage::{Counter, Tokens, cost, price_of};
use crate::{Clocks, Dir, ENDED, IsOver, Route, locked, random};

/// The most models whose rate limits are remembered for one runner.
const LIMITS_MAX: usize = 16;

/// The state that one process of the proxy keeps for a runner.
#[derive(Debug)]
pub struct Runner {
    pub(crate) name: String,
    pub(crate) route: Route,
    pub(crate) path: PathBuf,
    dir: Dir,
    is_over: IsOver,
    clocks: Clocks,
    /// This process's ledger, and the sums over all ledgers of the runner. Locked on blocking threads only.
    accounting: Mutex<(Option<Ledger>, Tally)>,
    /// The current content of the file `waiting`, which tells the agent that a request is waiting.
    shown: Mutex<Option<Waiting>>,
}

/// A request, from its arrival until the provider has accepted it.
#[derive(Debug)]
pub struct Ticket {
    pub runner: Arc<Runner>,
    pub number: u64,
    pub item: UsageItem,
    pub estimate: Tokens,
    pub output_max: u64,
}

#[derive(Debug)]
pub enum AdmitDecision {
    Go(Box<Entry>),
    /// The provider's rate limit lasts until this time, in milliseconds since boot.
    Throttled(u64),
    /// No grant covers the request. It must wait for one.
    Parked,
    Refused(String),
}

impl Runner {
    pub fn load(dir: &Dir, name: &str, is_over: IsOver, clocks: Clocks) -> Option<Self> {
        Some(Self {
            name: name.into(),
            route: dir.route(name)?,
            path: dir.of(name),
            dir: dir.clone(),
            is_over,
            clocks,
            accounting: Mutex::default(),
            shown: Mutex::default(),
        })
    }

    /// Saves a rate limit that the provider has reported, for the agent and for the next process of the proxy.
    pub(crate) fn save_limit(&self, mut limit: RateLimit) -> io::Result<()> {
        let (_lock, path) = (files::lock(&self.path)?, self.path.join(LIMITS));
        let Limits { mut all } = files::read(&path)?;
        if let Some(at) = all.iter().position(|it| it.account == limit.account && it.model == limit.model) {
            limit.until_ms = limit.until_ms.max(all.remove(at).until_ms);
        }
        all.insert(0, limit);
        all.truncate(LIMITS_MAX);
        files::write(&path, &Limits { all })
    }
}

impl Ticket {
    /// Checks the request against rate limits and grants, and records it in the ledger if it may go. `not_before` is the end of a
    /// rate limit that this process already knows, in milliseconds since boot. Blocks. The caller must sync the entry to disk.
    pub fn admit(&self, not_before: u64) -> io::Result<AdmitDecision> {
        let Runner { name, path, dir, is_over, clocks, accounting, .. } = &*self.runner;
        let Clocks { boot_ms, unix_ms } = clocks;
        // Nothing is sent for a runner that has ended, however long the request has waited (rule S8 in docs/protocol.md).
        if is_over(dir, name) {
            return Ok(AdmitDecision::Refused(ENDED.into()));
        }
        let (mut accounting, _lock) = (locked(accounting), files::lock(path)?);
        let (terms, limits): (Terms, Limits) =
            (files::read(&path.join(TERMS))?, files::read(&path.join(LIMITS))?);
        let waits = limits.all.iter().chain(&terms.given.waits);
        let own = waits.filter(|it| it.account == self.item.account && it.model == self.item.model);
        let (until_ms, now) = (own.map(|it| it.until_ms).fold(not_before, u64::max), boot_ms());
        if now < until_ms {
            self.publish_waiting(Waiting { until_ms, ..Waiting::default() }, now)?;
            return Ok(AdmitDecision::Throttled(until_ms));
        }
        let price = price_of(&dir.prices(), &self.item.model);
        let (usage, (ledger, tally)) = (self.estimate.priced(price), &mut *accounting);
        if !terms.given.allowances.is_empty() {
            tally.refresh(path, false)?;
        }
        let need = cost(&self.item, usage);
        if !terms.covers(tally.taken(), need, now) {
            if terms.given.stop && terms.ticket == self.number {
                return Ok(AdmitDecision::Refused(terms.given.refusal));
            }
            let parked = if terms.given.stop { String::new() } else { terms.given.refusal };
            self.publish_waiting(Waiting { need: Some(need), parked, ..Waiting::default() }, now)?;
            return Ok(AdmitDecision::Parked);
        }
        // Reserve the most that this response can cost, so that only one request per session can exceed the budget.
        let most = cost(&self.item, Tokens { output: self.output_max, ..self.estimate }.priced(price));
        let item = UsageItem { estimated: true, unpriced: price.is_none(), ..self.item.clone() };
        let slot = Slot { item, usage, unix_ms: unix_ms(), running: Some(most) };
        let ledger = match ledger {
            Some(ledger) => ledger,
            None => ledger.insert(Ledger::open(path, &format!("{:x}", u64::from_le_bytes(random()?)))?),
        };
        let entry = Entry { position: ledger.append(&slot)?, slot, price, counter: None };
        self.clear_waiting();
        Ok(AdmitDecision::Go(Box::new(entry)))
    }

    /// Tells the agent, through the file `waiting`, that this request waits. The file names one request at a time. A request that
    /// needs a grant has priority, since the agent must ask for one.
    fn publish_waiting(&self, waiting: Waiting, now: u64) -> io::Result<()> {
        let (mut shown, mut new) = (locked(&self.runner.shown), Waiting { ticket: self.number, ..waiting });
        if let Some(old) = &*shown {
            new.written_ms = old.written_ms;
            let is_behind = old.ticket != new.ticket && (old.need.is_some() || new.need.is_none());
            if is_behind || (*old == new && now < old.written_ms + WAITING_RENEW_MS) {
                return Ok(());
            }
        }
        files::write(&self.runner.path.join(WAITING), shown.insert(Waiting { written_ms: now, ..new }))
    }

    /// Removes the file `waiting` if it names this request.
    fn clear_waiting(&self) {
        let mut shown = locked(&self.runner.shown);
        if shown.take_if(|shown| shown.ticket == self.number).is_some() {
            std::fs::remove_file(self.runner.path.join(WAITING)).ok();
        }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        self.clear_waiting();
    }
}

/// A request in the ledger. Dropping this finalizes it with the usage known by then.
#[derive(Debug)]
pub struct Entry {
    pub(crate) position: Position,
    slot: Slot,
    price: Option<Price>,
    /// `None` while the provider cannot have charged anything.
    pub counter: Option<Counter>,
}

impl Entry {
    /// Feeds the next chunk of the response, or its end; returns whether the count is final.
    pub fn follow(&mut self, chunk: Option<&[u8]>) -> bool {
        let Some(counter) = &mut self.counter else { return true };
        let before = counter.reported;
        match chunk {
            Some(chunk) => counter.push(chunk),
            None => counter.flush(),
        }
        let is_over = counter.is_over || chunk.is_none();
        // Write the partial count, which is better than the estimate if this process is killed.
        if counter.reported != before && !is_over {
            self.write();
        }
        is_over
    }

    fn write(&mut self) {
        (self.slot.usage, self.slot.item.estimated) = match self.counter.as_ref().map(Counter::count) {
            Some((tokens, estimated)) => (tokens.priced(self.price), estimated),
            None => (Usage::default(), false),
        };
        // If the write fails, the estimate stays in the ledger. The response is still relayed, since it is paid for anyway.
        self.position.write(&self.slot).ok();
    }
}

impl Drop for Entry {
    fn drop(&mut self) {
        self.slot.running = None;
        self.write();
    }
}
