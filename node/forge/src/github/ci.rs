//! Joins GitHub's three lists of results: statuses, check runs, and the runs of workflows.

use std::collections::{BTreeMap, BTreeSet};

use serde::Deserialize;
use serde::de::IgnoredAny;

use crate::api::{Api, if_allowed};
use crate::http::{escaped, escaped_ref};
use crate::wire::{Id, Job, Named, ci_state, non_empty};
use crate::{CiJob, CiRun, CiState, Error, JobKey, Log, LogSource, Result, text};

const ACTIONS: &str = "github-actions";
/// The path of the annotations that GitHub itself makes about a job.
const OWN_PATH: &str = ".github";
/// So many jobs of a commit are asked why they have not passed.
const ANNOTATED_MAX: usize = 10;
const NOT_STARTED: &str = "The job was not started. Its page on GitHub says why.";

#[derive(Deserialize)]
struct Run {
    id: u64,
    name: Option<String>,
    path: String,
    event: String,
    head_branch: Option<String>,
    head_sha: String,
    check_suite_id: Option<u64>,
    run_attempt: Option<u64>,
    status: Option<String>,
    conclusion: Option<String>,
    html_url: String,
}

#[derive(Deserialize)]
struct Runs {
    workflow_runs: Vec<Run>,
}

#[derive(Deserialize)]
struct CheckRun {
    #[serde(flatten)]
    job: Job,
    check_suite: Option<Id>,
    app: Option<App>,
    output: Output,
    details_url: Option<String>,
}

#[derive(Deserialize)]
struct App {
    slug: Option<String>,
}

#[derive(Deserialize)]
struct Output {
    title: Option<String>,
    summary: Option<String>,
    annotations_count: u64,
}

#[derive(Deserialize)]
struct Annotation {
    path: String,
    start_line: u64,
    annotation_level: Option<String>,
    message: Option<String>,
}

#[derive(Deserialize)]
struct PendingDeployment {
    environment: Named,
    reviewers: Vec<IgnoredAny>,
}

/// What waits for the rules of an environment has no conclusion yet.
fn state(status: Option<&str>, conclusion: Option<&str>) -> CiState {
    match (status, conclusion) {
        (Some("waiting" | "action_required"), None) => CiState::Blocked,
        _ => ci_state(conclusion),
    }
}

impl Job {
    fn state(&self) -> CiState {
        state(self.status.as_deref(), self.conclusion.as_deref())
    }

    fn has_failed_to_start(&self) -> bool {
        self.state() == CiState::Failed && self.steps.as_ref().is_some_and(Vec::is_empty)
    }
}

impl Run {
    fn with_jobs(self, jobs: Vec<Job>) -> CiRun {
        let key = JobKey {
            source: Some(self.path),
            workflow: self.name,
            name: String::new(),
            event: Some(self.event),
        };
        let convert = |job: Job| CiJob {
            attempt: job.id,
            state: job.state(),
            summary: job.has_failed_to_start().then(|| NOT_STARTED.into()),
            key: JobKey { name: job.name, ..key.clone() },
            url: job.html_url,
            log: Some(LogSource::Job(job.id)),
            ..CiJob::default()
        };
        CiRun {
            jobs: newest(jobs.into_iter().map(convert)),
            key,
            id: self.id,
            attempt: self.run_attempt.unwrap_or(0),
            state: state(self.status.as_deref(), self.conclusion.as_deref()),
            url: Some(self.html_url),
        }
    }
}

impl CheckRun {
    fn suite(&self) -> Option<u64> {
        self.check_suite.as_ref().map(|suite| suite.id)
    }

    /// For one that belongs to no known run.
    fn into_job(self) -> CiJob {
        let app = self.app.as_ref().and_then(|app| app.slug.clone());
        let (source, log) = if app.as_deref() == Some(ACTIONS) {
            // Each workflow has a suite of its own.
            (self.suite().map(|suite| suite.to_string()), Some(LogSource::Job(self.job.id)))
        } else {
            (app, (self.output.annotations_count > 0).then_some(LogSource::Annotations(self.job.id)))
        };
        CiJob {
            state: self.job.state(),
            key: JobKey { source, ..JobKey::named(self.job.name) },
            attempt: self.job.id,
            summary: non_empty(Some(
                Vec::from_iter(self.output.title.into_iter().chain(self.output.summary)).join("\n"),
            )),
            url: self.details_url.or(self.job.html_url),
            log,
            ..CiJob::default()
        }
    }
}

/// `jobs` has the oldest first.
fn newest(jobs: impl Iterator<Item = CiJob>) -> Vec<CiJob> {
    BTreeMap::from_iter(jobs.map(|job| (job.key.clone(), job))).into_values().collect()
}

fn unreadable(permission: &str) -> CiJob {
    CiJob {
        key: JobKey::named(permission),
        state: CiState::Unreadable,
        summary: Some(format!("the bot's login lacks the permission to read {permission}")),
        ..CiJob::default()
    }
}

