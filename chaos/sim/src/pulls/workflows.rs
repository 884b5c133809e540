//! Workflows that start on the events of one pull request, as those of GitHub Actions do.
//!
//! It is harsher than GitHub in one way: runs for comments and statuses report on the pull request's head, as if each posted a status.
//! A run's jobs follow from its start and the time, so nothing here waits.

use stratavore_forge::{CiJob, CiRun, CiState, JobKey, LogSource};

use crate::random::Random;

/// What the summary of a job says if its failure blocks, and a commit could fix it.
pub(super) const BROKEN: &str = "a blocking test has failed";
const BILLING: &str = "The job was not started because recent account payments have failed.";
const CONCURRENCY: &str = "Canceling since a higher priority waiting request for ci exists";
const TIME_LIMIT: &str = "The job has exceeded the maximum execution time of 5m0s";
/// The manual promises to wait for a run that appears within this time.
const PROMPT_MS: u64 = 58_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Trigger {
    Push,
    Opened,
    Synchronize,
    ReadyForReview,
    ConvertedToDraft,
    Edited,
    Labeled,
    Comment,
    Status,
    /// Such as an assignment, or a request for a review.
    Other,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Passes,
    /// On so many of the first commits.
    FailsAtFirst(usize),
    FailsAfterWrites,
    /// In every second run.
    Alternates,
    TimesOut,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Skips {
    Never,
    Drafts,
    Always,
}

/// What the agent does about a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Habit {
    Commits,
    Reruns,
    Shrugs,
}

#[derive(Debug)]
pub(super) struct Job {
    pub(super) behaviour: Behaviour,
    pub(super) skips: Skips,
    /// It has `continue-on-error`.
    pub(super) may_fail: bool,
    pub(super) needs_approval: bool,
    needs_previous: bool,
    duration_ms: u64,
}

#[derive(Debug)]
pub(super) struct Workflow {
    triggers: Vec<Trigger>,
    /// It starts for this, and skips all jobs.
    pub(super) skipped_for: Option<Trigger>,
    pub(super) jobs: Vec<Job>,
    /// All its runs share a concurrency group, with `cancel-in-progress`.
    cancels: bool,
    delay_ms: u64,
}

#[derive(Debug)]
struct Run {
    workflow: usize,
    commit: String,
    trigger: Trigger,
    is_draft: bool,
    is_unpaid: bool,
    /// How many runs and attempts its workflow has had before.
    turn: u64,
    /// Which of all attempts it is.
    attempt: u64,
    begins_ms: u64,
    approved_ms: Option<u64>,
    cancelled_ms: Option<u64>,
}

#[derive(Debug)]
pub(super) struct Actions {
    pub(super) workflows: Vec<Workflow>,
    pub(super) habit: Habit,
    /// The account has no minutes left.
    pub(super) is_unpaid: bool,
    /// `None` until the pull request is opened.
    is_draft: Option<bool>,
    commits: Vec<String>,
    runs: Vec<Run>,
    /// The workflow of each attempt.
    attempts: Vec<usize>,
    /// Each write of the bot, with its time.
    pub(super) events: Vec<(Trigger, u64)>,
}

/// A job without which the head must not be merged.
struct Blocking<'a> {
    name: String,
    workflow: &'a Workflow,
    job: &'a Job,
    /// In each run on the head, the oldest first.
    states: Vec<(Trigger, CiState)>,
}

impl Trigger {
    const WRITES: [Self; 7] = [
        Self::Edited,
        Self::ReadyForReview,
        Self::ConvertedToDraft,
        Self::Labeled,
        Self::Comment,
        Self::Status,
        Self::Other,
    ];

    const fn is_commit(self) -> bool {
        matches!(self, Self::Push | Self::Opened | Self::Synchronize)
    }

    const fn event(self) -> &'static str {
        match self {
            Self::Push => "push",
            Self::Comment => "issue_comment",
            Self::Status => "status",
            _ => "pull_request",
        }
    }
}

