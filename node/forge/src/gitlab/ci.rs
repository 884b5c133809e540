//! Pipelines, their children, and commit statuses, which GitLab keeps as jobs of a pipeline.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::Deserialize;
use serde_json::json;

use super::wire::{Feature, MergeRequest, Project, State};
use crate::api::{Api, List, if_allowed};
use crate::http::escaped;
use crate::wire::non_empty;
use crate::{CiDefinition, CiJob, CiState, Error, JobKey, Log, LogSource, Result, StatusState};

/// The source of a pipeline that only holds statuses, and the stage of those.
const EXTERNAL: &str = "external";
/// Of one commit, with their children. GitLab's own default limit is the same.
const PIPELINES_MAX: usize = 1000;
const SUMMARY_CHARS: usize = 255;
/// For a pipeline that has failed without a job, although its definition is valid. The API gives no reason.
const NOT_STARTED: &str =
    "The pipeline was not started. On GitLab.com, the bot's account may lack identity verification.";
/// A pipeline appears a moment after its push.
const PIPELINE_WAIT: Duration = Duration::from_secs(8);

#[derive(Clone, Deserialize)]
struct Pipeline {
    id: u64,
    project_id: Option<u64>,
    sha: String,
    #[serde(rename = "ref")]
    name: String,
    status: String,
    source: Option<String>,
    web_url: Option<String>,
    /// Not in a list.
    yaml_errors: Option<String>,
}

/// Also a status, or a *bridge*: a job that starts another pipeline.
#[derive(Deserialize)]
struct Job {
    id: u64,
    name: String,
    status: String,
    allow_failure: bool,
    web_url: Option<String>,
    target_url: Option<String>,
    description: Option<String>,
    failure_reason: Option<String>,
    downstream_pipeline: Option<Pipeline>,
}

#[derive(Deserialize)]
struct Commit {
    parent_ids: Vec<String>,
}

#[derive(Default, Deserialize)]
struct Lint {
    errors: Vec<String>,
    /// With all that it includes.
    merged_yaml: Option<String>,
}

/// A pipeline that has yet to be read, with what its jobs inherit.
struct Visit {
    pipeline: Pipeline,
    key: JobKey,
    may_fail: bool,
}

/// `None` if it says nothing about the commit.
fn state(status: &str, may_fail: bool) -> Option<CiState> {
    Some(match status {
        "skipped" => return None,
        "manual" | "canceled" | "scheduled" if may_fail => return None,
        "success" => CiState::Passed,
        "failed" => CiState::Failed,
        "canceled" => CiState::Cancelled,
        "manual" => CiState::Blocked,
        "created"
        | "waiting_for_resource"
        | "waiting_for_callback"
        | "preparing"
        | "pending"
        | "running"
        | "scheduled"
        | "canceling" => CiState::Running,
        _ => CiState::Unreadable,
    })
}

impl Pipeline {
    fn is_external(&self) -> bool {
        self.source.as_deref() == Some(EXTERNAL)
    }
}

impl Job {
    fn read(self, key: &JobKey, may_fail: bool) -> Option<CiJob> {
        let may_fail = may_fail || self.allow_failure;
        Some(CiJob {
            key: JobKey { name: self.name, ..key.clone() },
            attempt: self.id,
            state: state(&self.status, may_fail)?,
            may_fail,
            summary: non_empty(self.description).or(self.failure_reason),
            url: self.web_url.or_else(|| non_empty(self.target_url)),
            ..CiJob::default()
        })
    }
}

pub(super) async fn definition(api: &Api, branch: &str) -> Result<CiDefinition> {
    let path = format!("/ci/lint?content_ref={}", escaped(branch));
    let lint = if_allowed(api.get::<Lint>(&path).await)?.unwrap_or_default();
    // That is GitLab's error for a repository without the file.
    let error = lint.errors.into_iter().find(|error| !error.starts_with("Please provide content of"));
    let yaml = lint.merged_yaml.unwrap_or_default().to_lowercase();
    let depends_on_draft = yaml.contains("ci_merge_request_draft")
        || (yaml.contains("ci_merge_request_title")
            && ["draft", "]raft"].iter().any(|word| yaml.contains(word)));
    Ok(CiDefinition { error, depends_on_draft, needs_start: depends_on_draft })
}

