//! Pipelines. A job, a bridge to a child pipeline and a commit status are all rows of one table, as they are in GitLab.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::{Call, Outcome, failure, no_route, not_found, stamp, word};
use crate::fake::{merged, new_id};
use crate::{App, Reply, number, text};

/// Those that a commit status can have.
const STATUSES: [&str; 6] = ["running", "pending", "manual", "failed", "canceled", "success"];

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Pipelines {
    /// Bridges are served only under their newer name, `trigger_jobs`.
    pub has_renamed_bridges: bool,
    /// What the linter says. `None` if the project has no definition.
    pub lint: Option<Value>,
    project: u64,
    url: String,
    all: BTreeMap<u64, Value>,
    /// Without those that have run again. A bridge has a `downstream_pipeline`.
    jobs: Vec<Value>,
    logs: BTreeMap<String, String>,
}

impl Pipelines {
    pub(super) fn new(project: u64, url: String) -> Self {
        Self { project, url, ..Self::default() }
    }

    /// `fields` has at least `sha` and `ref`.
    pub fn add(&mut self, fields: Value) -> u64 {
        let id = new_id();
        let usual = json!({
            "id": id, "iid": self.all.len() + 1, "project_id": self.project, "source": "push", "status": "created",
            "created_at": stamp(), "yaml_errors": null, "web_url": format!("{}/-/pipelines/{id}", self.url),
        });
        self.all.insert(id, merged(usual, fields));
        id
    }

    /// `fields` has at least `name` and `status`.
    pub fn add_job(&mut self, pipeline: u64, fields: Value, log: &str) -> Value {
        let id = new_id();
        self.jobs.retain(|job| job["pipeline_id"] != pipeline || job["name"] != fields["name"]);
        let usual = json!({
            "id": id, "pipeline_id": pipeline, "sha": self.all[&pipeline]["sha"], "stage": "test", "allow_failure": false,
            "web_url": format!("{}/-/jobs/{id}", self.url),
        });
        let job = merged(usual, fields);
        self.jobs.push(job.clone());
        self.change_job(id, json!({}), Some(log));
        job
    }

    /// Its pipeline's status follows, as in `Gitlab::Ci::Status::Composite`.
    pub(super) fn change_job(&mut self, id: u64, fields: Value, log: Option<&str>) {
        let job = self.jobs.iter_mut().find(|job| job["id"] == id).expect("the job");
        *job = merged(job.take(), fields);
        let pipeline = number(&job["pipeline_id"]);
        if let Some(log) = log {
            let trace = format!(
                "section_start:1767225600:step_script\r\x1b[0K{log}\nsection_end:1767225601:step_script\r\x1b[0K"
            );
            self.logs.insert(id.to_string(), trace);
        }
        let has = |status: &&str| {
            let is_excusable = matches!(*status, "manual" | "failed" | "canceled");
            self.jobs_of(pipeline)
                .any(|job| job["status"] == *status && !(is_excusable && job["allow_failure"] == true))
        };
        let status = ["running", "pending", "manual", "created", "failed", "canceled"].into_iter().find(has);
        self.all.entry(pipeline).and_modify(|fields| fields["status"] = json!(status.unwrap_or("success")));
    }

    pub(super) fn job(&self, pipeline: u64, name: &str) -> Option<&Value> {
        self.jobs_of(pipeline).find(|job| job["name"] == name)
    }

    pub(super) fn is_running(&self, id: u64) -> bool {
        self.jobs.iter().any(|job| job["id"] == id && job["status"] == "running")
    }

    pub(super) fn blocking_manual_jobs(&self) -> Vec<u64> {
        let all = self.jobs.iter().filter(|job| job["status"] == "manual" && job["allow_failure"] == false);
        all.map(|job| number(&job["id"])).collect()
    }

    /// The commit is new, so the status gets a pipeline of its own.
    pub(super) fn add_report(&mut self, sha: &str, branch: &str, app: &App) {
        let pipeline = self.add(json!({"sha": sha, "ref": branch, "source": "external"}));
        let status = json!({
            "name": app.name, "status": if app.passes { "success" } else { "failed" }, "stage": "external",
            "description": app.summary, "target_url": "https://app.example.invalid/", "web_url": null,
        });
        self.add_job(pipeline, status, "");
    }

    /// Without `strategy: depend`, its bridge has succeeded whatever becomes of the child. `bridge` has at least a `name`.
    pub fn add_child(&mut self, parent: u64, bridge: Value) -> u64 {
        let above = &self.all[&parent];
        let child = self.add(json!({"sha": above["sha"], "ref": above["ref"], "source": "parent_pipeline"}));
        self.add_job(
            parent,
            merged(json!({"status": "success", "downstream_pipeline": self.all[&child]}), bridge),
            "",
        );
        child
    }

    /// What a push to a merge request starts.
    pub(super) fn start(&mut self, sha: &str, iid: u64) {
        let name = format!("refs/merge-requests/{iid}/head");
        let pipeline = self.add(json!({"sha": sha, "ref": name, "source": "merge_request_event"}));
        self.add_job(pipeline, json!({"name": "prepare", "status": "pending"}), "");
    }

