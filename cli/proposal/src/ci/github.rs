//! Reads the workflows of GitHub, Gitea and Forgejo.

use serde_json::{Value, json};

use super::expression::{condition, interpolate, resolve};
use super::{DEPTH_MAX, JOBS_MAX, Job, Step, Trigger, actions, matrix, path_filter};
use crate::Reason;
use crate::pattern::{is_in, mentions};
use crate::script::WORKSPACE;
use crate::services::Service;
use crate::tree::{Tree, entries, items, text_of, texts, variables};
use crate::versions::Pins;

const WORKFLOWS: &str = ".github/workflows .gitea/workflows .forgejo/workflows";
const AGENT_SETUP: &str = "copilot-setup-steps";

struct Reader<'a> {
    tree: &'a Tree<'a>,
    pins: &'a Pins,
    /// The workflows and actions that are being read.
    open: Vec<String>,
    jobs: Vec<Job>,
}

pub(super) fn jobs(tree: &Tree<'_>, pins: &Pins) -> Vec<Job> {
    let is_workflow = |path: &&str| {
        path.rsplit_once('/').is_some_and(|(dir, name)| is_in(dir, WORKFLOWS) && is_in(name, "*.yml *.yaml"))
    };
    let mut reader = Reader { tree, pins, open: Vec::new(), jobs: Vec::new() };
    for file in tree.top().files().filter(is_workflow).take(JOBS_MAX) {
        let workflow = tree.top().data(file);
        if let Some((trigger, filters)) = trigger(&workflow) {
            let base =
                Job { file: file.into(), trigger, paths: path_filter(&filters["paths"]), ..Job::default() };
            reader.open = vec![file.into()];
            reader.workflow(&workflow, &base, &Value::Null);
        }
    }
    reader.jobs
}

/// The event that starts a workflow for an ordinary change, and its filters.
fn trigger(workflow: &Value) -> Option<(Trigger, &Value)> {
    if workflow["jobs"][AGENT_SETUP].is_object() {
        return Some((Trigger::AgentSetup, &Value::Null));
    }
    let on = &workflow["on"];
    let applies = |event: &str| {
        let filters = &on[event];
        let has_only = |key: &str, patterns: &str| {
            !filters[key].is_null() && texts(&filters[key]).all(|text| is_in(text, patterns))
        };
        (on.get(event).is_some() || texts(on).any(|name| name == event))
            && (filters["tags"].is_null()
                || !filters["branches"].is_null()
                || !filters["branches-ignore"].is_null())
            && !has_only("types", "closed *labeled edited *assigned")
            && !has_only("paths", ".github/*")
    };
    let events = [
        ("pull_request", Trigger::PullRequest),
        ("merge_group", Trigger::PullRequest),
        ("push", Trigger::Push),
        ("pull_request_target", Trigger::Push),
    ];
    events.into_iter().find(|(event, _)| applies(event)).map(|(event, trigger)| (trigger, &on[event]))
}

fn initial_context(trigger: Trigger, inputs: &Value) -> Value {
    let mut context = json!({
        "github": {"event_name": "push", "workspace": WORKSPACE, "actor": "contributor", "sha": "HEAD"},
        "runner": {"os": "Linux", "arch": "x64", "temp": "/tmp", "debug": null},
        "strategy": {"job-index": 0, "job-total": 1},
        "inputs": inputs,
    });
    if trigger == Trigger::PullRequest {
        let github = &mut context["github"];
        github["event_name"] = "pull_request".into();
        github["ref"] = "refs/pull/1/merge".into();
        github["ref_type"] = "branch".into();
        github["ref_name"] = "1/merge".into();
        github["event"] = json!({"action": "synchronize", "pull_request": {"draft": false, "merged": false, "user": {"login": "contributor"}}});
    }
    context
}

fn with_env(context: &Value, env: &Value) -> Value {
    let mut inner = context.clone();
    for (name, value) in entries(env).take(200) {
        inner["env"][name] = text_of(&resolve(value, context)).into();
    }
    inner
}

fn inputs(declared: &Value, given: &Value, context: &Value) -> Value {
    let defaults = entries(declared).map(|(name, input)| (name, &input["default"]));
    defaults.chain(entries(given)).map(|(name, value)| (name, resolve(value, context))).collect()
}