/// Whether a definition is invalid because its pipeline's user cannot read what it includes. GitLab says so only in words.
fn is_denied(error: &str) -> bool {
    ["not found or access denied", "sufficient permissions"].iter().any(|words| error.contains(words))
}

/// The newest on `refs/merge-requests/NUMBER/KIND`.
async fn pipeline_of_request(api: &Api, number: u64, kind: &str) -> Result<Option<Pipeline>> {
    let name = escaped(&format!("refs/merge-requests/{number}/{kind}"));
    Ok(api.get::<Vec<Pipeline>>(&format!("/pipelines?ref={name}&per_page=1")).await?.pop())
}

pub(super) async fn queued_commit(api: &Api, number: u64) -> Result<Option<String>> {
    Ok(if_allowed(pipeline_of_request(api, number, "train").await)?.flatten().map(|pipeline| pipeline.sha))
}

/// The newest first, and without children. One of *merged results* has run on a merge of the commit into its target.
async fn pipelines_of(api: &Api, commit: &str) -> Result<Vec<Pipeline>> {
    let sha = escaped(commit);
    let mut all: Vec<Pipeline> = api.get(&format!("/pipelines?sha={sha}&per_page=100")).await?;
    let requests =
        if_allowed(api.list::<MergeRequest>(&format!("/repository/commits/{sha}/merge_requests")).await)?;
    for request in requests.unwrap_or_default() {
        if request.common.state == State::Opened
            && request.sha.as_deref() == Some(commit)
            && let Some(pipeline) = pipeline_of_request(api, request.common.iid, "merge").await?
        {
            let merge = if_allowed(
                api.get::<Commit>(&format!("/repository/commits/{}", escaped(&pipeline.sha))).await,
            )?;
            all.extend(
                merge
                    .filter(|merge| merge.parent_ids.iter().any(|parent| parent == commit))
                    .map(|_| pipeline),
            );
        }
    }
    all.sort_by_key(|pipeline| std::cmp::Reverse(pipeline.id));
    Ok(all)
}

pub(super) async fn jobs(api: &Api, commit: &str) -> Result<Vec<CiJob>> {
    match Box::pin(read_jobs(api, commit)).await {
        Err(Error::Refused(why)) => {
            let has_ci = api.get::<Project>("").await?.builds_access_level != Feature::Disabled;
            let key = JobKey::named("pipelines");
            Ok(Vec::from_iter(has_ci.then(|| CiJob {
                key,
                state: CiState::Unreadable,
                summary: Some(why),
                ..CiJob::default()
            })))
        }
        result => result,
    }
}

async fn read_jobs(api: &Api, commit: &str) -> Result<Vec<CiJob>> {
    let mut pipelines = pipelines_of(api, commit).await?;
    let mut statuses = BTreeMap::new();
    for sha in BTreeSet::from_iter(pipelines.iter().map(|pipeline| escaped(&pipeline.sha))) {
        let list = List {
            path: &format!("/repository/commits/{sha}/statuses"),
            query: "stage=external&",
            ..List::default()
        };
        statuses.extend(api.read_list::<Job>(&list).await?.1.into_iter().map(|status| (status.id, status)));
    }
    // A pipeline replaces the earlier ones of its branch or merge request. A schedule's often has other jobs.
    let mut seen = BTreeSet::new();
    pipelines.retain(|pipeline| {
        let owner = pipeline.name.trim_end_matches("/head").trim_end_matches("/merge").to_owned();
        !pipeline.is_external() && seen.insert((owner, pipeline.source.as_deref() == Some("schedule")))
    });
    let root = |pipeline: Pipeline| Visit {
        key: JobKey { event: pipeline.source.clone(), ..JobKey::default() },
        pipeline,
        may_fail: false,
    };
    let mut visits = Vec::from_iter(pipelines.into_iter().map(root));
    let mut jobs = Vec::new();
    for _ in 0..=PIPELINES_MAX {
        let Some(visit) = visits.pop() else {
            // A project can have a stage of that name too.
            statuses.retain(|id, _| jobs.iter().all(|job: &CiJob| job.attempt != *id));
            let newest =
                BTreeMap::from_iter(statuses.into_values().map(|status| (status.name.clone(), status)));
            jobs.extend(newest.into_values().filter_map(|status| status.read(&JobKey::default(), false)));
            return Ok(jobs);
        };
        jobs.extend(visit.read(api, &mut visits).await?);
    }
    Err(Error::Refused(format!("the commit has more than {PIPELINES_MAX} pipelines")))
}

