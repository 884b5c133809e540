//! Pushes a small definition of CI to a branch, and watches through the product's client what the forge makes of it.

use std::time::{Duration, Instant};

use stratavore_forge::{CiJob, CiState, Error, Kind, Limitation, NewPullRequest, Result, ThreadId, Update};

use super::pushes::{NEEDS_SCOPE, is_workflow_refusal};
use super::{Report, Scratch};

const ALL: &str = "how CI reacts";
/// The longest time that the cluster gives a new head for its CI to appear.
const SETTLING: Duration = Duration::from_secs(60);
const POLL: Duration = Duration::from_secs(1);
const LOG_WORDS: &str = "failing on purpose";
/// In what the client says about a job that has got no runner.
const REFUSALS: [&str; 3] = ["not started", "ci_quota_exceeded", "no_matching_runner"];

const WORKFLOWS: [(&str, &str); 5] = [
    (
        "jobs",
        "on: pull_request
jobs:
  check-passes: {runs-on: ubuntu-latest, steps: [{run: echo passing}]}
  check-advisory: {runs-on: ubuntu-latest, continue-on-error: true, steps: [{run: exit 1}]}
  check-skipped: {runs-on: ubuntu-latest, if: github.event_name == 'push', steps: [{run: exit 1}]}
",
    ),
    (
        "failure",
        "on: pull_request
jobs:
  check-fails: {runs-on: ubuntu-latest, steps: [{run: echo failing on purpose; exit 1}]}
  check-dependent: {runs-on: ubuntu-latest, needs: check-fails, steps: [{run: echo passing}]}
",
    ),
    (
        "group",
        "on: [push, pull_request]
concurrency:
  group: check-${{ github.head_ref || github.ref_name }}
  cancel-in-progress: true
jobs:
  check-slow:
    runs-on: ubuntu-latest
    steps:
      - run: sleep ${{ github.event_name == 'push' && 120 || 1 }}
",
    ),
    (
        "edits",
        "on: {pull_request: {types: [edited, ready_for_review]}}
jobs:
  check-edited: {runs-on: ubuntu-latest, steps: [{run: echo passing}]}
",
    ),
    (
        "approval",
        "on: pull_request
jobs:
  check-gated: {runs-on: ubuntu-latest, environment: stratavore-check, steps: [{run: echo passing}]}
",
    ),
];

const FIRST_PIPELINE: &str = "check-slow: {interruptible: true, script: sleep 120}\n";
const SECOND_PIPELINE: &str = r#"check-branch: {script: echo passing}
check-passes:
  rules: &request
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
  script: echo passing
check-advisory: {rules: *request, allow_failure: true, script: exit 1}
check-fails: {rules: *request, script: [echo failing on purpose, exit 1]}
check-optional: {rules: *request, when: manual, allow_failure: true, script: echo passing}
check-gated:
  rules:
    - if: $CI_PIPELINE_SOURCE == "merge_request_event"
      when: manual
  script: echo passing
"#;

struct Watch<'a> {
    scratch: &'a Scratch,
    report: &'a mut Report,
    branch: String,
    head: String,
    /// As they were read last.
    jobs: Vec<CiJob>,
}

/// On a commit of a pull request, that of the pull request's run.
fn find<'a>(jobs: &'a [CiJob], name: &str) -> Option<&'a CiJob> {
    jobs.iter().filter(|job| job.key.name == name).min_by_key(|job| is_of_push(job))
}

fn is_of_push(job: &CiJob) -> bool {
    job.key.event.as_deref() == Some("push")
}

fn has_ended(job: &CiJob) -> bool {
    job.state != CiState::Running && job.run_state != Some(CiState::Running)
}

fn have_ended(jobs: &[CiJob], names: &[&str]) -> bool {
    names.iter().all(|name| find(jobs, name).is_some_and(has_ended))
}

fn says(job: &CiJob, words: &str) -> bool {
    job.summary.as_ref().is_some_and(|summary| summary.contains(words))
}

