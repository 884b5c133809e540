//! Decides what follows from the jobs of CI on a pull request's head (rules G6 and G11). What is unknown has not passed.
//!
//! Each write to the forge can start jobs again. So a verdict stands while jobs only repeat themselves, the agent hears of a job's
//! failure once, and a verdict that keeps changing all the same is left to a person.

mod class;
mod reading;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use stratavore_forge::{CiJob, CiState, JobKey, Update};
use stratavore_model::forge::{CiSummary, ForgeRules};

pub(crate) use self::class::{Class, Need, cause_of};
pub(crate) use self::reading::{CiReading, is_named};
use crate::contribution::{Cause, Contribution, ObstacleKind};
use crate::marker::digest;
use crate::messages::{self, for_forge, for_model};
use crate::outbox::Write;

/// A failure waits this long for the other jobs, so that one message has them all. A job that should run again has as long to begin.
const PATIENCE_MS: u64 = 10 * 60_000;
/// The time that workflows get to appear. Whoever polls much more often than usual gets a shorter one.
const SETTLING_MS_MAX: u64 = 60_000;
const SETTLING_POLLS: u64 = 10;
/// A job that has failed on the commit before gets this many times `ci_wait_ms` to appear. It may have been renamed or removed.
const FAILED_JOB_WAITS: u64 = 3;
/// How often a commit may get the same setback, and any, before CI is no longer followed.
const SAME_SETBACKS_MAX: usize = 3;
const SETBACKS_MAX: usize = 12;
const EXCERPT_BYTES_MAX: usize = 8 << 10;
const NAMED_MAX: usize = 10;

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum CiOutcome {
    #[default]
    Open,
    Passed,
    /// The model has been told.
    Failed,
}

/// To *lift* a draft is to mark it ready on the forge before CI has passed, since CI may not run on drafts.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Lift {
    Due { starts_ci: bool },
    Done { at_ms: u64 },
}

/// The names of the first jobs of a kind, and the number of all.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct JobList(pub(crate) Vec<String>, pub(crate) usize);

/// The jobs that have not passed, and hold nothing up.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Excused {
    pub(crate) on_base: JobList,
    pub(crate) advisory: JobList,
    pub(crate) superseded: JobList,
}

/// What the commits of a pull request have shown about CI and drafts.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Drafts {
    /// The ids of the jobs that the end of a draft has not started.
    unstarted: BTreeSet<String>,
    /// One of those has run later. So the fix of a failure would go untested in a draft.
    pub(crate) miss_ci: bool,
    /// The base with which the end of a draft has started nothing, and no job has appeared since. Another lift would only cost time.
    #[serde(skip_serializing_if = "Option::is_none")]
    silent_base: Option<String>,
}

/// What is known about CI on one commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Ci {
    pub(crate) outcome: CiOutcome,
    is_running: bool,
    /// When jobs began after all had ended or passed.
    resumed_ms: u64,
    /// The attempts whose failure the model has been told, or need not be.
    reported: BTreeSet<String>,
    /// The ids of the jobs behind the present failure. It is no news when one of them fails again.
    told: BTreeSet<String>,
    /// Those behind the last failure of an earlier commit, which this one should mend.
    awaited: BTreeSet<String>,
    /// The ids of the jobs that have had a result, and of their workflows.
    ended: BTreeSet<String>,
    /// The names of the jobs that fail on the base too, by their ids.
    set_aside: BTreeMap<String, String>,
    /// The runs that have not passed, and that the forge can repeat.
    runs: BTreeSet<u64>,
    /// What only a person can mend, once they have been told.
    pub(crate) alert: Option<String>,
    /// A *setback* is a verdict that calls for the model or a person. This is the digest of the present one.
    setback: Option<String>,
    /// All since a person has last spoken, except for the failures of runs that were asked for.
    setbacks: Vec<String>,
    /// The rounds that its passing has cleared. They count again if it fails after all.
    cleared_rounds: u32,
    expects_rerun: bool,
    /// A merge queue has tested it, so those jobs count too.
    pub(crate) was_queued: bool,
    pub(crate) lift: Option<Lift>,
    /// A job has appeared, or none is expected any more.
    pub(crate) takes_statuses: bool,
    /// As of the last reading.
    pub(crate) excused: Excused,
    /// The next two are for the description, and as they were when CI passed.
    pub(crate) skipped: JobList,
    pub(crate) described: Excused,
    is_described: bool,
}

