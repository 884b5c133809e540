//! The invariants, one file each, checked at every committed entry and every process start. The truth about
//! processes comes from the simulated machines, not from their reports. File names and labels such as I1 and P4
//! are the numbers of rules in docs/internals/protocol.md.

mod exemption;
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
use super::situation::Situation;
use super::world::World;

pub use exemption::Exemption;
use exemption::Found;

/// The checks made for every seed, as the summary lists them.
pub(super) const CHECKED_RULES: &[(&str, &str)] = &[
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
    ("pools", "a pool destroys no work, keeps its limit, leaves no machine behind, and serves what waits"),
    ("log", "no loop answers its own entries, and the model's own rules hold"),
];

/// One committed entry, with the state before it; the state after it is `world.log.mirror`.
#[derive(Debug)]
pub(super) struct Step<'a> {
    pub(super) index: u64,
    pub(super) before: &'a State,
    pub(super) entry: &'a Entry,
    pub(super) outcome: &'a Outcome,
    pub(super) changes: &'a Changes,
}

/// A violated invariant.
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
pub(super) struct CheckState {
    pub(super) broken: Option<Broken>,
    pub(super) founded_at: u64,
    /// The highest incarnation so far. Each restore from a backup raises this number.
    pub(super) incarnation: u64,
    /// How often the command of an epoch was executed (rule P2 in docs/internals/protocol.md).
    executed: BTreeMap<RunnerKey, u32>,
    ends: BTreeMap<(RunnerId, Epoch), End>,
    newest: BTreeMap<RunnerId, Epoch>,
    /// Epochs that the cluster has given up without proof of their end, each with the limit that allows this.
    pub(super) unproven_ends: BTreeMap<(RunnerId, Epoch), Exemption>,
    pub(super) removed_by_operator: BTreeSet<stratavore_model::HostId>,
    pub(super) exemptions: BTreeMap<Exemption, u64>,
    pub(super) situations: BTreeSet<Situation>,
    /// Runners that a person has killed and that have not been restarted since (rule I19).
    killed: BTreeSet<RunnerId>,
    /// The log index at which each request launched its runners (rule P25).
    launched: BTreeMap<Uuid, u64>,
    /// When the cluster's time last jumped.
    pub(super) jumped_at: Option<Ns>,
    /// Projects for which hosts have reported more runners than the quota since it was last set (rule I3).
    overfull: BTreeSet<ProjectName>,
    /// The start of the current time window, and the number of entries committed in it.
    pub(super) span: (Ns, u32),
    /// How often each kind of fault happened, and each kind of event.
    pub(super) faults: BTreeMap<&'static str, u64>,
    pub(super) tally: BTreeMap<&'static str, u64>,
    /// Entries since the whole state was checked.
    since_full_check: u32,
}

impl CheckState {
    /// How many times a runner's command was executed, in total.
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

/// A runner's record before and after one entry.
struct Pair<'a> {
    id: RunnerId,
    before: Option<&'a RunnerRecord>,
    after: Option<&'a RunnerRecord>,
}

impl World {
    /// Records a violation, which stops the simulation.
    pub(super) fn broken(&mut self, rule: &'static str, what: String) {
        let at = self.now;
        self.note(|| format!("{rule} IS BROKEN: {what}"));
        self.checks.broken.get_or_insert(Broken { rule, what, at });
    }

    /// Counts a violation that a known limit allows.
    pub(super) fn exempt(&mut self, exemption: Exemption, what: &str) {
        self.note(|| format!("exempt as {}: {what}", exemption.name()));
        *self.checks.exemptions.entry(exemption).or_insert(0) += 1;
    }

    /// Stops the simulation with the first violation found, if any.
    fn report_first(&mut self, found: Found) {
        found.exempted.iter().for_each(|(exemption, what)| self.exempt(*exemption, what));
        if let Some((rule, what)) = found.broken.into_iter().next() {
            self.broken(rule, what);
        }
    }

