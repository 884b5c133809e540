//! Statuses, check runs, and the runs of workflows. Each run has a check suite, and each of its jobs is a check run with the job's id.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::engine::Plan;
use super::repository::unserved;
use super::{Call, Failure, Outcome, Repository, created, date, merged, new_id, not_found, require, user};
use crate::{App, OWNER, Protection, Reply, now, number, text};

pub(super) struct Run {
    pub(super) fields: Value,
    /// Of its last attempt.
    pub(super) jobs: Vec<Job>,
    /// `None` if a test has added it with its result.
    pub(super) plan: Option<Plan>,
}

pub(super) struct Job {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) status: &'static str,
    pub(super) conclusion: Option<String>,
    /// `None` if no runner has taken it.
    pub(super) log: Option<Reply>,
    /// The environment that holds it back.
    pub(super) gate: Option<(String, Protection)>,
    annotations: Vec<Value>,
    label: String,
    created_at: Value,
    completed_at: Value,
}

fn counted(key: &str, list: Vec<Value>) -> Value {
    json!({"total_count": list.len(), key: list})
}

impl Job {
    pub(super) fn new(name: &str, label: &str) -> Self {
        Self {
            id: new_id(),
            name: name.into(),
            status: "queued",
            conclusion: None,
            log: None,
            gate: None,
            annotations: Vec::new(),
            label: label.into(),
            created_at: date(now()),
            completed_at: Value::Null,
        }
    }

    pub(super) fn end(&mut self, conclusion: &str, annotation: Option<&str>) {
        (self.status, self.conclusion, self.completed_at) =
            ("completed", Some(conclusion.into()), date(now()));
        self.annotations.extend(annotation.map(|message| {
            json!({"path": ".github", "start_line": 1, "end_line": 1, "annotation_level": "failure", "message": message})
        }));
    }

    fn json(&self, run: &Value) -> Value {
        json!({
            "id": self.id, "name": self.name, "head_sha": run["head_sha"], "status": self.status, "conclusion": self.conclusion,
            "started_at": self.created_at, "completed_at": self.completed_at,
            "html_url": format!("{}/job/{}", text(&run["html_url"]), self.id),
        })
    }

    fn as_job(&self, run: &Value) -> Value {
        let step = json!({"name": "Run", "number": 1, "status": self.status, "conclusion": self.conclusion});
        let more = json!({
            "run_id": run["id"], "run_attempt": run["run_attempt"], "workflow_name": run["name"], "head_branch": run["head_branch"],
            "created_at": self.created_at, "labels": [self.label], "steps": Vec::from_iter(self.log.is_some().then_some(step)),
            "runner_id": u8::from(self.log.is_some()), "runner_name": if self.log.is_some() { "GitHub Actions 1" } else { "" },
        });
        merged(self.json(run), more)
    }

    fn as_pending_deployment(&self) -> Option<Value> {
        let (name, protection) = self.gate.as_ref().filter(|_| self.status == "waiting")?;
        let more = match protection {
            Protection::Reviewers => json!({"reviewers": [{"type": "User", "reviewer": user(OWNER)}]}),
            Protection::Timer { minutes } => {
                json!({"wait_timer": minutes, "wait_timer_started_at": self.created_at})
            }
        };
        Some(merged(json!({"environment": {"name": name}}), more))
    }

    fn as_check_run(&self, run: &Value) -> Value {
        let more = json!({
            "app": {"slug": "github-actions"}, "check_suite": {"id": run["check_suite_id"]},
            "output": {"annotations_count": self.annotations.len()},
        });
        merged(self.json(run), more)
    }
}

impl Run {
    pub(super) fn set_state(&mut self, status: &str, conclusion: Option<&str>) {
        if self.fields["status"] != status {
            self.fields["updated_at"] = date(now());
        }
        (self.fields["status"], self.fields["conclusion"]) = (json!(status), json!(conclusion));
    }

    /// It appears now.
    pub(super) fn stamp(&mut self) {
        self.fields["created_at"] = date(now());
        self.fields["updated_at"] = date(now());
    }

    /// The failed jobs run again, with those that depend on them, as the operation's description says.
    fn repeat(&mut self) -> Result<(), Failure> {
        require(self.fields["status"] == "completed", 403, "This workflow is already running")?;
        self.set_state("in_progress", None);
        self.fields["run_attempt"] = json!(number(&self.fields["run_attempt"]) + 1);
        if self.plan.is_some() {
            self.jobs.retain(|job| job.conclusion.as_deref() == Some("success"));
            return Ok(());
        }
        for job in &mut self.jobs {
            *job = Job { status: "in_progress", log: job.log.take(), ..Job::new(&job.name, &job.label) };
        }
        Ok(())
    }
}

impl Repository {
    /// `fields` has at least `head_sha` and `name`.
    pub(super) fn new_run(&self, fields: Value) -> Run {
        let id = new_id();
        let usual = json!({
            "id": id, "check_suite_id": new_id(), "run_attempt": 1, "event": "pull_request", "status": "pending",
            "path": format!(".github/workflows/{}.yml", text(&fields["name"])), "html_url": format!("{}/actions/runs/{id}", self.url()),
        });
        let mut fields = created(merged(usual, fields));
        let workflow =
            text(&fields["path"]).bytes().fold(0u32, |id, byte| id.rotate_left(5) ^ u32::from(byte));
        fields["workflow_id"] = json!(workflow);
        Run { fields, jobs: Vec::new(), plan: None }
    }