fn key_id(key: &JobKey) -> String {
    digest(&format!("{} {key}", key.source.as_deref().unwrap_or_default()))
}

fn job_id(job: &CiJob) -> String {
    key_id(&job.key)
}

fn attempt_id(job: &CiJob) -> String {
    format!("{} {}", job_id(job), job.attempt)
}

impl JobList {
    fn of(names: impl Iterator<Item = String>) -> Self {
        let mut names = Vec::from_iter(names);
        let count = names.len();
        names.truncate(NAMED_MAX);
        Self(names, count)
    }
}

impl Ci {
    /// What is known about the commit that follows this one.
    pub(crate) fn of_next_commit(&self) -> Self {
        // The jobs of a merge queue run only once a person has queued it again.
        let awaited =
            if self.has_passed() || self.was_queued { BTreeSet::new() } else { &self.told | &self.awaited };
        Self { awaited, ..Self::default() }
    }

    pub(crate) fn has_passed(&self) -> bool {
        self.outcome == CiOutcome::Passed
    }

    pub(crate) fn has_failed(&self) -> bool {
        self.outcome == CiOutcome::Failed
    }

    pub(crate) fn is_decided(&self) -> bool {
        self.outcome != CiOutcome::Open && !self.is_running
    }

    /// The write that takes its pull request out of the drafts, if it is time for that.
    pub(crate) fn end_of_draft(&self) -> Option<Write> {
        match self.lift {
            Some(Lift::Due { starts_ci }) if !self.has_failed() => Some(Write::Lift { starts_ci }),
            _ => self.has_passed().then_some(Write::MarkReady),
        }
    }

    /// What may be written once for a commit may be written once more after a person has spoken.
    pub(crate) fn hear_person(&mut self) {
        self.setbacks.clear();
        self.cleared_rounds = 0;
        self.is_described = false;
    }