impl Visit {
    /// Adds its children to `later`.
    async fn read(self, api: &Api, later: &mut Vec<Self>) -> Result<Vec<CiJob>> {
        let Self { pipeline, key, may_fail } = self;
        let path = format!("/pipelines/{}", pipeline.id);
        let own = api.list::<Job>(&format!("{path}/jobs")).await?;
        let bridges = match api.list::<Job>(&format!("{path}/bridges")).await {
            Err(Error::Gone(_)) => api.list(&format!("{path}/trigger_jobs")).await?,
            listed => listed?,
        };
        if own.is_empty() && bridges.is_empty() {
            // It is still being made, or its definition is invalid.
            let Pipeline { id, status, yaml_errors, web_url, .. } = api.get(&path).await?;
            let state = match &yaml_errors {
                // No commit can fix that.
                Some(error) if is_denied(error) && !may_fail => Some(CiState::Unreadable),
                Some(_) => state("failed", may_fail),
                None => state(&status, may_fail),
            };
            let key = JobKey { name: "pipeline".into(), ..key };
            let job = |state| CiJob {
                key,
                attempt: id,
                state,
                summary: yaml_errors.or_else(|| (state == CiState::Failed).then(|| NOT_STARTED.into())),
                may_fail,
                url: web_url,
                ..CiJob::default()
            };
            return Ok(Vec::from_iter(state.map(job)));
        }
        let with_log =
            |job: CiJob| CiJob { log: Some(LogSource::Job(job.attempt)), run: Some(pipeline.id), ..job };
        let mut jobs =
            Vec::from_iter(own.into_iter().filter_map(|job| job.read(&key, may_fail)).map(with_log));
        for mut bridge in bridges {
            // For a pipeline in another project, the bridge's own status counts.
            match bridge.downstream_pipeline.take().filter(|child| child.project_id == pipeline.project_id) {
                Some(child) => {
                    let workflow = JobKey { name: bridge.name, event: None, ..key.clone() }.to_string();
                    let key = JobKey { workflow: Some(workflow), ..key.clone() };
                    later.push(Self { pipeline: child, key, may_fail: may_fail || bridge.allow_failure });
                }
                None => jobs.extend(bridge.read(&key, may_fail)),
            }
        }
        Ok(jobs)
    }
}

pub(super) async fn log(api: &Api, source: &LogSource, bytes_max: usize) -> Result<Log> {
    let LogSource::Job(job) = source else { return Err(Error::Gone("GitLab has no such log".into())) };
    let log = api.job_log(*job, bytes_max).await?;
    Ok(Log { text: without_marks(&log.text), ..log })
}

/// Takes off a header such as `2026-01-01T00:00:00.000000Z 01O+`. Also returns whether the line continues the one before it.
fn without_header(line: &str) -> Option<(bool, &str)> {
    let (time, rest) = line.split_once("Z ")?;
    let (code, rest) = rest.split_at_checked(4)?;
    let is_time =
        time.get(10..11) == Some("T") && time.chars().all(|c| c.is_ascii_digit() || "-T:.".contains(c));
    let is_code = matches!(code.as_bytes(), [b'0'..=b'9', _, b'O' | b'E', b' ' | b'+']);
    (is_time && is_code).then(|| (code.ends_with('+'), rest))
}