impl Job {
    fn random(random: &mut Random, previous: Option<&Self>) -> Self {
        let behaviour = match random.below(20) {
            0..=2 => Behaviour::FailsAtFirst(random.between(1, 3) as usize),
            3 => Behaviour::FailsAtFirst(usize::MAX),
            4 => Behaviour::FailsAfterWrites,
            5 => Behaviour::Alternates,
            6 if random.chance(500) => Behaviour::TimesOut,
            _ => Behaviour::Passes,
        };
        let skips = match random.below(10) {
            0 => Skips::Drafts,
            1 | 2 => Skips::Always,
            _ => Skips::Never,
        };
        let longest_ms = match random.below(10) {
            0 => 1_200_000,
            1..=4 => 3000,
            _ => 120_000,
        };
        Self {
            behaviour,
            skips,
            may_fail: behaviour != Behaviour::TimesOut && random.chance(200),
            needs_approval: random.chance(50),
            needs_previous: previous.is_some_and(|job| job.skips == Skips::Never) && random.chance(400),
            duration_ms: random.between(1000, longest_ms),
        }
    }
}

impl Workflow {
    fn random(random: &mut Random) -> Self {
        let mut triggers = Vec::from_iter(Trigger::WRITES.into_iter().filter(|write| {
            random.chance(if matches!(write, Trigger::Edited | Trigger::ReadyForReview) { 450 } else { 150 })
        }));
        let skipped_for = random.pick(&triggers).copied();
        let skipped_for = skipped_for.filter(|write| *write != Trigger::ReadyForReview && random.chance(200));
        triggers.extend(random.chance(350).then_some(Trigger::Push));
        if random.chance(800) {
            triggers.extend([Trigger::Opened, Trigger::Synchronize]);
        }
        let mut jobs = Vec::new();
        for _ in 0..random.between(1, 4) {
            jobs.push(Job::random(random, jobs.last()));
        }
        let longest_ms = if random.chance(100) { 400_000 } else { PROMPT_MS };
        Self { triggers, skipped_for, jobs, cancels: random.chance(400), delay_ms: random.below(longest_ms) }
    }

    /// A draft's run, which skips every job, cancels that of the push. Nothing on the forge says that the draft was the cause.
    pub(super) fn cancels_its_only_test(&self) -> bool {
        self.cancels
            && self.triggers.contains(&Trigger::Push)
            && self.jobs.iter().all(|job| job.skips != Skips::Never)
    }

    pub(super) const fn is_late(&self) -> bool {
        self.delay_ms > PROMPT_MS
    }
}

impl Actions {
    pub(super) fn random(random: &mut Random) -> Self {
        Self {
            workflows: (0..random.between(1, 4)).map(|_| Workflow::random(random)).collect(),
            habit: [Habit::Commits, Habit::Commits, Habit::Reruns, Habit::Shrugs][random.index(4)],
            is_unpaid: random.chance(60),
            is_draft: None,
            commits: Vec::new(),
            runs: Vec::new(),
            attempts: Vec::new(),
            events: Vec::new(),
        }
    }

    pub(super) fn head(&self) -> &str {
        self.commits.last().map_or("", String::as_str)
    }

    pub(super) fn depends_on_draft(&self) -> bool {
        self.workflows.iter().any(|workflow| workflow.triggers.contains(&Trigger::ReadyForReview))
    }

    pub(super) fn misses_drafts(&self) -> bool {
        self.workflows.iter().any(|workflow| {
            workflow.jobs.iter().any(|job| job.skips == Skips::Drafts)
                && !workflow.triggers.contains(&Trigger::ReadyForReview)
        })
    }

    pub(super) fn runs_started_by_writes(&self) -> usize {
        self.runs.iter().filter(|run| !run.trigger.is_commit()).count()
    }

    pub(super) fn push(&mut self, commit: String, now_ms: u64) {
        self.commits.push(commit);
        self.start(Trigger::Push, now_ms);
        self.start(Trigger::Synchronize, now_ms);
    }

    pub(super) fn start(&mut self, trigger: Trigger, now_ms: u64) {
        self.events.push((trigger, now_ms));
        match trigger {
            Trigger::Opened => self.is_draft = Some(!self.misses_drafts()),
            Trigger::ReadyForReview => self.is_draft = Some(false),
            Trigger::ConvertedToDraft => self.is_draft = Some(true),
            _ => {}
        }
        if self.is_draft.is_none() && trigger != Trigger::Push {
            return;
        }
        for at in 0..self.workflows.len() {
            let workflow = &self.workflows[at];
            if !workflow.triggers.contains(&trigger) {
                continue;
            }
            let begins_ms = now_ms + workflow.delay_ms;
            for run in self.runs.iter_mut().filter(|run| run.workflow == at && workflow.cancels) {
                run.cancelled_ms.get_or_insert(begins_ms);
            }
            let run = Run {
                workflow: at,
                commit: self.head().into(),
                trigger,
                is_draft: trigger.event() == "pull_request" && self.is_draft == Some(true),
                is_unpaid: self.is_unpaid,
                turn: self.turn(at),
                attempt: self.attempts.len() as u64,
                begins_ms,
                approved_ms: None,
                cancelled_ms: None,
            };
            self.runs.push(run);
            self.attempts.push(at);
        }
    }

