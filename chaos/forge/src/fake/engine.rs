//! Starts the workflows that listen to an event, and takes their runs to an end.
//!
//! The statuses and conclusions are those of <https://docs.github.com/en/pull-requests/reference/status-checks>.

use std::time::Duration;

use serde_json::{Value, json};

use super::Repository;
use super::actions::{Job, Run};
use super::events::{Event, Snapshot};
use super::workflow::{self, Workflow, expand};
use crate::git::Bare;
use crate::runners::Timeline;
use crate::script::{Ending, Variables, play};
use crate::{Protection, Reply, Runners, text};

/// The job fails at once, and only this annotation says why (Zene8/AgentSystem#530, nodejs/admin#980).
const NO_MINUTES: &str = "The job was not started because recent account payments have failed or your spending limit needs to be \
    increased. Please check the 'Billing & plans' section in your settings";
const DEFAULT_TIMEOUT_MINUTES: u64 = 360;

pub(super) struct Engine {
    runners: Runners,
    seen: Snapshot,
    timeline: Timeline<Due>,
}

enum Due {
    Run(Box<Run>),
    Release { job: u64 },
    End { job: u64, ending: Ending },
    Timeout { job: u64, minutes: u64 },
}

/// What a run that an event has started is to do.
pub(super) struct Plan {
    workflow: Workflow,
    activity: &'static str,
    files: String,
    variables: Variables,
    /// Letter case does not count.
    group: Option<String>,
}

fn log(output: &str) -> Reply {
    Reply::new(
        200,
        String::from_iter(output.lines().map(|line| format!("2026-01-01T00:00:00.0000000Z {line}\n"))),
    )
}

impl Run {
    fn group(&self) -> Option<&str> {
        self.plan.as_ref().filter(|_| self.fields["status"] != "completed")?.group.as_deref()
    }

    /// Only the annotation tells this from a person's cancellation, or from a timeout. GitHub does not document its words.
    fn supersede(&mut self, group: &str) {
        let why = format!("Canceling since a higher priority waiting request for {group} exists");
        for job in self.jobs.iter_mut().filter(|job| job.status != "completed") {
            job.end("cancelled", Some(&why));
        }
        self.set_state("completed", Some("cancelled"));
    }

    /// The job's conclusion as later jobs and the run see it. With `continue-on-error`, a failure counts as a success, while its check run
    /// still says `failure` (actions/runner#1161, VGonPa/xbrain#119).
    fn result_of(&self, name: &str) -> Option<&str> {
        let conclusion = self.jobs.iter().find(|job| job.name == name)?.conclusion.as_deref()?;
        let may_fail = self.plan.as_ref()?.workflow.jobs[name].continue_on_error;
        Some(if may_fail && conclusion == "failure" { "success" } else { conclusion })
    }

    /// The API has no trace of a job until those that it needs have ended (lewagon/wait-on-check-action#53).
    fn next_job(&self, runners: &Runners) -> Option<Job> {
        let plan = self.plan.as_ref()?;
        let mut missing =
            plan.workflow.jobs.iter().filter(|(name, _)| self.jobs.iter().all(|job| job.name != **name));
        let (name, defined) =
            missing.find(|(_, job)| job.needs.all().iter().all(|name| self.result_of(name).is_some()))?;
        let have_passed = defined.needs.all().iter().all(|name| self.result_of(name) == Some("success"));
        let mut job = Job::new(name, &defined.runs_on);
        if !defined.is_wanted(have_passed, &plan.variables) {
            job.end("skipped", None);
        } else if let Some(gate) = defined.environment.clone().zip(runners.protection) {
            // https://docs.github.com/en/actions/how-tos/deploy/configure-and-manage-deployments/control-deployments
            (job.status, job.gate) = ("waiting", Some(gate));
        }
        Some(job)
    }

    /// A run is `waiting` like its job (styfle/cancel-workflow-action#75).
    fn follow_jobs(&mut self) {
        let Some(plan) = &self.plan else { return };
        let results: Option<Vec<_>> = plan.workflow.jobs.keys().map(|name| self.result_of(name)).collect();
        let conclusion = results.map(|all| {
            ["failure", "cancelled", "success"].into_iter().find(|one| all.contains(one)).unwrap_or("skipped")
        });
        let status = ["in_progress", "queued", "waiting"]
            .into_iter()
            .find(|status| self.jobs.iter().any(|job| job.status == *status));
        self.set_state(
            if conclusion.is_some() { "completed" } else { status.unwrap_or("queued") },
            conclusion,
        );
    }
}