    pub(crate) fn own_failures<'a>(&self, reading: &'a CiReading) -> Vec<&'a CiJob> {
        let is_own = |job: &&CiJob| {
            self.is_reported(job)
                || (!self.set_aside.contains_key(&job_id(job)) && !reading.fails_on_base(job))
        };
        reading.with(Class::Failing).filter(is_own).collect()
    }

    fn is_reported(&self, job: &CiJob) -> bool {
        self.reported.contains(&attempt_id(job)) || self.told.contains(&job_id(job))
    }

    /// Migrated notes say that a failure was acted on, but not which.
    fn is_migrated(&self) -> bool {
        self.has_failed() && self.reported.is_empty()
    }

    pub(crate) fn new_failures<'a>(&self, reading: &'a CiReading) -> Vec<&'a CiJob> {
        self.own_failures(reading).into_iter().filter(|job| !self.is_reported(job)).collect()
    }

    fn is_restless(&self) -> bool {
        let same = self.setbacks.iter().filter(|one| Some(*one) == self.setbacks.last());
        same.count() >= SAME_SETBACKS_MAX || self.setbacks.len() >= SETBACKS_MAX
    }

    /// Whether the last verdict stands, since jobs are only running again.
    fn stands(&self, reading: &CiReading) -> bool {
        let repeats = |job: &CiJob| self.ended.contains(&job_id(job));
        if self.has_passed() {
            return reading.has(Class::Running)
                && reading.with(Class::Running).all(repeats)
                && !reading.needs_person()
                && self.own_failures(reading).is_empty();
        }
        // Where a forge keeps only the newest result of a job, one that skips drafts would hide its own failure.
        let is_hidden = reading.with(Class::Skipped).any(|job| self.told.contains(&job_id(job)));
        (self.alert.is_some() || (self.has_failed() && !self.expects_rerun))
            && reading.excerpts.is_empty()
            && (is_hidden || reading.with(Class::Running).any(repeats))
    }

    /// Notes what does not depend on the verdict.
    fn observe(&mut self, reading: &CiReading, now_ms: u64) {
        for (job, class) in reading.all() {
            if !matches!(class, Class::Running | Class::NeedsPerson(Need::Approval)) {
                self.ended.extend(job.run_state.map(|_| key_id(&job.key.of_run())));
                self.ended.extend((class != Class::Skipped).then(|| job_id(job)));
            }
            if class == Class::Failing && self.told.contains(&job_id(job)) {
                self.reported.insert(attempt_id(job));
            }
        }
        let was_running = std::mem::replace(&mut self.is_running, reading.has(Class::Running));
        if self.is_running && (!was_running || self.has_passed()) && self.takes_statuses {
            self.resumed_ms = now_ms;
        }
    }

    /// Returns the failures that are news.
    fn sort_failures<'a>(&mut self, reading: &'a CiReading) -> Vec<&'a (CiJob, String)> {
        let own = self.own_failures(reading);
        if self.is_migrated() {
            self.reported = own.iter().copied().map(attempt_id).collect();
        }
        let news =
            Vec::from_iter(reading.excerpts.iter().filter(|(job, _)| self.reported.insert(attempt_id(job))));
        self.told.extend(news.iter().map(|(job, _)| job_id(job)));
        self.set_aside = reading
            .with(Class::Failing)
            .filter(|job| !own.contains(job))
            .map(|job| (job_id(job), messages::job_name(job)))
            .collect();
        let may_repeat = [Class::Failing, Class::NeedsPerson(Need::Repair), Class::NeedsPerson(Need::Rerun)];
        self.runs =
            may_repeat.iter().flat_map(|class| reading.with(*class)).filter_map(|job| job.run).collect();
        let list = |class| JobList::of(reading.with(class).map(messages::job_name));
        self.excused = Excused {
            on_base: JobList::of(self.set_aside.values().cloned()),
            advisory: list(Class::Advisory),
            superseded: list(Class::Superseded),
        };
        news
    }

    /// Call it with each verdict.
    fn count_setback(&mut self, alert: Option<&str>, was_asked_for: bool) {
        let setback = alert.or_else(|| self.has_failed().then_some("failed")).map(digest);
        if setback != self.setback && !was_asked_for {
            self.setbacks.extend(setback.clone());
        }
        self.setback = setback;
    }
}

/// The end of the step that has failed. Clean-up and the logs of services follow that.
pub(crate) fn failed_step(log: &str) -> String {
    let steps = log.find("Post job cleanup.").map_or(log, |at| &log[..at]);
    let last_error =
        |text: &str| ["##[error]", "Failure - Main"].iter().filter_map(|mark| text.rfind(mark)).max();
    let error = last_error(steps).or_else(|| last_error(log));
    let end = error.map_or(steps.len(), |at| log[at..].find('\n').map_or(log.len(), |length| at + length));
    let tail = &log[log.ceil_char_boundary(end.saturating_sub(EXCERPT_BYTES_MAX))..end];
    let step = &tail[error.and_then(|_| tail.rfind("##[group]Run ")).unwrap_or(0)..];
    let is_time = |word: &str| word.ends_with('Z') && word.get(10..11) == Some("T");
    Vec::from_iter(
        step.lines().map(|line| {
            line.split_once(' ').filter(|(first, _)| is_time(first)).map_or(line, |(_, rest)| rest)
        }),
    )
    .join("\n")
}

impl Contribution {
    /// The branch whose failures are not this one's. Those of somebody's pull request are what it may have been asked to mend.
    pub(crate) fn trunk(&self) -> &str {
        match &self.notes.stack {
            Some(stack) => stack.target(),
            None => self.notes.target.as_ref().unwrap_or(&self.status.base),
        }
    }