impl Reader<'_> {
    fn workflow(&mut self, workflow: &Value, base: &Job, inputs: &Value) {
        let mut context = with_env(&initial_context(base.trigger, inputs), &workflow["env"]);
        for (name, definition) in entries(&workflow["jobs"]) {
            if self.jobs.len() > JOBS_MAX || !self.tree.spend(20) {
                return;
            }
            let job = Job { name: name.clone(), ..base.clone() };
            let matrix = resolve(&definition["strategy"]["matrix"], &context);
            for row in matrix::rows(self.tree, &job, &matrix, definition, self.pins) {
                let of_row = matrix::job_of_row(&job, &matrix, &row);
                context["matrix"] = row;
                if let Err(reason) = self.job(of_row, workflow, definition, &context) {
                    job.omit_unread(self.tree, reason);
                }
            }
        }
    }

    /// A condition that cannot be evaluated counts as true, because most of those only skip unchanged packages.
    fn runs(&self, job: &Job, test: &Value, context: &Value) -> bool {
        condition(test, context).unwrap_or_else(|| {
            if let Some(text) =
                test.as_str().filter(|text| !mentions(text, "needs steps github hashfiles env matrix"))
            {
                self.tree.note(format!(
                    "{}: cannot evaluate `{:.80}`, so it counts as true",
                    job.label(),
                    text.trim()
                ));
            }
            true
        })
    }

    fn enter(&mut self, file: &str, read: impl FnOnce(&mut Self)) -> Result<(), Reason> {
        if self.open.len() > DEPTH_MAX || self.open.iter().any(|open| open == file) {
            self.tree.note(format!("{file} {}", Reason::Recursive));
            return Err(Reason::Recursive);
        }
        self.open.push(file.into());
        read(self);
        self.open.pop();
        Ok(())
    }

    fn job(
        &mut self,
        mut job: Job,
        workflow: &Value,
        definition: &Value,
        context: &Value,
    ) -> Result<(), Reason> {
        // A common condition skips a pull request whose branch the same workflow has tested on push.
        let skips_second_run = text_of(&definition["if"]).contains("head.repo");
        if !skips_second_run && !self.runs(&job, &definition["if"], context) {
            return Err(Reason::NotForPullRequests);
        }
        if mentions(&resolve(&definition["runs-on"], context).to_string(), matrix::OTHER_PLATFORMS) {
            return Err(Reason::OtherPlatform);
        }
        if condition(&definition["continue-on-error"], context) == Some(true) {
            // Such a job gates nothing, but it may be the only description of the tests.
            job.trigger = job.trigger.max(Trigger::Push);
        }
        if let Some(uses) = definition["uses"].as_str() {
            let file = uses.strip_prefix("./").filter(|file| self.tree.top().has(file));
            job.file = file.ok_or_else(|| Reason::Unavailable(actions::name(uses)))?.into();
            let called = self.tree.top().data(&job.file);
            let inputs = inputs(&called["on"]["workflow_call"]["inputs"], &definition["with"], context);
            return self.enter(&job.file, |reader| reader.workflow(&called, &job, &inputs));
        }
        let container = resolve(&definition["container"], context);
        job.use_image(self.tree, &text_of(container.get("image").unwrap_or(&container)));
        let context = with_env(&with_env(context, &container["env"]), &definition["env"]);
        job.variables = variables(&context["env"]);
        let services = resolve(&definition["services"], &context);
        job.services =
            entries(&services).filter_map(|(name, service)| Service::of_workflow(name, service)).collect();
        let defaults = Value::from_iter(
            [workflow, definition]
                .into_iter()
                .flat_map(|place| entries(&place["defaults"]["run"]))
                .map(|(key, value)| (key, value.clone())),
        );
        self.steps(&mut job, &definition["steps"], &defaults, &context);
        matrix::drop_unused_services(&mut job);
        self.jobs.push(job);
        Ok(())
    }

    fn steps(&mut self, job: &mut Job, steps: &Value, defaults: &Value, context: &Value) {
        for step in items(steps)
            .iter()
            .flat_map(|step| items(step.get("parallel").unwrap_or(step)))
            .take_while(|_| self.tree.spend(4))
        {
            let context = with_env(context, &step["env"]);
            if self.runs(job, &step["if"], &context)
                && let Err(reason) = self.step(job, step, defaults, &context)
            {
                job.steps.push(Err(reason));
            }
        }
    }

    fn step(
        &mut self,
        job: &mut Job,
        definition: &Value,
        defaults: &Value,
        context: &Value,
    ) -> Result<(), Reason> {
        let mut step = Step {
            name: definition["name"].as_str().map(String::from),
            variables: variables(&context["env"]),
            ..Step::default()
        };
        step.variables.retain(|name, value| job.variables.get(name) != Some(value));
        if let Some(uses) = definition["uses"].as_str() {
            if let Some(dir) = uses.strip_prefix("./") {
                return self.composite(job, dir.trim_end_matches('/'), &definition["with"], context);
            }
            return actions::translate(self.tree, job, step, uses, &resolve(&definition["with"], context));
        }
        let setting = |key: &str| {
            definition.get(key).or_else(|| defaults.get(key)).map(|value| interpolate(value, context))
        };
        if setting("shell").is_some_and(|shell| !mentions(&shell, "bash sh")) {
            return Err(Reason::OtherShell);
        }
        step.dir = setting("working-directory").unwrap_or_default();
        step.script = interpolate(&definition["run"], context);
        if let Some(path) = context["github"]["action_path"].as_str() {
            step.script = crate::shell::expand(&step.script, |name| {
                (name == "GITHUB_ACTION_PATH").then(|| path.into())
            });
        }
        if condition(&definition["continue-on-error"], context) == Some(true) {
            step.script = format!("({}\n) || true", step.script.trim());
        }
        job.steps.push(Ok(step));
        Ok(())
    }

    fn composite(&mut self, job: &mut Job, path: &str, with: &Value, context: &Value) -> Result<(), Reason> {
        let dir = self.tree.dir(path);
        let name = if dir.has("action.yml") { "action.yml" } else { "action.yaml" };
        let action = dir.data(name);
        if action["runs"]["using"] != "composite" {
            return Err(Reason::Unavailable(format!("./{path}")));
        }
        let mut inner = context.clone();
        // The inputs of an action are always texts.
        inner["inputs"] = entries(&inputs(&action["inputs"], with, context))
            .map(|(name, value)| (name, text_of(value)))
            .collect();
        inner["github"]["action_path"] = format!("{WORKSPACE}/{path}").into();
        self.enter(&dir.join(name), |reader| {
            reader.steps(job, &action["runs"]["steps"], &Value::Null, &inner)
        })
    }
}
