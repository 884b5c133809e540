//! Reports results of CI. For Gitea it plays a runner, so the statuses and logs are those that Gitea's Actions make.

use serde_json::{Value, json};

use crate::gitea::Gitea;
use crate::{CiState, Kind, OWNER, Reply, Repo, Request, Server, items, text, wait_for};

#[derive(Default)]
pub(crate) struct Runner {
    login: Value,
    /// Fetched, and not yet ended.
    tasks: Vec<Value>,
}

impl Runner {
    fn call(&self, gitea: &Gitea, method: &str, body: Value) -> Value {
        let request = Request::new("POST", &format!("/api/actions/runner.v1.RunnerService/{method}"), &body);
        let reply = gitea.answer(
            &request
                .with("x-runner-uuid", text(&self.login["uuid"]))
                .with("x-runner-token", text(&self.login["token"])),
        );
        assert_eq!(reply.status, 200, "{method}: {}", reply.text());
        reply.value()
    }

    fn take_task(&mut self, gitea: &Gitea, commit: &str, workflow: &str) -> Value {
        wait_for("a job of that workflow", || {
            let fetched = self.call(gitea, "FetchTask", json!({}));
            self.tasks.extend(fetched.get("task").cloned());
            let at = self.tasks.iter().position(|task| {
                task["context"]["sha"] == commit && task["context"]["workflow"] == format!("{workflow}.yml")
            })?;
            Some(self.tasks.remove(at)["id"].take())
        })
    }
}

fn conclusion(state: CiState) -> Option<&'static str> {
    match state {
        CiState::Running => None,
        CiState::Passed => Some("success"),
        CiState::Skipped => Some("skipped"),
        CiState::Failed => Some("failure"),
        CiState::Cancelled => Some("cancelled"),
        CiState::Blocked | CiState::Unreadable => Some("action_required"),
    }
}

impl Repo {
    /// Posts a commit status.
    pub fn post_ci(&self, commit: &str, name: &str, state: CiState, summary: &str) {
        let status =
            json!({"context": name, "state": conclusion(state).unwrap_or("pending"), "description": summary});
        self.api(OWNER, "POST", &format!("/statuses/{commit}"), status);
    }

    /// The state of the status with this name.
    pub fn status(&self, commit: &str, name: &str) -> Option<String> {
        let all = self.get(&format!("/commits/{commit}/status"));
        items(&all["statuses"])
            .iter()
            .find(|status| status["context"] == name)
            .map(|status| text(&status[self.forge.either("status", "state")]).into())
    }

    /// Gives the job `build` of `.github/workflows/WORKFLOW.yml` its result. Gitea needs that file, and starts the job by itself. On
    /// GitLab, the workflow is a child pipeline.
    pub fn run_job(&self, commit: &str, workflow: &str, state: CiState, log: &str) {
        let Server::Gitea(gitea) = &self.forge.0.server else {
            let lines =
                String::from_iter(log.lines().map(|line| format!("2026-01-01T00:00:00.0000000Z {line}\n")));
            if self.forge.kind() == Kind::GitLab {
                let status = match state {
                    CiState::Running => "running",
                    CiState::Passed => "success",
                    CiState::Skipped => "skipped",
                    CiState::Failed => "failed",
                    CiState::Cancelled => "canceled",
                    CiState::Blocked | CiState::Unreadable => "manual",
                };
                return self
                    .in_gitlab(|project| project.pipelines.run_child(commit, workflow, status, &lines));
            }
            return self.add_run(
                json!({"head_sha": commit, "name": workflow, "conclusion": conclusion(state)}),
                Some(("build", Reply::new(200, lines))),
            );
        };
        let Some(result) = conclusion(state) else { return };
        let mut runner = self.forge.0.runner.lock();
        if runner.login.is_null() {
            let token = self.forge.api(OWNER, "GET", "/admin/runners/registration-token", Value::Null);
            runner.login = runner.call(
                gitea,
                "Register",
                json!({"name": "test", "token": token["token"], "labels": ["any"]}),
            )["runner"]
                .take();
        }
        let task = runner.take_task(gitea, commit, workflow);
        let now = jiff::Timestamp::now().to_string();
        let rows = Vec::from_iter(log.split('\n').map(|line| json!({"time": now, "content": line})));
        runner.call(gitea, "UpdateLog", json!({"taskId": task, "rows": rows, "noMore": true}));
        runner.call(gitea, "UpdateTask", json!({"state": {"id": task, "result": format!("RESULT_{}", result.to_uppercase()), "stoppedAt": now}}));
    }

    /// On the fake, a run with at least `head_sha`, `name` and `conclusion`, and with the name and log of its job.
    pub fn add_run(&self, fields: Value, job: Option<(&str, Reply)>) {
        self.in_fake(|repository| repository.add_run(fields, job));
    }

    /// On the fakes, a job fails in the merge queue, which then lets the pull request go.
    pub fn fail_in_queue(&self, number: u64, log: &str) {
        if self.forge.kind() == Kind::GitLab {
            return self.in_gitlab(|project| {
                let train = json!({"sha": project.merge_result(number), "ref": format!("refs/merge-requests/{number}/train")});
                let pipeline = project.pipelines.add(train);
                project.pipelines.add_job(pipeline, json!({"name": "build", "status": "failed"}), log);
                project.drop_from_train(number);
            });
        }
        let run = json!({
            "head_sha": "1".repeat(40), "head_branch": format!("gh-readonly-queue/main/pr-{number}-1"), "name": "test",
            "event": "merge_group", "conclusion": "failure",
        });
        self.add_run(run, Some(("build", Reply::new(200, log))));
        self.in_fake(|repository| repository.issues.get_mut(&number).expect("a pull request").dequeue());
    }
}
