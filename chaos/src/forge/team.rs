//! A team's repository, with a template, hooks, required signatures, and two workflows whose jobs have the same name.

use serde_json::{Value, json};
use stratavore_test_forge::{CiState, Kind, Pull, TestForge};

use super::ForgeFarm;
use crate::eventually::eventually_true;
use crate::farm::Plan;
use crate::sessions::{SessionFarm, TIMEOUT};

pub const APPROVAL: &str = "stratavore/approval";
const JOB: &str =
    "on: pull_request\njobs:\n  build:\n    runs-on: any\n    steps:\n      - run: sh test.sh\n";
const PRE_COMMIT: &str =
    "#!/bin/sh\n! git diff --cached | grep '^+.*TODO' || { echo 'Leave no TODO behind.'; exit 1; }\n";
const COMMIT_MSG: &str = "#!/bin/sh\nhead -1 \"$1\" | grep -qE '^(feat|fix|docs): ' || { echo 'Begin with feat:, fix: or docs:'; exit 1; }\n";

/// The step of a script with which the model states what it has made.
#[must_use]
pub fn state(statement: Value) -> String {
    format!("run: printf %s '{}' >.stratavore-result.json", statement.to_string().replace('\'', "\\u0027"))
}

/// A script that runs `command`, and has that committed as `message`.
#[must_use]
pub fn change(command: &str, message: &str, answer: &str) -> String {
    format!("run: {command} ;; {} ;; say: {answer}", state(json!({"commit_message": message})))
}

impl ForgeFarm {
    /// With the real Claude Code. Also returns what `forge connect` has said before the project had a key.
    #[must_use]
    pub fn of_team(kind: Kind, hosts: usize) -> (Self, String) {
        Self::of_team_with(Plan::default(), kind, hosts)
    }

    #[must_use]
    pub fn of_team_with(plan: Plan, kind: Kind, hosts: usize) -> (Self, String) {
        let farm = Self::unconnected(
            SessionFarm::with_real_agents(plan, hosts),
            TestForge::start(kind),
            &[("greet.sh", "echo Hello\n")],
        );
        let repo = &farm.repo;
        let [key, _] = ["bot", "writer"].map(|user| repo.add_signing_key(user));
        let [test, lint] = ["test", "lint"].map(|name| format!("name: {name}\n{JOB}"));
        let files = [
            (
                ".stratavore.yaml",
                "checks: sh test.sh\nworkspace:\n  setup: git config core.hooksPath .githooks\n",
            ),
            (
                if kind == Kind::GitLab {
                    ".gitlab/merge_request_templates/Default.md"
                } else {
                    ".github/PULL_REQUEST_TEMPLATE.md"
                },
                "## What and why\n\n<!-- One paragraph. -->\n\n## How it was tested\n",
            ),
            (".github/workflows/test.yml", &test),
            (".github/workflows/lint.yml", &lint),
            ("test.sh", "sh greet.sh team | grep H\n"),
            (".githooks/pre-commit", PRE_COMMIT),
            (".githooks/commit-msg", COMMIT_MSG),
        ];
        repo.commit("writer", "main", "docs: write down our conventions", &files);
        repo.require_signatures("stratavore/*");
        repo.require_for_merge(&[if kind == Kind::Gitea { "*build*" } else { "build" }, APPROVAL]);
        if kind == Kind::Gitea {
            // Otherwise it shows the bot neither logs nor rules.
            repo.api("owner", "PATCH", "", json!({"private": false}));
            repo.api("owner", "PUT", "/collaborators/bot", json!({"permission": "admin"}));
        }
        if kind == Kind::GitLab {
            // Only a maintainer sees the rules for pushes.
            repo.in_gitlab(|project| project.members.insert("bot".into(), 40));
        }
        let warnings = farm.connect("--poll 1s --ci-wait 1h", &farm.forge.token()).ok().stderr;
        farm.line(&format!(
            "forge set web --signing-key {} --sign-off --second-approval --reviewer owner --cost-limit 20",
            key.display()
        ));
        (farm, warnings)
    }

    #[track_caller]
    pub fn await_draft(&self, session: &str) -> Pull {
        self.repo.pull(self.await_pull(session, "draft", "")["number"].as_u64().expect("a number"))
    }

    /// Lets both workflows pass on the branch, and waits until that is ready.
    #[track_caller]
    pub fn pass_ci(&self, session: &str, pull: &Pull) {
        let head = self.repo.head(&pull.branch).expect("a branch");
        for workflow in ["test", "lint"] {
            self.repo.run_job(&head, workflow, CiState::Passed, "fine");
        }
        self.await_pull(session, "ready", &head);
    }

    #[track_caller]
    pub fn await_approval(&self, branch: &str, state: &str) {
        let head = self.repo.head(branch).expect("a branch");
        eventually_true("the status of the approval", TIMEOUT, || {
            self.repo.status(&head, APPROVAL).as_deref() == Some(state)
        });
    }

    /// Of the commits that `main` lacks, the oldest first.
    #[must_use]
    pub fn subjects(&self, branch: &str) -> Vec<String> {
        self.repo
            .log(&format!("main..{branch}"))
            .iter()
            .rev()
            .map(|commit| commit.message.lines().take(1).collect())
            .collect()
    }
}