    /// `fields` has at least `head_sha`, `name` and `conclusion`. The one job, if there is any, ends as the run does.
    pub(crate) fn add_run(&mut self, fields: Value, job: Option<(&str, Reply)>) {
        let status = if fields["conclusion"].is_null() { "in_progress" } else { "completed" };
        let mut run = self.new_run(merged(json!({"status": status, "conclusion": null}), fields));
        if let Some((name, log)) = job {
            let mut job = Job { status, log: Some(log), ..Job::new(name, "any") };
            if let Some(conclusion) = run.fields["conclusion"].as_str() {
                job.end(conclusion, None);
            }
            run.jobs.push(job);
        }
        self.runs.push(run);
    }

    pub(super) fn add_report(&mut self, commit: &str, app: &App) {
        let (state, url) = (if app.passes { "success" } else { "failure" }, "https://app.example.invalid/");
        if app.is_check_run {
            return self.check_runs.push(json!({
                "id": new_id(), "name": app.name, "head_sha": commit, "status": "completed", "conclusion": state, "details_url": url,
                "app": {"slug": app.name.to_lowercase()}, "check_suite": {"id": new_id()}, "output": {"title": app.summary},
            }));
        }
        let status =
            json!({"context": app.name, "state": state, "description": app.summary, "target_url": url});
        self.statuses.entry(commit.into()).or_default().insert(app.name.into(), created(status));
    }

    fn job(&self, id: u64) -> Option<&Job> {
        self.runs.iter().flat_map(|run| &run.jobs).find(|job| job.id == id)
    }

    pub(super) fn log_of(&self, job: u64) -> Option<&Reply> {
        self.job(job)?.log.as_ref()
    }

    fn named_run(&mut self, call: &Call<'_>) -> Result<&mut Run, Failure> {
        self.runs
            .iter_mut()
            .find(|run| run.fields["id"].as_u64() == call.number("run_id"))
            .ok_or_else(not_found)
    }

    pub(super) fn answer_ci(&mut self, call: &Call<'_>) -> Outcome {
        let name = call.argument("ref");
        let commit = self.heads.get(&name).unwrap_or(&name).clone();
        let body = match call.operation.id() {
            "repos/create-commit-status" => {
                self.require_writer(&call.login)?;
                require(
                    text(&call.body["description"]).chars().count() <= 140,
                    422,
                    "description is too long",
                )?;
                let status = created(call.body.clone());
                self.statuses
                    .entry(call.argument("sha"))
                    .or_default()
                    .insert(text(&status["context"]).into(), status.clone());
                return Ok((201, status));
            }
            "repos/get-combined-status-for-ref" => {
                let all: Vec<_> =
                    self.statuses.get(&commit).into_iter().flat_map(BTreeMap::values).cloned().collect();
                let worst = ["failure", "pending", "success"]
                    .into_iter()
                    .find(|state| all.iter().any(|one| one["state"] == *state));
                merged(
                    counted("statuses", all),
                    json!({"sha": commit, "state": worst.unwrap_or("pending"), "repository": self.json()}),
                )
            }
            "checks/list-for-ref" => {
                let of_jobs =
                    self.runs.iter().flat_map(|run| run.jobs.iter().map(|job| job.as_check_run(&run.fields)));
                let mut all = Vec::from_iter(of_jobs.chain(self.check_runs.iter().cloned()));
                all.retain(|check| check["head_sha"] == commit);
                all.sort_by_key(|check| std::cmp::Reverse(number(&check["id"])));
                counted("check_runs", all)
            }
            "checks/list-annotations" => {
                let job = call.number("check_run_id").and_then(|id| self.job(id));
                job.into_iter().flat_map(|job| job.annotations.clone()).collect()
            }
            "actions/list-workflow-runs-for-repo" => {
                let is_wanted = |run: &&Value| {
                    [("head_sha", "head_sha"), ("event", "event"), ("branch", "head_branch")].into_iter().all(
                        |(name, field)| {
                            call.request.parameter(name).is_none_or(|wanted| run[field] == wanted)
                        },
                    )
                };
                counted(
                    "workflow_runs",
                    self.runs.iter().rev().map(|run| &run.fields).filter(is_wanted).cloned().collect(),
                )
            }
            "actions/list-jobs-for-workflow-run" => {
                let run = self.named_run(call)?;
                counted("jobs", run.jobs.iter().map(|job| job.as_job(&run.fields)).collect())
            }
            "actions/get-pending-deployments-for-run" => {
                self.named_run(call)?.jobs.iter().filter_map(Job::as_pending_deployment).collect()
            }
            "actions/re-run-workflow-failed-jobs" => {
                return self.named_run(call)?.repeat().map(|()| (201, json!({})));
            }
            _ => return Err(unserved()),
        };
        Ok((200, body))
    }
}
