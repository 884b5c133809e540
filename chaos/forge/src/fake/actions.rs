//! Statuses, and the runs of workflows. Each run has a check suite, and each of its jobs is a check run with the job's id.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::repository::unserved;
use super::{Call, Outcome, Repository, created, merged, new_id, not_found, require};
use crate::{Reply, text};

pub(super) struct Run {
    fields: Value,
    /// Of its last attempt, each with its log.
    jobs: Vec<(Value, Reply)>,
}

fn progress(conclusion: &Value) -> Value {
    json!({"status": if conclusion.is_null() { "in_progress" } else { "completed" }, "conclusion": conclusion})
}

impl Repository {
    /// `fields` has at least `head_sha`, `name` and `conclusion`. The one job, if there is any, ends as the run does.
    pub(crate) fn add_run(&mut self, fields: Value, job: Option<(&str, Reply)>) {
        let state = progress(&fields["conclusion"]);
        let jobs = Vec::from_iter(job.map(|(name, log)| {
            (
                merged(json!({"id": new_id(), "head_sha": fields["head_sha"], "name": name}), state.clone()),
                log,
            )
        }));
        let usual = json!({"id": new_id(), "check_suite_id": new_id(), "run_attempt": 1, "event": "pull_request", "path": format!(".github/workflows/{}.yml", text(&fields["name"]))});
        self.runs.push(Run { fields: merged(merged(usual, state), fields), jobs });
    }

    pub(super) fn log_of(&self, job: u64) -> Option<&Reply> {
        self.runs.iter().flat_map(|run| &run.jobs).find(|(fields, _)| fields["id"] == job).map(|(_, log)| log)
    }

    pub(super) fn answer_ci(&mut self, call: &Call<'_>) -> Outcome {
        let name = call.request.parameter("head_sha").unwrap_or_else(|| call.argument("ref"));
        let commit = self.heads.get(&name).unwrap_or(&name);
        let event = call.request.parameter("event");
        let runs = self.runs.iter().rev().filter(|run| {
            event
                .as_ref()
                .map_or_else(|| run.fields["head_sha"] == *commit, |event| run.fields["event"] == *event)
        });
        let named = self
            .runs
            .iter()
            .position(|run| run.fields["id"].as_u64() == call.number("run_id"))
            .ok_or_else(not_found);
        let counted = |key: &str, list: Vec<Value>| json!({"total_count": list.len(), key: list});
        let jobs = |run: &Run, more: Value| {
            Vec::from_iter(run.jobs.iter().map(|(job, _)| merged(job.clone(), more.clone())))
        };
        let body = match call.operation.id() {
            "repos/create-commit-status" => {
                self.require_writer(&call.login)?;
                require(text(&call.body["description"]).chars().count() <= 140, 422, "description is too long")?;
                let status = created(call.body.clone());
                self.statuses.entry(call.argument("sha")).or_default().insert(text(&status["context"]).into(), status.clone());
                return Ok((201, status));
            }
            "repos/get-combined-status-for-ref" => {
                let all: Vec<_> = self.statuses.get(commit).into_iter().flat_map(BTreeMap::values).cloned().collect();
                let worst = ["failure", "pending", "success"].into_iter().find(|state| all.iter().any(|one| one["state"] == *state));
                merged(counted("statuses", all), json!({"sha": commit, "state": worst.unwrap_or("pending"), "repository": self.json()}))
            }
            "checks/list-for-ref" => counted(
                "check_runs",
                runs.flat_map(|run| {
                    jobs(run, json!({"app": {"slug": "github-actions"}, "check_suite": {"id": run.fields["check_suite_id"]}}))
                })
                .collect(),
            ),
            "actions/list-workflow-runs-for-repo" => counted("workflow_runs", runs.map(|run| run.fields.clone()).collect()),
            "actions/list-jobs-for-workflow-run" => counted("jobs", jobs(&self.runs[named?], json!({"run_id": call.number("run_id")}))),
            "actions/re-run-workflow-failed-jobs" => {
                let run = &mut self.runs[named?];
                require(run.fields["status"] == "completed", 403, "This workflow is already running")?;
                run.fields = merged(run.fields.take(), progress(&Value::Null));
                run.fields["run_attempt"] = json!(crate::number(&run.fields["run_attempt"]) + 1);
                for (job, _) in &mut run.jobs {
                    *job = merged(job.take(), merged(json!({"id": new_id()}), progress(&Value::Null)));
                }
                return Ok((201, json!({})));
            }
            _ => return Err(unserved()),
        };
        Ok((200, body))
    }
}