    /// Gives the job `build` its result, in a child of the commit's pipeline.
    pub(crate) fn run_child(&mut self, sha: &str, name: &str, status: &str, log: &str) {
        let known = self.list(|pipeline| pipeline["sha"] == sha && pipeline["source"] != "external")[0]["id"]
            .as_u64();
        let parent = known.unwrap_or_else(|| self.add(json!({"sha": sha, "ref": "main"})));
        self.add_job(parent, json!({"name": "prepare", "status": "success"}), "");
        let child = self.add_child(parent, json!({"name": name}));
        self.add_job(child, json!({"name": "build", "status": status}), log);
    }

    fn jobs_of(&self, pipeline: u64) -> impl DoubleEndedIterator<Item = &Value> {
        self.jobs.iter().filter(move |job| job["pipeline_id"] == pipeline)
    }

    /// The newest first, and no children.
    pub fn list(&self, is_wanted: impl Fn(&Value) -> bool) -> Value {
        self.all
            .values()
            .rev()
            .filter(|fields| fields["source"] != "parent_pipeline" && is_wanted(fields))
            .cloned()
            .collect()
    }

    pub(super) fn statuses(&self, call: &Call<'_>, sha: &str) -> Value {
        self.jobs
            .iter()
            .filter(|job| job["sha"] == sha && call.selects(job, &["stage", "name"]))
            .cloned()
            .collect()
    }

    /// `Ci::CreateCommitStatusService`. Where no pipeline fits, it makes one, which then counts as the merge request's.
    pub(super) fn set_status(&mut self, call: &Call<'_>, sha: &str, branch: Option<&str>) -> Outcome {
        let params = &call.params;
        if !STATUSES.contains(&text(&params["state"])) {
            return Err(Reply::json(400, &json!({"error": "state does not have a valid value"})).into());
        }
        if text(&params["description"]).chars().count() > 255 {
            return Err(failure(400, json!({"description": ["is too long (maximum is 255 characters)"]})));
        }
        let fitting = self.list(|pipeline| {
            pipeline["sha"] == sha
                && call.selects(pipeline, &["ref"])
                && params["pipeline_id"].as_u64().is_none_or(|id| pipeline["id"] == id)
        });
        let pipeline = match (fitting[0]["id"].as_u64(), params["ref"].as_str().or(branch)) {
            (Some(id), _) => id,
            (None, Some(name)) => self.add(json!({"sha": sha, "ref": name, "source": "external"})),
            (None, None) => return Err(not_found("References for commit")),
        };
        let is_pending =
            self.jobs_of(pipeline).any(|job| job["name"] == params["name"] && job["status"] == "pending");
        if is_pending && params["state"] == "pending" {
            return Err(failure(400, "Cannot transition status via :enqueue from :pending"));
        }
        let status = json!({
            "name": params["name"], "status": params["state"], "stage": "external", "description": params["description"],
            "target_url": params["target_url"], "web_url": null,
        });
        Ok(self.add_job(pipeline, status, ""))
    }

    pub(super) fn answer(&mut self, call: &Call<'_>, path: &[&str]) -> Outcome {
        let (id, rest) = match *path {
            ["pipelines"] => return Ok(self.list(|pipeline| call.selects(pipeline, &["sha", "ref"]))),
            ["ci", "lint"] => {
                let errors = ["Please provide content of .gitlab-ci.yml"];
                return Ok(self.lint.clone().unwrap_or_else(|| json!({"valid": false, "errors": errors})));
            }
            ["jobs", id, "trace"] => {
                let log = self.logs.get(id).ok_or_else(|| not_found("Job"))?;
                return Err(Reply::new(200, log.as_str()).with("content-type", "text/plain").into());
            }
            ["pipelines", id, ref rest @ ..] => (id, rest),
            _ => return Err(no_route()),
        };
        let fields = self
            .all
            .values()
            .find(|fields| word(&fields["id"]) == id)
            .ok_or_else(|| not_found("Pipeline"))?
            .clone();
        let id = number(&fields["id"]);
        let own = self.jobs_of(id).rev().filter(|job| job["stage"] != "external").cloned();
        let (bridges, jobs): (Vec<_>, Vec<_>) = own.partition(|job| job.get("downstream_pipeline").is_some());
        match (rest, self.has_renamed_bridges) {
            ([], _) => Ok(fields),
            (["jobs"], _) => Ok(jobs.into()),
            (["bridges"], false) | (["trigger_jobs"], true) => Ok(bridges.into()),
            (["retry"], _) => {
                for job in jobs.iter().filter(|job| matches!(text(&job["status"]), "failed" | "canceled")) {
                    let again = json!({"name": job["name"], "stage": job["stage"], "allow_failure": job["allow_failure"], "status": "pending"});
                    self.add_job(id, again, "");
                }
                for job in jobs.iter().filter(|job| job["status"] == "skipped") {
                    self.change_job(number(&job["id"]), json!({"status": "created"}), None);
                }
                Ok(fields)
            }
            _ => Err(no_route()),
        }
    }
}
