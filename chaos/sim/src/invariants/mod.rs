//! The invariants, one file each, checked at every committed entry and every process start. The truth about processes comes from the
//! machines, not from reports.

mod i01_fenced_is_dead;
mod i02_launches_stay;
mod i03_quota;
mod i04_capacity;
mod i05_forward;
mod i09_token_admits_one;
mod i10_removed_is_silent;
pub(super) mod i12_same_everywhere;
mod i15_audit_chain;
mod i17_one_exit;
mod i19_work_goes_on;
pub(super) mod i20_heard;
mod i21_done;
mod model_rules;
mod p02_started_once;
mod p04_time;
mod p07_fence_or_grant;
mod p25_launched_once;
mod quiet;

use std::collections::{BTreeMap, BTreeSet};

use stratavore_agent::epoch::RunnerKey;
use stratavore_model::command::RedeemToken;
use stratavore_model::{
    Changes, Command, Entry, Epoch, EventKind, Outcome, ProjectName, Reply, RowKey, RunnerId, RunnerRecord,
    RunnerState, State,
};
use stratavore_node::sans_io::RenewalReply;
use uuid::Uuid;

use super::clock::Ns;
use super::forgotten::FORGOTTEN;
use super::world::World;

/// The checks made for every seed, as the page of `sim` lists them.
pub(super) const ASKED: &[(&str, &str)] = &[
    ("I1", "no process of a runner outlives its fence, its end or its replacement (P7, P8, P10)"),
    ("I2", "a launch that was acknowledged is never forgotten"),
    ("I3", "no project has more runners than its quota, at any committed entry"),
    ("I4", "no host gets more than it has room for, or anything while it takes nothing"),
    ("I5", "a runner's states and epochs only go forward, and no epoch is executed twice (P2, P15)"),
    ("I9", "a join token admits one machine"),
    ("I10", "a removed host acts no more, and nobody serves it (P18)"),
    ("I12", "all nodes have the same state at the same index (P24)"),
    ("I15", "the audit chain verifies"),
    ("I16", "once all is healed the cluster heals: what is wanted is what runs, and nothing else does"),
    ("I17", "an exit status is observed once, and is the true one"),
    ("I19", "restartable work stays ended only by its command or by a person, and then it does (P9)"),
    ("I20", "people are heard, whatever their clocks and those of nodes and hosts show"),
    ("I21", "what somebody was told is done is done: every cure works"),
    ("P4", "one wrong clock does not drive the cluster's time ahead"),
    ("P1", "no host leaves nodes that serve it for a later incarnation"),
    ("P7", "no leader grants a lease while it fences"),
    ("P25", "a request that is asked again is not carried out again"),
    ("log", "no loop answers its own entries, and the model's own rules hold"),
];

/// One committed entry, with the state before it; the state after it is the world's mirror.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) index: u64,
    pub(super) before: &'a State,
    pub(super) entry: &'a Entry,
    pub(super) outcome: &'a Outcome,
    pub(super) changes: &'a Changes,
}

/// What was found broken.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Broken {
    /// The invariant or rule, as the protocol numbers it.
    pub rule: &'static str,
    /// What happened.
    pub what: String,
    /// When, in ns of true time.
    pub at: Ns,
}

/// How an epoch ended, as the state has it.
#[derive(Debug, Clone, PartialEq, Eq)]
struct End {
    state: RunnerState,
    code: Option<i32>,
    signal: Option<i32>,
    settled: bool,
}

/// What the checks remember.
#[derive(Debug, Default)]
pub(super) struct Watched {
    pub(super) broken: Option<Broken>,
    pub(super) founded_at: u64,
    /// The highest there was.
    pub(super) incarnation: u64,
    /// P2: how often the command of an epoch was executed.
    executed: BTreeMap<RunnerKey, u32>,
    ends: BTreeMap<(RunnerId, Epoch), End>,
    newest: BTreeMap<RunnerId, Epoch>,
    /// P18: epochs that an operator abandoned with their host; these runners may restart although they may still be running there.
    pub(super) given_up: BTreeSet<(RunnerId, Epoch)>,
    /// I19: runners that a person has killed and that have not been restarted since.
    killed: BTreeSet<RunnerId>,
    /// P25: at which index each request launched.
    launched: BTreeMap<Uuid, u64>,
    /// When the cluster's time last jumped.
    pub(super) jumped_at: Option<Ns>,
    /// I3: projects in which hosts have shown more than their quota since it was set.
    overfull: BTreeSet<ProjectName>,
    /// The present span of time, and the entries in it.
    pub(super) span: (Ns, u32),
    /// How often each kind of fault happened, and each kind of event.
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) tally: BTreeMap<&'static str, u64>,
    /// Entries since the whole state was checked.
    unasked: u32,
}