/// Why nothing can be learnt from these jobs.
fn obstacle(jobs: &[CiJob]) -> Option<String> {
    jobs.iter().find_map(|job| match job.state {
        CiState::Unreadable => {
            Some(job.summary.clone().unwrap_or_else(|| format!("{} is unreadable", job.key)))
        }
        CiState::Blocked if job.key == job.key.of_run() => Some("a maintainer must approve the runs".into()),
        CiState::Failed if REFUSALS.iter().any(|words| says(job, words)) => job.summary.clone(),
        _ => None,
    })
}

pub(super) async fn check(scratch: &Scratch, report: &mut Report) -> Result<()> {
    let mut watch = Watch {
        scratch,
        report,
        branch: format!("{}-ci", scratch.name),
        head: String::new(),
        jobs: Vec::new(),
    };
    match scratch.kind {
        Kind::GitHub => Box::pin(watch.github()).await?,
        Kind::GitLab => Box::pin(watch.gitlab()).await?,
        Kind::Gitea => watch.report.skip(ALL, "that is tried only on GitHub and GitLab"),
    }
    report
        .skip("used-up minutes, and other services that refuse the bot", "no workflow can bring these about");
    Ok(())
}

impl Watch<'_> {
    /// Returns whether it has come true in time.
    async fn within(&mut self, time: Duration, holds: impl Fn(&[CiJob]) -> bool) -> Result<bool> {
        let began = Instant::now();
        loop {
            self.jobs = self.scratch.client.ci_jobs(&self.head).await?;
            if holds(&self.jobs) || began.elapsed() > time {
                return Ok(holds(&self.jobs));
            }
            tokio::time::sleep(POLL).await;
        }
    }

    async fn until(&mut self, holds: impl Fn(&[CiJob]) -> bool) -> Result<bool> {
        self.within(self.scratch.patience, holds).await
    }

    /// Returns whether the check can go on. Otherwise it has reported why not.
    async fn is_running(&mut self, job: &str, holds: impl Fn(&CiJob) -> bool, advice: &str) -> Result<bool> {
        let holds =
            self.until(|jobs| obstacle(jobs).is_some() || find(jobs, job).is_some_and(&holds)).await?;
        let late = || format!("nothing has happened in {} s. {advice}", self.scratch.patience.as_secs());
        let why = obstacle(&self.jobs).or_else(|| (!holds).then(late));
        why.iter().for_each(|why| self.report.skip(ALL, why));
        Ok(why.is_none())
    }

    async fn appears(&mut self, job: &str, event: &str) -> Result<bool> {
        let began = Instant::now();
        let is_there = self.is_running(job, |_| true, "Is CI turned on for the repository?").await?;
        if is_there {
            let what = format!(
                "CI appears within {} s of {event} ({} s)",
                SETTLING.as_secs(),
                began.elapsed().as_secs()
            );
            self.report.expect(&what, Ok(began.elapsed()), |time| *time <= SETTLING);
        }
        Ok(is_there)
    }

    /// Returns its number once these jobs have ended, or `None` if CI does not run.
    async fn open(&mut self, jobs: &[&str]) -> Result<Option<u64>> {
        let new = NewPullRequest {
            branch: self.branch.clone(),
            base: self.scratch.access.default_branch.clone(),
            title: "A check of CI".into(),
            body: "Some jobs fail on purpose.".into(),
        };
        let (number, page) = self.scratch.client.open_pull_request(&new).await?;
        self.report.pages.push(page);
        let is_running = self.appears("check-passes", "a pull request").await?
            && self.is_running("check-passes", has_ended, "Does the repository have a runner?").await?;
        if is_running {
            self.until(|all| have_ended(all, jobs)).await?;
        }
        Ok(is_running.then_some(number))
    }

    fn expect(&mut self, what: &str, job: &str, holds: impl Fn(&CiJob) -> bool) {
        self.report.expect(what, Ok(find(&self.jobs, job)), |job| job.is_some_and(&holds));
    }

    fn attempt(&self, job: &str) -> Option<u64> {
        find(&self.jobs, job).map(|job| job.attempt)
    }

    /// Waits for a new attempt of the job to end.
    async fn expect_again(&mut self, what: &str, job: &str) -> Result<()> {
        let old = self.attempt(job);
        self.until(|jobs| find(jobs, job).is_some_and(|job| Some(job.attempt) != old && has_ended(job)))
            .await?;
        self.expect(what, job, |job| Some(job.attempt) != old);
        Ok(())
    }

    async fn failure(&mut self) -> Result<()> {
        let client = &self.scratch.client;
        self.expect("a job that passes reads as passed", "check-passes", |job| job.state == CiState::Passed);
        self.expect("a job that fails blocks, and is not taken for a refusal", "check-fails", |job| {
            job.state == CiState::Failed
                && !job.may_fail
                && job.run_state != Some(CiState::Passed)
                && obstacle(std::slice::from_ref(job)).is_none()
        });
        let Some(CiJob { log: Some(log), run: Some(run), .. }) = find(&self.jobs, "check-fails").cloned()
        else {
            self.report.skip("its log and a rerun", "the job has neither");
            return Ok(());
        };
        self.report
            .expect("its log is read", client.log(&log, 1 << 16).await, |log| log.text.contains(LOG_WORDS));
        match client.update(&Update::Rerun { run }).await {
            Err(Error::Refused(why)) => self.report.skip("a rerun", &why),
            Err(other) => return Err(other),
            Ok(()) => self.expect_again("a rerun is a new attempt of the job", "check-fails").await?,
        }
        Ok(())
    }

    async fn github(&mut self) -> Result<()> {
        let Scratch { tree, maintainer, client, .. } = self.scratch;
        let files = WORKFLOWS.map(|(name, yaml)| {
            (
                format!(".github/workflows/check-{name}.yml"),
                format!("name: check-{name}\npermissions: {{}}\n{yaml}"),
            )
        });
        self.head = tree.commit(&tree.base, &files)?;
        let push = match maintainer {
            Some(login) => tree.push_as(login, &self.head, &self.branch),
            None => tree.push(&self.head, &self.branch),
        };
        if maintainer.is_none() && is_workflow_refusal(&push) {
            self.report.skip(ALL, NEEDS_SCOPE);
            return Ok(());
        }
        push?;
        if !self.appears("check-slow", "a push").await? {
            return Ok(());
        }
        let jobs = [
            "check-advisory",
            "check-skipped",
            "check-fails",
            "check-dependent",
            "check-slow",
            "check-gated",
        ];
        let Some(number) = self.open(&jobs).await? else { return Ok(()) };
        self.expect("a job with continue-on-error fails, and its run passes", "check-advisory", |job| {
            job.state == CiState::Failed && job.run_state == Some(CiState::Passed)
        });
        self.expect("a job whose condition is false is skipped", "check-skipped", |job| {
            job.state == CiState::Skipped
        });
        self.expect("so is one that needs a failed job", "check-dependent", |job| {
            job.state == CiState::Skipped
        });
        self.superseded_run(!client.limitations().await?.contains(&Limitation::ReadCheckRuns)).await?;
        let what = "a job that waits for an approval names its environment";
        if find(&self.jobs, "check-gated").is_some_and(|job| job.state == CiState::Passed) {
            self.report.skip(
                what,
                "the environment stratavore-check has no required reviewers. Add one if your plan has them",
            );
        } else {
            self.expect(what, "check-gated", |job| {
                job.state == CiState::Blocked && says(job, "stratavore-check")
            });
        }
        self.failure().await?;
        self.edits_on_github(number).await
    }

    async fn superseded_run(&mut self, reads_annotations: bool) -> Result<()> {
        let is_it = |job: &&CiJob| job.key.name == "check-slow" && is_of_push(job);
        self.until(|jobs| have_ended(jobs, &["check-slow"]) && jobs.iter().filter(is_it).all(has_ended))
            .await?;
        let both = (self.jobs.iter().find(is_it), find(&self.jobs, "check-slow"));
        self.report.expect("a concurrency group cancels the push's run for the pull request's", Ok(both), |both| {
            matches!(both, (Some(old), Some(new)) if old.state == CiState::Cancelled && new.state == CiState::Passed)
        });
        let what = "an annotation says why";
        if reads_annotations {
            self.report.expect(what, Ok(both.0), |job| {
                job.is_some_and(|job| says(job, "higher priority waiting request"))
            });
        } else {
            self.report.skip(what, "the token cannot read check runs");
        }
        Ok(())
    }

    async fn edits_on_github(&mut self, number: u64) -> Result<()> {
        let client = &self.scratch.client;
        let first = self.attempt("check-passes");
        client.edit_description(number, "Edited.").await?;
        self.expect_again(
            "the bot's edit of a description starts the workflows that list `edited`",
            "check-edited",
        )
        .await?;
        let what = "the end of a draft starts those that list `ready_for_review`";
        if client.thread(ThreadId::pull_request(number)).await?.pull_request.is_some_and(|pull| pull.is_draft)
        {
            client.mark_ready(number).await?;
            self.expect_again(what, "check-edited").await?;
        } else {
            self.report.skip(what, "the pull request could not be opened as a draft");
        }
        self.expect("no other workflow starts again", "check-passes", |job| Some(job.attempt) == first);
        Ok(())
    }

    async fn gitlab(&mut self) -> Result<()> {
        let Scratch { tree, client, patience, .. } = self.scratch;
        let first = tree.commit(&tree.base, &[(".gitlab-ci.yml", FIRST_PIPELINE)])?;
        let second = tree.commit(&first, &[(".gitlab-ci.yml", SECOND_PIPELINE)])?;
        tree.push(&first, &self.branch)?;
        self.head.clone_from(&first);
        if !self.appears("check-slow", "a push").await? {
            return Ok(());
        }
        tree.push(&second, &self.branch)?;
        self.head = second;
        let Some(number) =
            self.open(&["check-branch", "check-advisory", "check-fails", "check-gated"]).await?
        else {
            return Ok(());
        };
        self.expect("a job with allow_failure says so", "check-advisory", |job| {
            job.state == CiState::Failed && job.may_fail
        });
        self.expect("a manual job in a rule waits for a person", "check-gated", |job| {
            job.state == CiState::Blocked
        });
        self.report.expect(
            "an optional one does not",
            Ok(find(&self.jobs, "check-optional")),
            Option::is_none,
        );
        self.expect("a merge request's pipeline does not cancel its branch's", "check-branch", |job| {
            job.state == CiState::Passed
        });
        self.failure().await?;

        let old = self.attempt("check-passes");
        client.edit_description(number, "Edited.").await?;
        client.mark_ready(number).await?;
        self.within(*patience / 10, |jobs| find(jobs, "check-passes").map(|job| job.attempt) != old).await?;
        self.expect("neither an edit nor the end of a draft starts a pipeline", "check-passes", |job| {
            Some(job.attempt) == old
        });
        client.start_ci(number).await?;
        self.expect_again("the bot can start one", "check-passes").await?;

        self.head = first;
        self.until(|jobs| have_ended(jobs, &["check-slow"])).await?;
        let what = "a new commit cancels the interruptible jobs of the last one";
        if find(&self.jobs, "check-slow").is_some_and(|job| job.state == CiState::Passed) {
            self.report
                .skip(what, "the job has run to its end. Is \"Auto-cancel redundant pipelines\" turned off?");
        } else {
            self.expect(what, "check-slow", |job| job.state == CiState::Cancelled);
        }
        Ok(())
    }
}