    /// Checks everything that one entry can break.
    pub(super) fn check_step(&mut self, step: &Step<'_>) {
        if let Some(what) = quiet::check(&mut self.checks.span, self.now, step) {
            return self.broken("quiet", what);
        }
        self.note_situations(step);
        let recovers = matches!(step.entry.command, Command::RaiseIncarnation(_));
        if recovers || p04_time::has_jumped(self, step) {
            self.checks.jumped_at = Some(self.now);
        }
        if step.outcome.reply.rejected().is_some() && step.outcome.events.is_empty() {
            self.check_removed_hosts(step);
            return;
        }
        let mut found = Found::new();
        for (key, _) in step.changes.row_refs() {
            let RowKey::Runner(id) = key else { continue };
            let pair = Pair { id: *id, before: step.before.runner(*id), after: self.log.mirror.runner(*id) };
            // After a recovery the state of runners is unknown, but they are not declared dead: their hosts may
            // still report them.
            if !matches!(step.entry.command, Command::RaiseIncarnation(_)) {
                if let Some((epoch, exemption)) = i01_fenced_is_dead::unproven_end(self, &pair) {
                    self.checks.unproven_ends.insert((*id, epoch), exemption);
                }
                i01_fenced_is_dead::check(self, &pair, &mut found);
            }
            i02_launches_stay::check(self, step, &pair, &mut found);
            i04_capacity::check(self, step, &pair, &mut found);
            i05_forward::check(&self.checks, &pair, &mut found);
            i17_one_exit::check(self, &pair, &mut found);
            i19_work_goes_on::check(self, step, &pair, &mut found);
            p25_launched_once::check(self, step, &pair, &mut found);
        }
        i03_quota::check(self, step, &mut found);
        i03_quota::note_listed(&self.log.mirror, step, &mut self.checks.overfull);
        i21_done::check(step, &self.log.mirror, &mut found);
        p04_time::check(self, step, &mut found);
        i15_audit_chain::check(step, &self.log.mirror, &mut found);
        self.remember(step);
        self.check_removed_hosts(step);
        let full_check = self.checks.since_full_check == 0;
        self.checks.since_full_check = (self.checks.since_full_check + 1) % 32;
        model_rules::check(self, step, full_check, &mut found);
        self.report_first(found);
    }

    fn check_removed_hosts(&mut self, step: &Step<'_>) {
        let mut found = Found::new();
        i10_removed_is_silent::check(step, &mut found);
        self.report_first(found);
    }

    fn remember(&mut self, step: &Step<'_>) {
        if let (Command::RemoveHost(_), Reply::Host(host)) = (&step.entry.command, &step.outcome.reply) {
            self.checks.removed_by_operator.insert(*host);
        }
        for (key, _) in step.changes.row_refs() {
            let RowKey::Runner(id) = key else { continue };
            let launched = p25_launched_once::launches(step, *id);
            if let Some(request) = self.clients.asked.get(id).filter(|_| launched) {
                self.checks.launched.entry(*request).or_insert(step.index);
            }
            match i19_work_goes_on::user_request(step, *id) {
                Some(i19_work_goes_on::UserRequest::End) => _ = self.checks.killed.insert(*id),
                Some(i19_work_goes_on::UserRequest::Start) => _ = self.checks.killed.remove(id),
                None => {}
            }
            let waited = step.before.runner(*id).is_some_and(|before| before.state == RunnerState::Pending);
            if waited && self.log.mirror.runner(*id).is_some_and(|after| after.state.is_placed()) {
                self.exempt_unreachable(*id);
            }
            let Some(after) = self.log.mirror.runner(*id) else {
                // `i02_launches_stay` has already checked that the runner was old enough to be deleted.
                self.clients.promised.retain(|promised| promised != id);
                continue;
            };

            let Some(epoch) = after.epoch else { continue };
            let newest = self.checks.newest.entry(*id).or_insert(epoch);
            *newest = (*newest).max(epoch);
            if after.state.is_ended() {
                let exit = after.exit.as_deref();
                let end = End {
                    state: after.state,
                    code: exit.and_then(|exit| exit.code),
                    signal: exit.and_then(|exit| exit.signal),
                    settled: after.settled,
                };
                self.checks.ends.insert((*id, epoch), end);
            }
        }
    }

