//! The CI that a fake runs by itself, from the definitions in the repository. Without it, a test reports each result.

use std::time::{Duration, Instant};

use crate::{Kind, Repo};

/// How a fake's CI behaves, apart from what the repository defines.
#[derive(Debug, Clone, Default)]
pub struct Runners {
    /// From an event until the API has its run. Until then a commit looks like one without CI (cli/cli#7401).
    pub delay: Duration,
    /// No runner takes a job.
    pub are_offline: bool,
    pub lack_minutes: bool,
    /// GitHub holds each run of `pull_request` for an approval. GitLab finds the account unverified.
    pub distrust_author: bool,
    /// On GitHub, that of every environment.
    pub protection: Option<Protection>,
    pub apps: Vec<App>,
}

/// What a job waits for before it enters an environment:
/// <https://docs.github.com/en/actions/reference/workflows-and-actions/deployments-and-environments>
#[derive(Debug, Clone, Copy)]
pub enum Protection {
    Reviewers,
    Timer { minutes: u64 },
}

/// Another service, which reports on each pushed commit at once.
#[derive(Debug, Clone)]
pub struct App {
    pub name: &'static str,
    /// Otherwise it is a commit status, as it always is on GitLab.
    pub is_check_run: bool,
    pub passes: bool,
    pub summary: &'static str,
}

impl App {
    pub const PASSING: Self = Self { name: "DCO", is_check_run: true, passes: true, summary: "Signed off" };
    /// The words are those in DaviZCodes/vercel-hobby-collaboration-github-actions#1.
    pub const VERCEL_REFUSING: Self = Self {
        name: "Vercel",
        is_check_run: false,
        passes: false,
        summary: "Git author must have access to the project on Vercel to create deployments.",
    };
}

/// What is to happen, by a clock that a test can put forward. It needs no thread: each request first takes what is due.
#[derive(Debug)]
pub(crate) struct Timeline<T> {
    began: Instant,
    skipped: Duration,
    /// That of the event which is being handled, so that what follows from it does not depend on when somebody looks.
    time: Duration,
    events: Vec<(Duration, T)>,
}

impl<T> Timeline<T> {
    pub(crate) fn new() -> Self {
        Self { began: Instant::now(), skipped: Duration::ZERO, time: Duration::ZERO, events: Vec::new() }
    }

    pub(crate) fn add(&mut self, after: Duration, event: T) {
        let time = self.time + after;
        self.events.insert(self.events.partition_point(|(other, _)| *other <= time), (time, event));
    }

    pub(crate) fn skip(&mut self, duration: Duration) {
        self.skipped += duration;
    }

    pub(crate) fn take_due(&mut self) -> Option<T> {
        let present = self.began.elapsed() + self.skipped;
        let due = self.events.first().map(|(time, _)| *time).filter(|time| *time <= present);
        self.time = due.unwrap_or(present);
        due.map(|_| self.events.remove(0).1)
    }
}

impl Repo {
    /// From now on, events start what `.github/workflows` or `.gitlab-ci.yml` defines. A later call changes the settings.
    ///
    /// A job's script can use `echo`, `sleep`, `exit` and `test -e FILE`. Nothing is really run.
    pub fn set_runners(&self, runners: Runners) {
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(|project| project.set_runners(runners)),
            _ => self.in_fake(|repository| repository.set_runners(runners)),
        }
    }

    /// Puts the runners' clock forward.
    pub fn skip_ci_time(&self, duration: Duration) {
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(|project| project.skip_ci_time(duration)),
            _ => self.in_fake(|repository| repository.skip_ci_time(duration)),
        }
    }

    /// A maintainer lets all start that waits for a person.
    pub fn approve_ci(&self) {
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(crate::Project::play_manual_jobs),
            _ => self.in_fake(crate::fake::Repository::approve_runs),
        }
    }

    /// The runs or pipelines that events have started, the oldest first. Each reads like `title pull_request.edited: success`.
    pub fn ci_runs(&self) -> Vec<String> {
        match self.forge.kind() {
            Kind::GitLab => self.in_gitlab(|project| project.started_pipelines()),
            _ => self.in_fake(|repository| repository.started_runs()),
        }
    }
}