pub(super) async fn jobs(api: &Api, commit: &str) -> Result<Vec<CiJob>> {
    let mut all =
        if_allowed(api.statuses(commit).await)?.unwrap_or_else(|| vec![unreadable("Commit statuses")]);
    // Before their jobs, so that a run which has ended has them all.
    let runs = if_allowed(
        api.list_within::<Run>("/actions/runs", &format!("head_sha={}&", escaped(commit)), "workflow_runs")
            .await,
    )?;
    let path = format!("/commits/{}/check-runs", escaped_ref(commit)?);
    let mut checks = if_allowed(api.list_within::<CheckRun>(&path, "", "check_runs").await)?;
    all.extend((runs.is_none() && checks.is_none()).then(|| unreadable("Actions")));
    let annotated = checks.iter().flatten().filter(|check| check.output.annotations_count > 0);
    let annotated = BTreeSet::from_iter(annotated.map(|check| check.job.id));
    let mut read = Vec::new();
    for run in runs.into_iter().flatten() {
        let jobs = match &mut checks {
            Some(checks) => checks
                .extract_if(.., |check| check.suite() == run.check_suite_id)
                .map(|check| check.job)
                .collect(),
            // A fine-grained token cannot read check runs, but it can read those of Actions as jobs.
            None => api.jobs_of(run.id).await?,
        };
        read.push(run.with_jobs(jobs));
    }
    let mut of_actions = CiRun::join(read);
    explain_failures(api, &mut of_actions, &annotated).await?;
    explain_waits(api, &mut of_actions).await?;
    all.extend(of_actions);
    all.extend(newest(checks.into_iter().flatten().map(CheckRun::into_job)));
    Ok(all)
}

async fn annotations(api: &Api, id: u64) -> Result<Vec<Annotation>> {
    let path = format!("/check-runs/{id}/annotations");
    let list = crate::api::List { path: &path, is_unnumbered: true, ..Default::default() };
    Ok(api.read_list(&list).await?.1)
}

/// Only an annotation says that a job was refused a runner, or why it was cancelled. `annotated` are the jobs that have any.
async fn explain_failures(api: &Api, jobs: &mut [CiJob], annotated: &BTreeSet<u64>) -> Result<()> {
    let mut due = Vec::from_iter(jobs.iter_mut().filter(|job| {
        matches!(job.state, CiState::Failed | CiState::Cancelled)
            && !matches!(job.run_state, Some(CiState::Passed | CiState::Running))
            && job.log.is_some()
            && annotated.contains(&job.attempt)
    }));
    due.sort_by_key(|job| job.state != CiState::Failed);
    let mut listed = BTreeMap::new();
    for (at, job) in due.into_iter().enumerate() {
        let found = if at < ANNOTATED_MAX { if_allowed(annotations(api, job.attempt).await)? } else { None };
        if let Some(mut found) = found {
            found.retain(|one| {
                one.path == OWN_PATH && one.annotation_level.as_deref().is_none_or(|level| level == "failure")
            });
            let lines = Vec::from_iter(found.into_iter().filter_map(|one| one.message));
            job.summary = non_empty(Some(lines.join("\n")));
        } else if let Some(run) = job.run.filter(|_| job.state == CiState::Failed) {
            // One request tells for a whole matrix which jobs have begun.
            let siblings = match listed.remove(&run) {
                Some(siblings) => siblings,
                None => api.jobs_of(run).await?,
            };
            let is_unstarted = siblings.iter().any(|one| one.id == job.attempt && one.has_failed_to_start());
            job.summary = is_unstarted.then(|| NOT_STARTED.into());
            listed.insert(run, siblings);
        }
    }
    Ok(())
}

/// A job also waits for the timer of its environment, which needs nobody.
async fn explain_waits(api: &Api, jobs: &mut [CiJob]) -> Result<()> {
    let is_waiting = |job: &CiJob| job.state == CiState::Blocked && job.log.is_some();
    for run in BTreeSet::from_iter(jobs.iter().filter(|job| is_waiting(job)).filter_map(|job| job.run)) {
        let path = format!("/actions/runs/{run}/pending_deployments");
        let Some(pending) = if_allowed(api.get::<Vec<PendingDeployment>>(&path).await)? else { continue };
        let guarded = pending.iter().filter(|deployment| !deployment.reviewers.is_empty());
        let names = Vec::from_iter(guarded.map(|deployment| deployment.environment.name.as_str()));
        for job in jobs.iter_mut().filter(|job| job.run == Some(run) && is_waiting(job)) {
            if !names.is_empty() {
                job.summary = Some(format!("environment {}", names.join(", ")));
            } else if !pending.is_empty() {
                job.state = CiState::Running;
            }
        }
    }
    Ok(())
}

pub(super) async fn queued_commit(api: &Api, number: u64) -> Result<Option<String>> {
    let runs = if_allowed(api.get::<Runs>("/actions/runs?event=merge_group&per_page=100").await)?;
    let is_own =
        |run: &Run| run.head_branch.as_ref().is_some_and(|branch| branch.contains(&format!("/pr-{number}-")));
    Ok(runs
        .into_iter()
        .flat_map(|runs| runs.workflow_runs)
        .filter(is_own)
        .max_by_key(|run| run.id)
        .map(|run| run.head_sha))
}

pub(super) async fn log(api: &Api, source: &LogSource, bytes_max: usize) -> Result<Log> {
    match source {
        LogSource::Job(job) => api.job_log(*job, bytes_max).await,
        LogSource::Annotations(id) => {
            let all = annotations(api, *id).await?;
            let line = |Annotation { path, start_line, message, .. }| {
                format!("{path}:{start_line}: {}\n", message.unwrap_or_default())
            };
            Ok(Log { text: text::plain(&String::from_iter(all.into_iter().map(line))), is_cut: false })
        }
        LogSource::Page { .. } => Err(Error::Gone("GitHub has no such log".into())),
    }
}
