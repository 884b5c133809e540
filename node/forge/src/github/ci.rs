//! Joins GitHub's three lists of results: statuses, check runs, and the runs of workflows.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::api::{Api, if_allowed};
use crate::http::{escaped, escaped_ref};
use crate::wire::{Id, Job, ci_state, non_empty};
use crate::{CiJob, CiState, Error, JobKey, Log, LogSource, Result, text};

const ACTIONS: &str = "github-actions";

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
    message: Option<String>,
}

impl Run {
    fn key(&self, name: String) -> JobKey {
        JobKey {
            source: Some(self.path.clone()),
            workflow: self.name.clone(),
            name,
            event: Some(self.event.clone()),
        }
    }

    /// The run itself is one more job where it says what they do not: it may be unable to start, or have jobs that are yet to come.
    fn with_jobs(&self, jobs: Vec<Job>) -> Vec<CiJob> {
        let convert = |job: Job| CiJob {
            key: self.key(job.name),
            attempt: job.id,
            state: ci_state(job.conclusion.as_deref()),
            summary: None,
            url: job.html_url,
            log: Some(LogSource::Job(job.id)),
            run: Some(self.id),
        };
        let mut jobs = newest(jobs.into_iter().map(convert));
        let state = ci_state(self.conclusion.as_deref());
        let explains = |job: &CiJob| match job.state {
            CiState::Passed | CiState::Skipped => matches!(state, CiState::Passed | CiState::Skipped),
            other => other == state || state != CiState::Running,
        };
        if !jobs.iter().any(explains) {
            jobs.push(CiJob {
                key: self.key("workflow".into()),
                attempt: self.id.saturating_add(self.run_attempt.unwrap_or(0)),
                state,
                summary: (state == CiState::Failed && jobs.is_empty())
                    .then(|| format!("It has not started any job. {} may be invalid.", self.path)),
                url: Some(self.html_url.clone()),
                log: None,
                run: Some(self.id),
            });
        }
        jobs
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
            key: JobKey { source, ..JobKey::named(self.job.name) },
            attempt: self.job.id,
            state: ci_state(self.job.conclusion.as_deref()),
            summary: non_empty(Some(
                Vec::from_iter(self.output.title.into_iter().chain(self.output.summary)).join("\n"),
            )),
            url: self.details_url.or(self.job.html_url),
            log,
            run: None,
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
    let mut by_workflow = BTreeMap::new();
    for run in runs.into_iter().flatten() {
        let jobs = match &mut checks {
            Some(checks) => checks
                .extract_if(.., |check| check.suite() == run.check_suite_id)
                .map(|check| check.job)
                .collect(),
            // A fine-grained token cannot read check runs, but it can read those of Actions as jobs.
            None => api.jobs_of(run.id).await?,
        };
        // A later run takes the place of one that it has cancelled. One that was skipped, as for a label, has tested nothing.
        let key = (run.path.clone(), run.event.clone());
        if run.conclusion.as_deref() != Some("skipped") || !by_workflow.contains_key(&key) {
            by_workflow.insert(key, run.with_jobs(jobs));
        }
    }
    all.extend(by_workflow.into_values().flatten());
    all.extend(newest(checks.into_iter().flatten().map(CheckRun::into_job)));
    Ok(all)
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
            let path = format!("/check-runs/{id}/annotations");
            let (_, all) = api
                .read_list(&crate::api::List { path: &path, is_unnumbered: true, ..Default::default() })
                .await?;
            let line = |Annotation { path, start_line, message }| {
                format!("{path}:{start_line}: {}\n", message.unwrap_or_default())
            };
            Ok(Log { text: text::plain(&String::from_iter(all.into_iter().map(line))), is_cut: false })
        }
        LogSource::Page { .. } => Err(Error::Gone("GitHub has no such log".into())),
    }
}