/// Removes the runner's headers, and its marks for folding.
fn without_marks(log: &str) -> String {
    let mut text = String::with_capacity(log.len());
    let mut follows_mark = false;
    for line in log.split_inclusive('\n') {
        let (continues, line) = without_header(line).unwrap_or((false, line));
        // A mark ends in a carriage return, which has become a line end of its own.
        let is_mark = ["section_start:", "section_end:"].iter().any(|mark| line.starts_with(mark))
            || (follows_mark && line == "\n");
        if !is_mark {
            if continues && !follows_mark && text.ends_with('\n') {
                text.pop();
            }
            text.push_str(line);
        }
        follows_mark = is_mark;
    }
    text
}

async fn has_pipelines(api: &Api) -> Result<bool> {
    let recent: Vec<Pipeline> = api.get("/pipelines?per_page=20").await?;
    Ok(recent.iter().any(|pipeline| !pipeline.is_external()))
}

/// The status joins the commit's pipeline. Otherwise GitLab would make a new one of it, and judge the merge request by that alone.
pub(super) async fn set_status(
    api: &Api,
    commit: &str,
    name: &str,
    state: StatusState,
    summary: &str,
) -> Result<()> {
    let deadline = tokio::time::Instant::now() + PIPELINE_WAIT;
    let mut pipelines = pipelines_of(api, commit).await?;
    let is_required = pipelines.is_empty() && api.get::<Project>("").await?.requires_pipeline;
    let is_expected = is_required || (pipelines.is_empty() && has_pipelines(api).await?);
    while pipelines.is_empty() && is_expected && tokio::time::Instant::now() <= deadline {
        tokio::time::sleep(Duration::from_secs(1)).await;
        pipelines = pipelines_of(api, commit).await?;
    }
    if pipelines.is_empty() && is_required {
        return Err(Error::Refused(
            "the commit has no pipeline, and a status would pass for the one that a merge requires".into(),
        ));
    }
    // GitLab prefers a merge request's own pipeline to that of its branch.
    let pipeline =
        pipelines.iter().min_by_key(|one| (one.is_external(), !one.name.starts_with("refs/merge-requests/")));
    let word = match state {
        StatusState::Pending => "pending",
        StatusState::Success => "success",
        StatusState::Failure => "failed",
    };
    let mut status =
        json!({"name": name, "state": word, "description": format!("{summary:.SUMMARY_CHARS$}")});
    if let Some(pipeline) = pipeline {
        status["pipeline_id"] = json!(pipeline.id);
        status["ref"] = json!(pipeline.name);
    }
    match api.post(&format!("/statuses/{}", escaped(pipeline.map_or(commit, |one| &one.sha))), status).await {
        // It is pending already.
        Err(Error::Refused(why)) if state == StatusState::Pending && why.contains("Cannot transition") => {
            Ok(())
        }
        result => result.map(drop),
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_log_loses_its_marks_with_and_without_times() {
        for (log, expected) in [
            ("section_start:1:a\r\x1b[0Kone\nsection_end:2:a\r\x1b[0K", "one\n"),
            (
                "@01O one\n@00O section_end:1:a\r\x1b[0K\n@00O+section_start:1:b\r\x1b[0K\n@00O+two\n",
                "one\ntwo\n",
            ),
            ("@01E o\n@01E+ne\n@01O \n@01O two", "one\n\ntwo"),
            ("@the program's own time\nZ größe", "@the program's own time\nZ größe"),
        ] {
            let [log, expected] =
                [log, expected].map(|text| text.replace('@', "2026-01-01T00:00:00.000000Z "));
            assert_eq!(super::without_marks(&crate::text::plain(&log)), expected);
        }
    }
}