impl Watched {
    /// Commands executed.
    pub(super) fn starts(&self) -> u64 {
        self.executed.values().map(|times| u64::from(*times)).sum()
    }

    /// After a restore, forgets everything that came after the backup.
    pub(super) fn forget(&mut self) {
        self.ends.clear();
        self.newest.clear();
        self.killed.clear();
        self.launched.clear();
    }
}

/// One runner in one step.
struct Pair<'a> {
    id: RunnerId,
    before: Option<&'a RunnerRecord>,
    after: Option<&'a RunnerRecord>,
}

type Found = Vec<(&'static str, String)>;

impl World {
    /// Something does not hold: the world stops here.
    pub(super) fn broken(&mut self, rule: &'static str, what: String) {
        let at = self.now;
        self.note(|| format!("{rule} IS BROKEN: {what}"));
        self.watched.broken.get_or_insert(Broken { rule, what, at });
    }

    /// Ends the world with the first violation found.
    fn say(&mut self, found: Found) {
        if let Some((rule, what)) = found.into_iter().next() {
            self.broken(rule, what);
        }
    }

    /// Checks everything that one entry can break.
    pub(super) fn check_step(&mut self, step: &Step<'_>) {
        if let Some(what) = quiet::check(&mut self.watched.span, self.now, step) {
            return self.broken("quiet", what);
        }
        let recovers = matches!(step.entry.command, Command::RaiseIncarnation(_));
        if recovers || p04_time::has_jumped(self, step) {
            self.watched.jumped_at = Some(self.now);
        }
        if step.outcome.reply.rejected().is_some() && step.outcome.events.is_empty() {
            self.refuse_acts_of_the_removed(step);
            return;
        }
        let mut found = Found::new();
        for (key, _) in step.changes.row_refs() {
            let RowKey::Runner(id) = key else { continue };
            let pair = Pair { id: *id, before: step.before.runner(*id), after: self.log.mirror.runner(*id) };
            // A runner that a recovery recalls is not declared dead: its host may list it.
            if !matches!(step.entry.command, Command::RaiseIncarnation(_)) {
                i01_fenced_is_dead::check(self, &pair, &mut found);
            }
            i02_launches_stay::check(self, step, &pair, &mut found);
            i04_capacity::check(self, step, &pair, &mut found);
            i05_forward::check(&self.watched, &pair, &mut found);
            i17_one_exit::check(self, &pair, &mut found);
            i19_work_goes_on::check(self, step, &pair, &mut found);
            p25_launched_once::check(self, step, &pair, &mut found);
        }
        i03_quota::check(self, step, &mut found);
        i03_quota::note_listed(&self.log.mirror, step, &mut self.watched.overfull);
        i21_done::check(step, &self.log.mirror, &mut found);
        p04_time::check(self, step, &mut found);
        i15_audit_chain::check(step, &self.log.mirror, &mut found);
        self.remember(step);
        self.refuse_acts_of_the_removed(step);
        let whole = self.watched.unasked == 0;
        self.watched.unasked = (self.watched.unasked + 1) % 32;
        model_rules::check(self, step, whole, &mut found);
        self.say(found);
    }

    fn refuse_acts_of_the_removed(&mut self, step: &Step<'_>) {
        let mut found = Found::new();
        i10_removed_is_silent::check(step, &mut found);
        self.say(found);
    }

    fn remember(&mut self, step: &Step<'_>) {
        for (key, _) in step.changes.row_refs() {
            let RowKey::Runner(id) = key else { continue };
            let launched = p25_launched_once::launches(step, *id);
            if let Some(request) = self.clients.asked.get(id).filter(|_| launched) {
                self.watched.launched.entry(*request).or_insert(step.index);
            }
            match i19_work_goes_on::word_given(step, *id) {
                Some(i19_work_goes_on::Said::End) => _ = self.watched.killed.insert(*id),
                Some(i19_work_goes_on::Said::Start) => _ = self.watched.killed.remove(id),
                None => {}
            }
            let waited = step.before.runner(*id).is_some_and(|before| before.state == RunnerState::Pending);
            if waited && self.log.mirror.runner(*id).is_some_and(|after| after.state.is_placed()) {
                self.forgive_unheard(*id);
            }
            let Some(after) = self.log.mirror.runner(*id) else {
                // I2 has checked that it was due.
                self.clients.promised.retain(|promised| promised != id);
                continue;
            };
            if let Some(last) = after.earlier.last().filter(|last| i01_fenced_is_dead::is_word_given(last)) {
                self.watched.given_up.insert((*id, last.epoch));
            }
            let Some(epoch) = after.epoch else { continue };
            let newest = self.watched.newest.entry(*id).or_insert(epoch);
            *newest = (*newest).max(epoch);
            if after.state.is_ended() {
                let exit = after.exit.as_deref();
                let end = End {
                    state: after.state,
                    code: exit.and_then(|exit| exit.code),
                    signal: exit.and_then(|exit| exit.signal),
                    settled: after.settled,
                };
                self.watched.ends.insert((*id, epoch), end);
                if i01_fenced_is_dead::is_given_up(&self.log.mirror, step.before.runner(*id), after) {
                    self.watched.given_up.insert((*id, epoch));
                }
            }
        }
    }

    /// Whom a node serves.
    pub(super) fn check_served(&mut self, node: usize) {
        let mut found = Found::new();
        i10_removed_is_silent::check_served(self, node, &mut found);
        self.say(found);
    }

    /// A command is executed on a machine.
    pub(super) fn check_start(&mut self, machine: usize, key: &RunnerKey) {
        let mut found = Found::new();
        let times = self.watched.executed.entry(key.clone()).or_insert(0);
        *times += 1;
        p02_started_once::check(*times, key, &mut found);
        i01_fenced_is_dead::check_start(self, machine, key, &mut found);
        self.say(found);
    }

    /// The leader appends an entry.
    pub(super) fn check_written(&mut self, entry: &Entry) {
        let mut found = Found::new();
        if let Some(leader) = self.log.leader {
            p04_time::check_written(self, leader, entry, &mut found);
        }
        self.say(found);
    }

    /// Somebody was refused.
    pub(super) fn check_refused(&mut self, refusal: &i20_heard::Refusal<'_>) {
        let mut found = Found::new();
        i20_heard::check(self, refusal, &mut found);
        self.say(found);
    }

    /// A machine was told that it has joined.
    pub(super) fn check_joined(&mut self, redeem: &RedeemToken) {
        let mut found = Found::new();
        i09_token_admits_one::check(&mut self.clients.joined, redeem, &mut found);
        self.say(found);
    }

    /// A user was told which runners were launched.
    pub(super) fn check_launched(&mut self, request: Uuid, runners: &[RunnerId]) {
        let mut found = Found::new();
        p25_launched_once::check_answer(&mut self.clients.launched, request, runners, &mut found);
        self.say(found);
    }

    /// A leader answers a renewal.
    pub(super) fn check_word(&mut self, node: usize, word: &RenewalReply) {
        let mut found = Found::new();
        if let RenewalReply::Grant(grant) = word {
            p07_fence_or_grant::check(self, node, grant, &mut found);
            *self.watched.tally.entry("host.paused").or_insert(0) += u64::from(grant.idle_renew_ms > 0);
        }
        self.say(found);
    }

    /// What everybody was promised, at the end.
    pub(super) fn check_promises(&mut self) {
        let mut found = Found::new();
        i02_launches_stay::check_promised(self, &mut found);
        i20_heard::check_answered(self, &mut found);
        i21_done::check_time(self, &mut found);
        model_rules::check_whole(self, &mut found);
        self.say(found);
    }

    /// An entry in the words of the product.
    pub(super) fn tell_entry(&mut self, index: u64, entry: &Entry, outcome: &Outcome) {
        for event in &outcome.events {
            *self.watched.tally.entry(event.kind.as_str()).or_insert(0) += 1;
        }
        if matches!((&entry.command, &outcome.reply), (Command::NoteForgotten(_), Reply::Host(_))) {
            *self.watched.tally.entry(FORGOTTEN).or_insert(0) += 1;
        }
        if !self.story.is_told() {
            return;
        }
        if let Some(code) = outcome.reply.rejected().map(|rejected| rejected.code.as_str()) {
            let name = entry.command.name();
            return self.note(|| format!("{index}: {name} of {} is refused: {code}", entry.actor));
        }
        let quiet = |kind| matches!(kind, EventKind::TokenCreated | EventKind::ProjectCreated);
        for event in outcome.events.iter().filter(|event| !quiet(event.kind)) {
            let host = event.host.and_then(|id| self.log.mirror.host(id));
            let words = [
                event.runner.map(|id| id.to_string()).unwrap_or_default(),
                event.epoch.map(|epoch| epoch.to_string()).unwrap_or_default(),
                host.map(|host| host.name.to_string()).unwrap_or_default(),
                event.reason.clone(),
            ];
            let said: Vec<String> = words.into_iter().filter(|word| !word.is_empty()).collect();
            self.note(|| format!("{index}: {} {}", event.kind.as_str(), said.join(" ")));
        }
    }
}
