//! Gitea reports all CI as statuses, also that of its own Actions.

use crate::api::{Api, if_allowed};
use crate::http::{self, Answer, escaped};
use crate::wire::{Id, Job};
use crate::{CiJob, CiState, Error, JobKey, Log, LogSource, Result};

/// Actions names a status `WORKFLOW / JOB (EVENT)`.
fn key_of(context: &str) -> Option<JobKey> {
    let (rest, event) = context.strip_suffix(')')?.rsplit_once(" (")?;
    let (workflow, name) = rest.split_once(" / ").map_or_else(
        || (None, rest.trim_start_matches("/ ")),
        |(workflow, name)| (Some(workflow.into()), name),
    );
    (event == "push" || event.starts_with("pull_request")).then(|| JobKey {
        workflow,
        event: Some(event.into()),
        ..JobKey::named(name)
    })
}

fn page_of(url: &str) -> Option<LogSource> {
    let (run, job) = url.rsplit_once("/actions/runs/")?.1.split_once("/jobs/")?;
    Some(LogSource::Page { run: run.parse().ok()?, job: job.parse().ok()? })
}

async fn list_jobs(api: &Api, commit: &str) -> Result<Vec<Job>> {
    let mut jobs = Vec::new();
    for run in api
        .list_within::<Id>("/actions/runs", &format!("head_sha={}&", escaped(commit)), "workflow_runs")
        .await?
    {
        jobs.extend(api.jobs_of(run.id).await?);
    }
    Ok(jobs)
}

pub(super) async fn jobs(api: &Api, commit: &str) -> Result<Vec<CiJob>> {
    let mut all = api.statuses(commit).await?;
    let mut listed = None;
    for job in &mut all {
        if let Some(key) = key_of(&job.key.name) {
            job.key = key;
        }
        // Actions reports it as a failure.
        if job.summary.as_deref() == Some("Has been cancelled") {
            job.state = CiState::Cancelled;
        }
        // Older versions report it as a success.
        if job.summary.as_deref() == Some("Has been skipped") {
            job.state = CiState::Skipped;
        }
        let Some(page) = job.url.as_deref().and_then(page_of) else { continue };
        if let Some(path) = job.url.as_deref().and_then(|url| api.path_on_site(url)) {
            job.url = Some(format!("{}/{path}", api.site));
        }
        if job.state == CiState::Failed && listed.is_none() {
            // Gitea 1.25 lists them only for an owner, and Forgejo not at all.
            listed = Some(if_allowed(list_jobs(api, commit).await)?.unwrap_or_default());
        }
        let known = listed
            .iter()
            .flatten()
            .find(|other| other.html_url.as_deref().and_then(page_of).as_ref() == Some(&page));
        job.log = Some(known.map_or(page, |known| LogSource::Job(known.id)));
    }
    Ok(all)
}

pub(super) async fn log(api: &Api, source: &LogSource, bytes_max: usize) -> Result<Log> {
    match source {
        LogSource::Job(job) => api.job_log(*job, bytes_max).await,
        LogSource::Page { run, job } => {
            let url =
                http::url(&format!("{}/{}/actions/runs/{run}/jobs/{job}/logs", api.site, api.repository()))?;
            let answer =
                Answer::fetch_end(http::checked_client(&url, &api.rule).await?.get(url), bytes_max).await?;
            if answer.status != 200 {
                return Err(Error::Refused(
                    "the forge names the logs of a private repository only to its owners".into(),
                ));
            }
            answer.into_log(bytes_max).await
        }
        LogSource::Annotations(_) => Err(Error::Gone("Gitea has no annotations".into())),
    }
}