    fn turn(&self, workflow: usize) -> u64 {
        self.attempts.iter().filter(|other| **other == workflow).count() as u64
    }

    /// It repeats all jobs, for the event as it was.
    pub(super) fn rerun(&mut self, id: u64, now_ms: u64) {
        let turn = self.turn(self.runs[id as usize].workflow);
        let run = &mut self.runs[id as usize];
        (run.turn, run.attempt) = (turn, self.attempts.len() as u64);
        (run.begins_ms, run.is_unpaid) = (now_ms, self.is_unpaid);
        (run.approved_ms, run.cancelled_ms) = (None, None);
        self.attempts.push(run.workflow);
    }

    pub(super) fn approve_all(&mut self, now_ms: u64) {
        for run in &mut self.runs {
            run.approved_ms.get_or_insert(now_ms);
        }
    }

    /// How a job of the run ends if it gets that far.
    fn result(&self, run: &Run, job: &Job) -> (CiState, &'static str) {
        let fails = match job.behaviour {
            _ if run.is_unpaid => return (CiState::Failed, BILLING),
            Behaviour::TimesOut => return (CiState::Cancelled, TIME_LIMIT),
            Behaviour::Passes => false,
            Behaviour::FailsAtFirst(count) => self.commits.iter().take(count).any(|one| *one == run.commit),
            Behaviour::FailsAfterWrites => !run.trigger.is_commit(),
            Behaviour::Alternates => run.turn % 2 == 1,
        };
        match (fails, job.may_fail) {
            (false, _) => (CiState::Passed, ""),
            (true, false) => (CiState::Failed, BROKEN),
            (true, true) => (CiState::Failed, "an optional test has failed"),
        }
    }

    /// The state of each job of a run. A job does not exist before the one that it needs has ended.
    fn progress(&self, run: &Run, now_ms: u64) -> Vec<Option<(CiState, &'static str)>> {
        let workflow = &self.workflows[run.workflow];
        let cancelled_ms = run.cancelled_ms.filter(|at| *at <= now_ms);
        let now_ms = cancelled_ms.unwrap_or(now_ms);
        // When the previous job has ended, and whether the next may run.
        let mut previous = None;
        let mut states = Vec::new();
        for job in &workflow.jobs {
            let is_skipped = workflow.skipped_for == Some(run.trigger)
                || job.skips == Skips::Always
                || (job.skips == Skips::Drafts && run.is_draft);
            let turn = if job.needs_previous { previous.take() } else { Some((run.begins_ms, true)) };
            previous = None;
            let state = turn.map(|(ready_ms, may_run): (u64, bool)| {
                if is_skipped || !may_run {
                    previous = Some((ready_ms, false));
                    return (CiState::Skipped, "");
                }
                let allowed_ms = if job.needs_approval { run.approved_ms } else { Some(0) };
                let Some(allowed_ms) = allowed_ms.filter(|at| *at <= now_ms) else {
                    return (CiState::Blocked, "");
                };
                let ends_ms = ready_ms.max(allowed_ms) + job.duration_ms;
                if now_ms < ends_ms {
                    return (CiState::Running, "");
                }
                let result = self.result(run, job);
                previous = Some((ends_ms, result.0 == CiState::Passed || (job.may_fail && !run.is_unpaid)));
                result
            });
            let is_open = state.is_none_or(|(state, _)| matches!(state, CiState::Running | CiState::Blocked));
            states.push(if is_open && cancelled_ms.is_some() {
                Some((CiState::Cancelled, CONCURRENCY))
            } else {
                state
            });
        }
        states
    }