impl Engine {
    fn start_job(&mut self, job: &mut Job, defined: &workflow::Job, plan: &Plan, git: &Bare) {
        if self.runners.lack_minutes {
            return job.end("failure", Some(NO_MINUTES));
        }
        if self.runners.are_offline {
            return;
        }
        job.status = "in_progress";
        job.log = Some(log(""));
        let ending = play(&defined.script(&plan.variables), git, &plan.files);
        // https://docs.github.com/en/actions/reference/workflows-and-actions/workflow-syntax#jobsjob_idtimeout-minutes
        let minutes = defined.timeout_minutes.unwrap_or(DEFAULT_TIMEOUT_MINUTES);
        let limit = Duration::from_secs(minutes * 60);
        if ending.after > limit {
            self.timeline.add(limit, Due::Timeout { job: job.id, minutes });
        } else {
            self.timeline.add(ending.after, Due::End { job: job.id, ending });
        }
    }

    /// Does all that takes no time.
    fn settle(&mut self, runs: &mut [Run], git: &Bare) {
        for index in 0..runs.len() {
            let is_held = |other: &Run| other.group().is_some() && other.group() == runs[index].group();
            let is_held = runs[index].fields["status"] == "pending" && runs[..index].iter().any(is_held);
            let run = &mut runs[index];
            if is_held || run.plan.is_none() || run.fields["status"] == "completed" {
                continue;
            }
            while let Some(plan) = &run.plan {
                for job in run.jobs.iter_mut().filter(|job| job.status == "queued") {
                    let defined = &plan.workflow.jobs[&job.name];
                    self.start_job(job, defined, plan, git);
                }
                let Some(job) = run.next_job(&self.runners) else { break };
                if let Some((_, Protection::Timer { minutes })) = job.gate {
                    self.timeline.add(Duration::from_secs(minutes * 60), Due::Release { job: job.id });
                }
                run.jobs.push(job);
            }
            run.follow_jobs();
        }
    }

    fn handle(&self, due: Due, runs: &mut Vec<Run>) {
        let running = |job: &&mut Job, id: u64| job.id == id && job.status == "in_progress";
        let mut jobs = runs.iter_mut().flat_map(|run| &mut run.jobs);
        match due {
            Due::Release { job } => {
                if let Some(job) = jobs.find(|one| one.id == job && one.status == "waiting") {
                    job.status = "queued";
                }
            }
            Due::End { job, ending } => {
                let Some(job) = jobs.find(|one| running(one, job)) else { return };
                let error =
                    (ending.code != 0).then(|| format!("Process completed with exit code {}.", ending.code));
                let last = error.as_ref().map(|error| format!("##[error]{error}")).unwrap_or_default();
                job.log = Some(log(&format!("{}{last}", ending.output)));
                job.end(if error.is_some() { "failure" } else { "success" }, error.as_deref());
            }
            Due::Timeout { job, minutes } => {
                let Some(job) = jobs.find(|one| running(one, job)) else { return };
                job.end(
                    "cancelled",
                    Some(&format!("The job has exceeded the maximum execution time of {minutes}m0s")),
                );
            }
            Due::Run(mut run) => {
                // It has no job, and looks as if it had ended (MSKazemi/kubeintellect#199, platonai/Browser4#579).
                if self.runners.distrust_author && run.fields["event"] == "pull_request" {
                    run.set_state("completed", Some("action_required"));
                }
                run.stamp();
                join_group(&run, runs);
                runs.push(*run);
            }
        }
    }
}

/// A new run replaces the pending one of its group, and with `cancel-in-progress` the running one too:
/// <https://docs.github.com/en/actions/how-tos/write-workflows/choose-when-workflows-run/control-workflow-concurrency>
fn join_group(new: &Run, runs: &mut [Run]) {
    let Some(group) = new.group() else { return };
    let concurrency = new.plan.as_ref().and_then(|plan| plan.workflow.concurrency.as_ref());
    let cancels = concurrency.is_some_and(|concurrency| concurrency.cancel_in_progress);
    for run in runs.iter_mut().filter(|run| run.group() == Some(group)) {
        if cancels || run.fields["status"] == "pending" {
            run.supersede(group);
        }
    }
}

