//! A test farm whose project `web` is connected to a private forge.

pub mod bent_test;
pub mod preview;
pub mod regression;
pub mod story;
pub mod team;

use std::ops::Deref;

use serde_json::Value;
use stratavore_test_forge::{Kind, Pull, Repo, TestForge};

use crate::eventually::eventually;
use crate::farm::text;
use crate::ran::Ran;
use crate::sessions::{SessionFarm, TIMEOUT};

#[derive(Debug)]
pub struct ForgeFarm {
    pub farm: SessionFarm,
    pub forge: TestForge,
    pub repo: Repo,
}

impl Deref for ForgeFarm {
    type Target = SessionFarm;

    fn deref(&self) -> &SessionFarm {
        &self.farm
    }
}

fn describe(pulls: &[Value]) -> String {
    pulls.iter().map(|pull| format!("\n{} {} {}", pull["session"], pull["state"], pull["detail"])).collect()
}

impl ForgeFarm {
    /// Creates the repository and the project, which has the model's key and no token for git.
    #[must_use]
    pub fn unconnected(farm: SessionFarm, forge: TestForge, files: &[(&str, &str)]) -> Self {
        // The session of a labelled issue waits for a sandbox.
        stratavore_needs::require_programs(&["bwrap"]);
        let repo = forge.create_repo("web", files);
        farm.cli(&["new", "web", "--repo", &repo.git_url()]).ok();
        for (name, value) in farm.login() {
            farm.cli_with_input(&["secrets", "set", &name, "--project", "web"], &value).ok();
        }
        Self { farm, forge, repo }
    }

    /// It polls every second, and no draft waits for CI.
    #[must_use]
    pub fn start(farm: SessionFarm, forge: TestForge, files: &[(&str, &str)]) -> Self {
        let farm = Self::unconnected(farm, forge, files);
        farm.connect("--poll 1s --ci-wait 1ms", &farm.forge.token()).ok();
        farm
    }

    #[must_use]
    pub fn connect(&self, flags: &str, secret: &str) -> Ran {
        self.cli_with_input(
            &Vec::from_iter(["forge", "connect", "web"].into_iter().chain(flags.split_whitespace())),
            secret,
        )
    }

    /// Runs a command whose words have no spaces, which must succeed.
    #[track_caller]
    pub fn line(&self, line: &str) -> Ran {
        self.cli_until_ok(&Vec::from_iter(line.split_whitespace()))
    }

    /// A writer opens and labels an issue, to which the model answers by `script`. Returns the name of its session.
    pub fn assign(&self, title: &str, script: &str) -> (u64, String) {
        self.stub.teach(title, script);
        let issue = self.repo.open_issue("writer", title, "Please.");
        self.repo.label("writer", issue, "stratavore");
        (issue, format!("web-issue-{issue}"))
    }

    /// The name of a session that is asked for on somebody's pull request.
    #[must_use]
    pub fn session_on(&self, pull: u64) -> String {
        format!("web-{}-{pull}", if self.forge.kind() == Kind::GitLab { "mr" } else { "issue" })
    }

    #[track_caller]
    pub fn pulls(&self) -> Vec<Value> {
        self.line("pr --all -o json").items("PullList")
    }

    /// Waits until the pull of this session has the state, and `words` somewhere in its JSON.
    #[track_caller]
    pub fn await_pull(&self, session: &str, state: &str, words: &str) -> Value {
        eventually(&format!("the pull of {session} to be {state}, with {words:?}"), TIMEOUT, || {
            let pulls = self.pulls();
            let found = pulls.iter().find(|pull| {
                pull["session"] == session && pull["state"] == state && pull.to_string().contains(words)
            });
            found.cloned().ok_or_else(|| describe(&pulls))
        })
    }

    /// The pull request of a session, once that is ready for review.
    #[track_caller]
    pub fn await_ready(&self, session: &str) -> Pull {
        self.repo.pull(self.await_pull(session, "ready", "")["number"].as_u64().expect("a number"))
    }

    #[track_caller]
    pub fn comments_of_bot(&self, thread: u64) -> Vec<String> {
        self.repo
            .comments(thread)
            .into_iter()
            .filter(|comment| comment.author.starts_with("bot"))
            .map(|comment| comment.body)
            .collect()
    }

    #[track_caller]
    pub fn await_comment(&self, thread: u64, words: &str) -> String {
        let began = std::time::Instant::now();
        eventually(&format!("a comment with {words:?} on #{thread}"), TIMEOUT, || {
            let all = self.comments_of_bot(thread);
            all.iter().find(|body| body.contains(words)).cloned().ok_or_else(|| {
                format!(
                    "{all:#?}{}",
                    if began.elapsed() > TIMEOUT * 3 / 4 { describe(&self.pulls()) } else { String::new() }
                )
            })
        })
    }

    /// Waits until the branch's head has this state of evidence, and the description names that head and has `words`. Returns the description.
    #[track_caller]
    pub fn await_evidence(&self, pull: &Pull, state: &str, words: &str) -> String {
        eventually(&format!("the evidence to be {state}, with {words:?}"), TIMEOUT, || {
            let head = self.repo.head(&pull.branch).expect("a branch");
            let body = self.repo.pull(pull.number).body;
            let status = self.repo.status(&head, "stratavore/evidence");
            let is_shown = body.contains(&format!("Evidence</kbd> for {head:.10}")) && body.contains(words);
            if is_shown && status.as_deref() == Some(state) {
                Ok(body)
            } else {
                Err(format!("{status:?}\n{body}"))
            }
        })
    }

    /// Answers the session's question that has these words.
    #[track_caller]
    pub fn answer(&self, session: &str, words: &str, answer: &[&str]) {
        self.cli(&[&["inbox", "answer", &self.await_question(session, words)], answer].concat()).ok();
    }

    #[track_caller]
    pub fn session_names(&self) -> Vec<String> {
        let mut names = Vec::from_iter(
            self.line("sessions -o json").items("SessionList").iter().map(|session| text(session, "name")),
        );
        names.sort();
        names
    }

    #[must_use]
    pub fn has_model_read(&self, words: &str) -> bool {
        self.stub.requests().iter().any(|request| request.body.contains(words))
    }
}