    fn show(&self, id: usize, run: &Run, now_ms: u64) -> CiRun {
        let name = format!("w{}", run.workflow);
        let key = JobKey {
            source: Some(name.clone()),
            workflow: Some(name),
            name: String::new(),
            event: Some(run.trigger.event().into()),
        };
        let progress = self.progress(run, now_ms);
        let has = |state| progress.iter().flatten().any(|one| one.0 == state);
        let says = |words| progress.iter().flatten().any(|one| one.1 == words);
        let ranked = [
            (has(CiState::Blocked), CiState::Blocked),
            (has(CiState::Running), CiState::Running),
            (says(CONCURRENCY), CiState::Cancelled),
            (says(BROKEN) || says(BILLING), CiState::Failed),
            (has(CiState::Cancelled), CiState::Cancelled),
            (has(CiState::Passed) || has(CiState::Failed), CiState::Passed),
        ];
        let state = ranked.into_iter().find(|(holds, _)| *holds).map_or(CiState::Skipped, |(_, state)| state);
        let jobs = progress.iter().enumerate().filter_map(|(at, job)| {
            job.map(|(state, summary)| CiJob {
                key: JobKey { name: format!("j{at}"), ..key.clone() },
                attempt: run.attempt,
                state,
                summary: (!summary.is_empty()).then(|| summary.into()),
                log: Some(LogSource::Job(1)),
                ..CiJob::default()
            })
        });
        CiRun { jobs: jobs.collect(), key, id: id as u64, attempt: run.attempt, state, url: None }
    }

    /// What the client makes of the runs that have appeared.
    pub(super) fn jobs(&self, commit: &str, now_ms: u64) -> Vec<CiJob> {
        let runs =
            self.runs.iter().enumerate().filter(|(_, run)| run.commit == commit && run.begins_ms <= now_ms);
        CiRun::join(runs.map(|(id, run)| self.show(id, run, now_ms)))
    }

    /// Whether a run is yet to appear, or has a job that runs.
    pub(super) fn is_busy(&self, now_ms: u64) -> bool {
        self.runs.iter().any(|run| {
            now_ms < run.begins_ms
                || self.progress(run, now_ms).iter().flatten().any(|job| job.0 == CiState::Running)
        })
    }

    fn blocking(&self, now_ms: u64) -> Vec<Blocking<'_>> {
        let mut all = Vec::new();
        for (index, workflow) in self.workflows.iter().enumerate() {
            let runs = || self.runs.iter().filter(|run| run.workflow == index && run.commit == self.head());
            for (at, job) in workflow.jobs.iter().enumerate() {
                let state = |run: &Run| match self.progress(run, now_ms)[at] {
                    Some((state, _)) if run.begins_ms <= now_ms => state,
                    _ => CiState::Running,
                };
                if !job.may_fail && job.skips != Skips::Always {
                    let states = runs().map(|run| (run.trigger, state(run))).collect();
                    all.push(Blocking { name: format!("w{index} / j{at}"), workflow, job, states });
                }
            }
        }
        all
    }

    /// A blocking job that the head or the end of the draft has started in time, and that has never passed on the head. What the bot's
    /// other writes start cannot be foreseen.
    pub(super) fn unpassed(&self, on_draft: bool, now_ms: u64) -> Option<String> {
        self.blocking(now_ms).into_iter().find_map(|Blocking { name, workflow, job, states }| {
            let starts =
                |trigger: Trigger| trigger.is_commit() || (trigger == Trigger::ReadyForReview && !on_draft);
            let is_due = states.iter().any(|(trigger, _)| starts(*trigger))
                && !workflow.is_late()
                && !(on_draft && job.skips == Skips::Drafts);
            (is_due && states.iter().all(|(_, state)| *state != CiState::Passed)).then_some(name)
        })
    }

    /// A blocking job whose last result for some event is a failure, and that has not been cancelled since.
    pub(super) fn failing(&self, now_ms: u64) -> Option<String> {
        self.blocking(now_ms).into_iter().find_map(|Blocking { name, workflow, states, .. }| {
            let fails = |event| {
                let results = states
                    .iter()
                    .filter(|(trigger, state)| trigger.event() == event && *state != CiState::Skipped);
                results.map(|(_, state)| *state).next_back() == Some(CiState::Failed)
            };
            // A failure in a cancelled run is for the run that has replaced it to judge.
            let is_final =
                !workflow.cancels && workflow.jobs.iter().all(|job| job.behaviour != Behaviour::TimesOut);
            let is_last =
                |event: &&str| is_final || states.last().is_some_and(|(last, _)| last.event() == *event);
            ["push", "pull_request", "issue_comment", "status"]
                .into_iter()
                .filter(is_last)
                .any(fails)
                .then_some(name)
        })
    }
}