impl Repository {
    pub(crate) fn set_runners(&mut self, runners: Runners) {
        let timeline = self.engine.take().map_or_else(Timeline::new, |engine| engine.timeline);
        self.engine = Some(Engine { runners, seen: self.snapshot(), timeline });
    }

    pub(crate) fn skip_ci_time(&mut self, duration: Duration) {
        self.engine.as_mut().expect("runners").timeline.skip(duration);
    }

    pub(crate) fn approve_runs(&mut self) {
        for run in &mut self.runs {
            if run.fields["conclusion"] == "action_required" {
                run.set_state("pending", None);
            }
            run.jobs.iter_mut().filter(|job| job.status == "waiting").for_each(|job| job.status = "queued");
        }
    }

    pub(crate) fn started_runs(&self) -> Vec<String> {
        let describe = |Run { fields, plan, .. }: &Run| {
            let event = format!("{}.{}", text(&fields["event"]), plan.as_ref()?.activity);
            let state = fields["conclusion"].as_str().unwrap_or_else(|| text(&fields["status"]));
            Some(format!("{} {}: {state}", text(&fields["name"]), event.trim_end_matches('.')))
        };
        self.runs.iter().filter_map(describe).collect()
    }

    /// Catches up with the clock.
    pub(crate) fn advance_ci(&mut self) {
        let Some(engine) = &mut self.engine else { return };
        loop {
            engine.settle(&mut self.runs, &self.git);
            let Some(due) = engine.timeline.take_due() else { break };
            engine.handle(due, &mut self.runs);
        }
    }

    /// To be called after each write.
    pub(crate) fn react(&mut self) {
        let Some(mut engine) = self.engine.take() else { return };
        let before = std::mem::replace(&mut engine.seen, self.snapshot());
        for event in self.events_between(&before, &engine.seen) {
            for app in engine.runners.apps.iter().filter(|_| event.name == "push") {
                self.add_report(&event.head, app);
            }
            for run in self.runs_for(&event) {
                engine.timeline.add(engine.runners.delay, Due::Run(run.into()));
            }
        }
        self.engine = Some(engine);
        self.advance_ci();
    }

    /// Each workflow runs as it is in the event's own commit:
    /// <https://docs.github.com/en/actions/concepts/workflows-and-actions/workflows>
    fn runs_for(&self, event: &Event) -> Vec<Run> {
        let paths = self.git.run(&["ls-tree", "--name-only", &event.files, ".github/workflows/"]);
        let mut runs = Vec::new();
        for path in paths.lines().filter(|path| path.ends_with(".yml") || path.ends_with(".yaml")) {
            let fields = |name: &str| -> Value {
                json!({"name": name, "path": path, "event": event.name, "head_sha": event.head, "head_branch": event.branch})
            };
            match Workflow::read(&self.git.run(&["cat-file", "blob", &format!("{}:{path}", event.files)])) {
                Ok(workflow) if workflow.listens_to(event.name, event.activity, &event.target) => {
                    let name = workflow.name.as_deref().unwrap_or(path);
                    let mut run = self.new_run(fields(name));
                    let mut variables = event.variables.clone();
                    variables.insert("github.workflow".into(), name.into());
                    let group =
                        workflow.concurrency.as_ref().map(|it| expand(&it.group, &variables).to_lowercase());
                    run.plan = Some(Plan {
                        workflow,
                        activity: event.activity,
                        files: event.files.clone(),
                        variables,
                        group,
                    });
                    runs.push(run);
                }
                // Each new commit gets a failed run: data/reusables/actions/invalid-workflow-files.md in github/docs.
                Err(why) if event.name == "push" => {
                    eprintln!("the fake GitHub finds {path} invalid: {why}");
                    let mut run = self.new_run(fields(path));
                    run.set_state("completed", Some("failure"));
                    runs.push(run);
                }
                _ => {}
            }
        }
        runs
    }
}
