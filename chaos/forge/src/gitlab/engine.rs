//! Starts a pipeline for each new commit of a branch or merge request, and takes it to an end.
//!
//! Unlike on GitHub, an edit or the end of a draft starts nothing: <https://docs.gitlab.com/ci/pipelines/merge_request_pipelines/>

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};

use super::definition::{Definition, Planned, When};
use super::{Pipelines, Project, word};
use crate::git::Bare;
use crate::runners::Timeline;
use crate::script::{Ending, Variables, parse, play};
use crate::{Runners, number, text};

const FILE: &str = ".gitlab-ci.yml";

pub(super) struct Engine {
    runners: Runners,
    /// The commit of each branch and open merge request, by the `ref` of its pipelines.
    seen: BTreeMap<String, String>,
    timeline: Timeline<Due>,
    /// By pipeline.
    plans: BTreeMap<u64, Vec<Planned>>,
}

enum Due {
    Pipeline { fields: Value, plan: Result<Vec<Planned>, String> },
    End { job: u64, ending: Ending },
}

fn has_ended(job: &Value) -> bool {
    matches!(text(&job["status"]), "success" | "failed" | "canceled" | "skipped")
        || (job["status"] == "manual" && job["allow_failure"] == true)
}

impl Engine {
    /// A job stays `created` until the earlier stages have ended, which a blocking manual job prevents. `Ci::ProcessBuildService`.
    fn settle(&mut self, all: &mut Pipelines, git: &Bare) {
        for (pipeline, plan) in &self.plans {
            for planned in plan {
                let Some(job) = all.job(*pipeline, &planned.name) else { continue };
                let (id, sha, mut status) = (number(&job["id"]), word(&job["sha"]), word(&job["status"]));
                let earlier = plan.iter().filter(|other| other.rank < planned.rank);
                let earlier = Vec::from_iter(earlier.filter_map(|other| all.job(*pipeline, &other.name)));
                if status == "created" && earlier.iter().all(|job| has_ended(job)) {
                    let has_failed =
                        earlier.iter().any(|job| job["status"] == "failed" && job["allow_failure"] == false);
                    let next = match planned.when {
                        When::Always => "pending",
                        _ if has_failed => "skipped",
                        When::Manual => "manual",
                        _ => "pending",
                    };
                    status = next.into();
                    all.change_job(id, json!({"status": next}), None);
                }
                if status == "pending" && self.runners.lack_minutes {
                    // The reasons are those of `Enums::Ci::CommitStatus`.
                    all.change_job(
                        id,
                        json!({"status": "failed", "failure_reason": "ci_quota_exceeded"}),
                        None,
                    );
                } else if status == "pending" && !self.runners.are_offline {
                    all.change_job(id, json!({"status": "running", "started_at": super::stamp()}), None);
                    let ending = play(&planned.script, git, &sha);
                    self.timeline.add(ending.after, Due::End { job: id, ending });
                }
            }
        }
    }

    /// `Ci::PipelineCreation::CancelRedundantPipelinesService`, with its `conservative` strategy. It spares pipelines of the same commit,
    /// so one of a merge request never cancels that of its branch.
    fn cancel_redundant(&self, all: &mut Pipelines, new: &Value) {
        let older = all.list(|old| old["ref"] == new["ref"] && old["sha"] != new["sha"]);
        for pipeline in crate::items(&older).iter().map(|fields| number(&fields["id"])) {
            let plan = self.plans.get(&pipeline).into_iter().flatten();
            let jobs = Vec::from_iter(
                plan.filter_map(|planned| Some((planned, all.job(pipeline, &planned.name)?.clone()))),
            );
            if jobs.iter().all(|(planned, job)| planned.is_interruptible || job["started_at"].is_null()) {
                for (_, job) in jobs.iter().filter(|(_, job)| !has_ended(job)) {
                    all.change_job(number(&job["id"]), json!({"status": "canceled"}), None);
                }
            }
        }
    }

    fn handle(&mut self, due: Due, all: &mut Pipelines) {
        match due {
            Due::End { job, ending } if all.is_running(job) => {
                let fields = match ending.code {
                    0 => json!({"status": "success"}),
                    _ => json!({"status": "failed", "failure_reason": "script_failure"}),
                };
                all.change_job(job, fields, Some(&ending.output));
            }
            Due::End { .. } => {}
            Due::Pipeline { mut fields, plan } => match plan {
                // It fails without a job (BigBodyCobain/Shadowbroker#329). `API::Entities::Ci::Pipeline` leaves out its reason,
                // `user_not_verified`, and `yaml_errors` is only for a `config_error`.
                Ok(_) if self.runners.distrust_author => {
                    fields["status"] = json!("failed");
                    self.plans.insert(all.add(fields), Vec::new());
                }
                Ok(plan) => {
                    self.cancel_redundant(all, &fields);
                    let pipeline = all.add(fields);
                    for Planned { name, stage, may_fail, .. } in &plan {
                        let job = json!({"name": name, "stage": stage, "status": "created", "allow_failure": may_fail});
                        all.add_job(pipeline, job, "");
                    }
                    self.plans.insert(pipeline, plan);
                }
                Err(why) => {
                    (fields["status"], fields["yaml_errors"]) = (json!("failed"), json!(why));
                    self.plans.insert(all.add(fields), Vec::new());
                }
            },
        }
    }
}