    /// Checks that the node serves no removed host.
    pub(super) fn check_served(&mut self, node: usize) {
        let mut found = Found::new();
        i10_removed_is_silent::check_served(self, node, &mut found);
        self.report_first(found);
    }

    /// Runs the checks for a command that a machine executes.
    pub(super) fn check_start(&mut self, machine: usize, key: &RunnerKey) {
        let mut found = Found::new();
        let times = self.checks.executed.entry(key.clone()).or_insert(0);
        *times += 1;
        p02_started_once::check(*times, key, &mut found);
        i01_fenced_is_dead::check_start(self, machine, key, &mut found);
        self.report_first(found);
    }

    /// A runner that is thawed must be as current as one that starts (rule P31).
    pub(super) fn check_thaw(&mut self, machine: usize, key: &RunnerKey) {
        let mut found = Found::new();
        i01_fenced_is_dead::check_start(self, machine, key, &mut found);
        self.report_first(found);
    }

    /// Runs the checks for an entry that the leader appends.
    pub(super) fn check_written(&mut self, entry: &Entry) {
        let mut found = Found::new();
        if let Some(leader) = self.log.leader {
            p04_time::check_written(self, leader, entry, &mut found);
        }
        self.report_first(found);
    }

    /// Runs the checks for a refusal that a client receives.
    pub(super) fn check_refused(&mut self, refusal: &i20_heard::Refusal<'_>) {
        let mut found = Found::new();
        i20_heard::check(self, refusal, &mut found);
        self.report_first(found);
    }

    /// Runs the checks for a machine that is told it has joined.
    pub(super) fn check_joined(&mut self, redeem: &RedeemToken) {
        let mut found = Found::new();
        i09_token_admits_one::check(&mut self.clients.joined, redeem, &mut found);
        self.report_first(found);
    }

    /// Runs the checks for the answer to a launch.
    pub(super) fn check_launched(&mut self, request: Uuid, runners: &[RunnerId]) {
        let mut found = Found::new();
        p25_launched_once::check_answer(&mut self.clients.launched, request, runners, &mut found);
        self.report_first(found);
    }

    /// Runs the checks for a leader's answer to a lease renewal.
    pub(super) fn check_renewal_reply(&mut self, node: usize, reply: &RenewalReply) {
        let mut found = Found::new();
        if let RenewalReply::Grant(grant) = reply {
            p07_fence_or_grant::check(self, node, grant, &mut found);
            *self.checks.tally.entry("host.paused").or_insert(0) += u64::from(grant.idle_renew_ms > 0);
        }
        self.report_first(found);
    }

    /// Runs the final checks, among them that everything acknowledged to a client still holds.
    pub(super) fn check_promises(&mut self) {
        let mut found = Found::new();
        i02_launches_stay::check_promised(self, &mut found);
        i20_heard::check_answered(self, &mut found);
        i21_done::check_time(self, &mut found);
        model_rules::check_whole(self, &mut found);
        self.report_first(found);
    }

    /// Counts the entry's events and adds them to the event log.
    pub(super) fn log_entry(&mut self, index: u64, entry: &Entry, outcome: &Outcome) {
        for event in &outcome.events {
            *self.checks.tally.entry(event.kind.as_str()).or_insert(0) += 1;
        }
        if matches!((&entry.command, &outcome.reply), (Command::RecordForgottenHost(_), Reply::Host(_))) {
            *self.checks.tally.entry(FORGOTTEN).or_insert(0) += 1;
        }
        if !self.story.is_recording() {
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
            let parts: Vec<String> = words.into_iter().filter(|word| !word.is_empty()).collect();
            self.note(|| format!("{index}: {} {}", event.kind.as_str(), parts.join(" ")));
        }
    }
}