    /// The failures of which the model is to be told now.
    pub(crate) fn due_failures<'a>(&self, reading: &'a CiReading, now_ms: u64) -> Vec<&'a CiJob> {
        let head = &self.notes.head;
        let waits = reading.has(Class::Running) && now_ms < head.since_ms + PATIENCE_MS;
        if waits || head.ci.is_migrated() || head.ci.is_restless() {
            Vec::new()
        } else {
            head.ci.new_failures(reading)
        }
    }

    /// When CI was last given a reason to begin.
    fn ci_since_ms(&self) -> u64 {
        match self.notes.head.ci.lift {
            Some(Lift::Done { at_ms }) => at_ms.max(self.notes.head.since_ms),
            _ => self.notes.head.since_ms,
        }
    }

    /// Whether further workflows may be about to appear.
    pub(crate) fn is_settling(&self, rules: &ForgeRules, now_ms: u64) -> bool {
        let time_ms = SETTLING_MS_MAX.min(rules.poll_ms.saturating_mul(SETTLING_POLLS)).min(rules.ci_wait_ms);
        !self.notes.head.ci.has_passed() && now_ms.saturating_sub(self.ci_since_ms()) < time_ms
    }

    /// Whether other jobs have passed, but one that has failed before is yet to report.
    fn awaits_failed_job(&self, reading: &CiReading, rules: &ForgeRules, now_ms: u64) -> bool {
        let ci = &self.notes.head.ci;
        let time_ms = rules.ci_wait_ms.saturating_mul(FAILED_JOB_WAITS);
        reading.has(Class::Passed)
            && !ci.has_passed()
            && now_ms.saturating_sub(self.ci_since_ms()) < time_ms
            && ci.awaited.iter().any(|id| reading.all().all(|(job, _)| job_id(job) != *id))
    }

    pub(crate) fn tested(&mut self, reading: &CiReading, rules: &ForgeRules, now_ms: u64) {
        // It may have been read while the pull request was a draft.
        let is_stale = matches!(self.notes.head.ci.lift, Some(Lift::Done { at_ms }) if now_ms < at_ms);
        if !self.is_open() || self.notes.outbox.has_rerun() || is_stale {
            return;
        }
        let ci = &mut self.notes.head.ci;
        if !ci.is_restless() {
            let stands = ci.stands(reading);
            ci.observe(reading, now_ms);
            if stands {
                return;
            }
            let alert = self.judge(reading, rules, now_ms);
            if !self.notes.head.ci.is_restless() {
                return self.alert(alert);
            }
        }
        self.alert(Some(messages::ci::RESTLESS.into()));
    }

    /// Returns what a person should be told.
    fn judge(&mut self, reading: &CiReading, rules: &ForgeRules, now_ms: u64) -> Option<String> {
        let has_waited = now_ms.saturating_sub(self.ci_since_ms()) >= rules.ci_wait_ms;
        let news = self.notes.head.ci.sort_failures(reading);
        let ci = &mut self.notes.head.ci;
        let was_asked_for = ci.expects_rerun && !news.is_empty();
        ci.expects_rerun &= news.is_empty();
        let own = ci.own_failures(reading);
        let has_failed = own.iter().any(|job| ci.is_reported(job));
        let may_pass = own.is_empty() && reading.has_ended;
        ci.lift.take_if(|lift| !may_pass && matches!(lift, Lift::Due { .. }));
        let is_held = may_pass
            && (self.is_settling(rules, now_ms)
                || self.hold_for_lift(reading, has_waited)
                || self.awaits_failed_job(reading, rules, now_ms));
        let (summary, alert) = if !is_held {
            self.summarize(reading, rules, now_ms)
        } else if reading.is_empty() && !self.notes.head.follows_failure {
            (CiSummary::NoResult, None)
        } else {
            (CiSummary::Pending, None)
        };
        let outcome = match summary {
            _ if is_held => CiOutcome::Open,
            CiSummary::Passed | CiSummary::FailsOnBase if alert.is_none() => CiOutcome::Passed,
            // CI may only be slow to begin.
            CiSummary::NoResult if alert.is_none() && has_waited => CiOutcome::Passed,
            _ if has_failed => CiOutcome::Failed,
            _ => CiOutcome::Open,
        };
        self.status.ci = summary;
        self.learn_about_drafts(reading, may_pass && !is_held && has_waited);
        let ci = &mut self.notes.head.ci;
        let awaits_start = ci.lift == Some(Lift::Due { starts_ci: true });
        ci.takes_statuses |= !reading.is_empty() || (has_waited && !awaits_start);
        let had_failed = std::mem::replace(&mut ci.outcome, outcome) == CiOutcome::Failed;
        let is_overdue = summary == CiSummary::Overdue;
        ci.count_setback(if is_overdue { Some(summary.as_str()) } else { alert.as_deref() }, was_asked_for);
        if had_failed && outcome != CiOutcome::Failed {
            ci.told.clear();
            self.forget(&Cause::Ci);
        }
        if outcome == CiOutcome::Passed {
            self.take_pass(reading);
        }
        if !news.is_empty() {
            self.take_failure(&news);
        }
        alert
    }

    fn take_pass(&mut self, reading: &CiReading) {
        let notes = &mut self.notes;
        // A turn that is under way may end in another commit, and so in another round.
        let ends_rounds = !reading.is_empty() && !notes.head.needs_target() && notes.answering.is_none();
        let ci = &mut notes.head.ci;
        if ends_rounds {
            ci.cleared_rounds = ci.cleared_rounds.max(std::mem::take(&mut notes.rounds));
        }
        ci.expects_rerun = false;
        if !reading.is_empty() && !std::mem::replace(&mut ci.is_described, true) {
            ci.skipped = JobList::of(reading.with(Class::Skipped).map(messages::job_name));
            ci.described = ci.excused.clone();
        }
    }

    fn take_failure(&mut self, news: &[&(CiJob, String)]) {
        let notes = &mut self.notes;
        let cleared = std::mem::take(&mut notes.head.ci.cleared_rounds);
        // Only a person puts it into a queue.
        if !notes.head.ci.was_queued {
            notes.rounds = notes.rounds.max(cleared);
        }
        if notes.outbox.is_marked_ready && notes.outbox.has_asked_for_review {
            let commit = notes.head.commit.clone();
            self.say(self.pull_request(), format!("unready-{commit}"), messages::ci::unready(&commit));
        }
        self.queue_notice(Cause::Ci, for_model::ci(news));
    }

    /// `is_final` says that what is skipped now will stay so.
    fn learn_about_drafts(&mut self, reading: &CiReading, is_final: bool) {
        let drafts = &mut self.notes.outbox.drafts;
        let has_run = |job: &CiJob| matches!(job.state, CiState::Passed | CiState::Failed);
        drafts.miss_ci |=
            reading.all().any(|(job, _)| has_run(job) && drafts.unstarted.contains(&job_id(job)));
        if is_final && matches!(self.notes.head.ci.lift, Some(Lift::Done { .. })) {
            drafts.unstarted = reading.with(Class::Skipped).map(job_id).collect();
            drafts.silent_base = Some(self.status.base.clone());
        }
        drafts.silent_base.take_if(|_| !reading.is_empty());
    }

    /// For CI that has ended without a failure. Returns whether the draft must be lifted first, or what it has skipped may yet begin.
    fn hold_for_lift(&mut self, reading: &CiReading, has_waited: bool) -> bool {
        let head = &mut self.notes.head;
        let has_skipped = reading.has(Class::Skipped);
        if self.notes.outbox.is_marked_ready {
            return head.ci.lift.is_some() && has_skipped && !has_waited;
        }
        let may_start = self.notes.outbox.drafts.silent_base.as_ref() != Some(&self.status.base);
        // What counts as running here is a required job that has not reported.
        let is_silent =
            reading.has(Class::Running) || (reading.is_empty() && !head.follows_failure && may_start);
        let is_partial = has_skipped || (reading.definition.depends_on_draft && !reading.is_empty());
        // After a failure, the draft may be all that keeps CI from beginning.
        let is_withheld = reading.is_empty() && reading.definition.depends_on_draft;
        if is_partial || ((is_silent || is_withheld) && has_waited) {
            head.ci.lift.get_or_insert(Lift::Due { starts_ci: reading.definition.needs_start });
        }
        head.ci.lift.is_some()
    }

    /// `refusal` says why the forge has not started CI.
    pub(crate) fn lifted(&mut self, starts_ci: bool, refusal: Option<&str>, now_ms: u64) {
        self.notes.outbox.is_marked_ready = true;
        self.notes.head.ci.lift = Some(Lift::Done { at_ms: now_ms });
        if let Some(why) = refusal {
            let text = for_forge::sentence(&format!("the jobs that skip drafts could not be started: {why}"));
            self.say(self.pull_request(), "lift".into(), text);
        } else if starts_ci {
            // The new pipeline lacks them.
            self.notes.outbox.statuses.clear();
        }
    }

    /// Also returns what a person should be told.
    fn summarize(&self, reading: &CiReading, rules: &ForgeRules, now_ms: u64) -> (CiSummary, Option<String>) {
        let ci = &self.notes.head.ci;
        let alert = |class| Some(messages::ci::alert(class, reading.with(class)));
        let needs = |need| reading.has(Class::NeedsPerson(need));
        let age_ms = now_ms.saturating_sub(self.ci_since_ms());
        let running_ms = age_ms.min(now_ms.saturating_sub(ci.resumed_ms));
        let is_overdue = ci.is_running && running_ms >= rules.ci_timeout_ms();
        if !ci.own_failures(reading).is_empty() {
            let is_idle = ci.expects_rerun && (is_overdue || (!ci.is_running && age_ms >= PATIENCE_MS));
            (CiSummary::Failed, is_idle.then(|| messages::NOT_RUN_AGAIN.into()))
        } else if needs(Need::Access) {
            (CiSummary::Unreadable, alert(Class::NeedsPerson(Need::Access)))
        } else if needs(Need::Repair) {
            (CiSummary::Failed, alert(Class::NeedsPerson(Need::Repair)))
        } else if needs(Need::Approval) {
            (CiSummary::Pending, alert(Class::NeedsPerson(Need::Approval)))
        } else if is_overdue {
            // It is not said anew for each job that ends.
            let said = ci.alert.clone().filter(|_| self.status.ci == CiSummary::Overdue);
            (CiSummary::Overdue, said.or_else(|| alert(Class::Running)))
        } else if ci.is_running {
            (CiSummary::Pending, None)
        } else if needs(Need::Rerun) {
            (CiSummary::Cancelled, alert(Class::NeedsPerson(Need::Rerun)))
        } else if !ci.set_aside.is_empty() {
            let alert = messages::ci::fails_on_base(self.trunk(), &ci.excused.on_base);
            (CiSummary::FailsOnBase, (!reading.has(Class::Passed)).then_some(alert))
        } else if reading.has(Class::Skipped) && !reading.has(Class::Passed) {
            (CiSummary::Skipped, alert(Class::Skipped).filter(|_| age_ms >= rules.ci_wait_ms))
        } else if reading.is_empty() && self.notes.head.follows_failure {
            if age_ms < rules.ci_timeout_ms() {
                (CiSummary::Pending, None)
            } else {
                (CiSummary::Overdue, Some(messages::NOT_BEGUN.into()))
            }
        } else {
            (if reading.is_empty() { CiSummary::NoResult } else { CiSummary::Passed }, None)
        }
    }

    fn alert(&mut self, alert: Option<String>) {
        let notes = &mut self.notes;
        if alert == notes.head.ci.alert {
            return;
        }
        let former = notes.head.ci.alert.take();
        notes.obstacle.take_if(|obstacle| Some(&obstacle.reason) == former.as_ref());
        if let Some(reason) = alert
            .filter(|_| notes.obstacle.is_none() && notes.waiting.is_empty() && notes.answering.is_none())
        {
            self.block(ObstacleKind::Head, &reason, "");
            self.notes.head.ci.alert = Some(reason);
        }
    }

    /// Returns whether the forge can run any job again.
    pub(crate) fn rerun(&mut self) -> bool {
        let runs = std::mem::take(&mut self.notes.head.ci.runs);
        runs.iter().for_each(|run| self.notes.outbox.add(Update::Rerun { run: *run }));
        !runs.is_empty()
    }

    pub(crate) fn expect_rerun(&mut self, now_ms: u64) {
        let head = &mut self.notes.head;
        head.since_ms = now_ms;
        head.ci.expects_rerun = true;
        head.ci.alert = None;
        head.ci.told.clear();
    }
}