impl Project {
    pub(crate) fn set_runners(&mut self, runners: Runners) {
        let (timeline, plans) = self
            .engine
            .take()
            .map_or_else(|| (Timeline::new(), BTreeMap::new()), |old| (old.timeline, old.plans));
        self.engine = Some(Engine { runners, seen: self.tips(), timeline, plans });
    }

    pub(crate) fn skip_ci_time(&mut self, duration: Duration) {
        self.engine.as_mut().expect("runners").timeline.skip(duration);
    }

    pub(crate) fn play_manual_jobs(&mut self) {
        for id in self.pipelines.blocking_manual_jobs() {
            self.pipelines.change_job(id, json!({"status": "pending"}), None);
        }
    }

    pub(crate) fn started_pipelines(&self) -> Vec<String> {
        let is_started = |id: u64| self.engine.as_ref().is_some_and(|engine| engine.plans.contains_key(&id));
        let all = self.pipelines.list(|pipeline| is_started(number(&pipeline["id"])));
        let describe = |one: &Value| format!("pipeline {}: {}", text(&one["source"]), text(&one["status"]));
        crate::items(&all).iter().rev().map(describe).collect()
    }

    fn tips(&self) -> BTreeMap<String, String> {
        let open = self.merge_requests.iter().filter(|(_, thread)| thread.fields["state"] == "opened");
        let requests = open
            .map(|(iid, thread)| (format!("refs/merge-requests/{iid}/head"), word(&thread.fields["sha"])));
        self.heads.clone().into_iter().chain(requests).collect()
    }

    fn definition(&self, revision: &str) -> Option<String> {
        self.git.attempt(&["cat-file", "blob", &format!("{revision}:{FILE}")]).ok()
    }

    /// What the linter says, if the runners have a definition.
    pub(super) fn lint(&self, revision: &str) -> Option<Value> {
        let yaml = self.engine.as_ref().and_then(|_| self.definition(revision))?;
        let errors =
            Vec::from_iter(parse::<Definition>(&yaml).and_then(|it| it.plan(&Variables::new())).err());
        Some(json!({"valid": errors.is_empty(), "errors": errors, "merged_yaml": yaml}))
    }

    /// There is none without a definition, or if the rules leave no job: `Enums::Ci::Pipeline.persistable_failure_reasons`.
    fn pipeline_for(&self, name: &str, sha: &str) -> Option<Due> {
        let iid = name
            .strip_prefix("refs/merge-requests/")
            .and_then(|rest| rest.trim_end_matches("/head").parse::<u64>().ok());
        let source = if iid.is_some() { "merge_request_event" } else { "push" };
        let mut variables =
            vec![("$CI_PIPELINE_SOURCE", source.to_owned()), ("$CI_DEFAULT_BRANCH", "main".into())];
        if let Some(iid) = iid {
            let is_draft = self.merge_requests[&iid].fields["draft"].to_string();
            variables
                .extend([("$CI_MERGE_REQUEST_IID", iid.to_string()), ("$CI_MERGE_REQUEST_DRAFT", is_draft)]);
        } else {
            let mut requests = self.merge_requests.values().map(|thread| &thread.fields);
            let is_open =
                requests.any(|fields| fields["state"] == "opened" && fields["source_branch"] == name);
            variables.push(("$CI_COMMIT_BRANCH", name.into()));
            variables.extend(is_open.then(|| ("$CI_OPEN_MERGE_REQUESTS", "some".into())));
        }
        let variables = variables.into_iter().map(|(name, value)| (name.to_owned(), value)).collect();
        let plan = parse::<Definition>(&self.definition(sha)?).and_then(|it| it.plan(&variables));
        let fields = json!({"sha": sha, "ref": name, "source": source});
        (!plan.as_ref().is_ok_and(Vec::is_empty)).then_some(Due::Pipeline { fields, plan })
    }

    /// Somebody asks for a new pipeline of a merge request, which does not take the usual delay.
    pub(super) fn run_pipeline(&mut self, iid: u64) {
        let sha = word(&self.merge_requests[&iid].fields["sha"]);
        let Some(mut engine) = self.engine.take() else { return self.pipelines.start(&sha, iid) };
        if let Some(due) = self.pipeline_for(&format!("refs/merge-requests/{iid}/head"), &sha) {
            engine.handle(due, &mut self.pipelines);
        }
        self.engine = Some(engine);
    }

    /// Catches up with the clock.
    pub(crate) fn advance_ci(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        loop {
            engine.settle(&mut self.pipelines, &self.git);
            let Some(due) = engine.timeline.take_due() else { break };
            engine.handle(due, &mut self.pipelines);
        }
    }

    /// To be called after each write.
    pub(crate) fn react(&mut self) {
        let Some(mut engine) = self.engine.take() else { return };
        let before = std::mem::replace(&mut engine.seen, self.tips());
        let mut moved =
            Vec::from_iter(engine.seen.iter().filter(|(name, sha)| before.get(*name) != Some(*sha)));
        moved.sort_by_key(|(name, _)| name.starts_with("refs/"));
        for (name, sha) in moved {
            for app in engine.runners.apps.iter().filter(|_| self.heads.contains_key(name)) {
                self.pipelines.add_report(sha, name, app);
            }
            if let Some(due) = self.pipeline_for(name, sha) {
                engine.timeline.add(engine.runners.delay, due);
            }
        }
        self.engine = Some(engine);
        self.advance_ci();
    }
}
