//! The results of CI, as they are on every forge.

use std::collections::BTreeMap;
use std::fmt;

/// What tells a job from the others on a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct JobKey {
    /// The workflow's file or the reporting app, since two workflows can have one name.
    pub source: Option<String>,
    pub workflow: Option<String>,
    pub name: String,
    pub event: Option<String>,
}

impl JobKey {
    pub fn named(name: impl Into<String>) -> Self {
        Self { name: name.into(), ..Self::default() }
    }

    /// That of the job which stands for this one's workflow as a whole.
    #[must_use]
    pub fn of_run(&self) -> Self {
        Self { name: "workflow".into(), ..self.clone() }
    }

    /// A matrix or a called workflow that has not started is one job, with this name.
    fn stem(&self) -> &str {
        let end = [" (", " / "].iter().filter_map(|mark| self.name.find(mark)).min();
        &self.name[..end.unwrap_or(self.name.len())]
    }
}

impl fmt::Display for JobKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.workflow.iter().try_for_each(|workflow| write!(f, "{workflow} / "))?;
        f.write_str(&self.name)?;
        self.event.iter().try_for_each(|event| write!(f, " ({event})"))
    }
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiJob {
    pub key: JobKey,
    /// Differs when it has run again.
    pub attempt: u64,
    pub state: CiState,
    /// What the forge says about its result, with one statement in each line.
    pub summary: Option<String>,
    pub url: Option<String>,
    pub log: Option<LogSource>,
    /// The run of its workflow, if the forge can repeat that.
    pub run: Option<u64>,
    /// Its definition allows it to fail.
    pub may_fail: bool,
    /// Set where the forge does not show `may_fail`, so that only the end of the run tells what a failure means.
    pub run_state: Option<CiState>,
}

/// One run of a workflow, on a forge that keeps every run of a commit.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiRun {
    /// Its `name` does not count.
    pub key: JobKey,
    pub id: u64,
    pub attempt: u64,
    pub state: CiState,
    pub url: Option<String>,
    pub jobs: Vec<CiJob>,
}

impl CiRun {
    /// The newest result of each job. `runs` has the oldest first.
    ///
    /// An edit or a label starts a workflow again, often with most jobs skipped. A job that has tested nothing hides no result.
    pub fn join(runs: impl IntoIterator<Item = Self>) -> Vec<CiJob> {
        let mut workflows = BTreeMap::<_, Vec<CiJob>>::new();
        for run in runs {
            let known = workflows.entry((run.key.source.clone(), run.key.event.clone())).or_default();
            let state = run.state;
            if state == CiState::Skipped && !known.is_empty() {
                continue;
            }
            let mut newer = run.into_jobs();
            known.retain(|job| job.outlasts(&newer, state));
            newer.retain(|new| !known.iter().any(|job| new.key == job.key || new.is_blank_of(job)));
            known.extend(newer);
            known.sort_by(|one, other| one.key.cmp(&other.key));
        }
        workflows.into_values().flatten().collect()
    }

    /// The run itself is one more job where it says what they do not: it may be unable to start, or have jobs that are yet to come.
    fn into_jobs(self) -> Vec<CiJob> {
        let Self { key, id, attempt, state, url, mut jobs } = self;
        let explains = |job: &CiJob| match job.state {
            CiState::Passed | CiState::Skipped => matches!(state, CiState::Passed | CiState::Skipped),
            other => other == state || !matches!(state, CiState::Running | CiState::Blocked),
        };
        if !jobs.iter().any(explains) {
            let file = key.source.as_deref().unwrap_or("The workflow");
            jobs.push(CiJob {
                key: key.of_run(),
                attempt: id.saturating_add(attempt),
                state,
                summary: (state == CiState::Failed && jobs.is_empty())
                    .then(|| format!("It has not started any job. {file} may be invalid.")),
                url,
                ..CiJob::default()
            });
        }
        jobs.into_iter().map(|job| CiJob { run: Some(id), run_state: Some(state), ..job }).collect()
    }
}

impl CiJob {
    /// A job that sums up the others fails when those are cancelled.
    #[must_use]
    pub fn is_interrupted(&self) -> bool {
        self.state == CiState::Cancelled
            || (self.state == CiState::Failed && self.run_state == Some(CiState::Cancelled))
    }

    /// Whether this stands for `other` in a later run, and has tested nothing.
    fn is_blank_of(&self, other: &Self) -> bool {
        (self.state == CiState::Skipped || self.is_interrupted())
            && (self.key == other.key || self.key.name == other.key.stem())
    }

    /// Whether it still counts beside the jobs of a later run, which is in `state`.
    fn outlasts(&self, newer: &[Self], state: CiState) -> bool {
        let successor = newer.iter().find(|new| new.key == self.key);
        let has_ended = matches!(state, CiState::Passed | CiState::Failed);
        let is_complete = has_ended && newer.iter().all(|new| new.state != CiState::Skipped);
        match self.state {
            CiState::Skipped => false,
            // A later run that has done all the work leaves nothing to wait for.
            CiState::Running if is_complete => false,
            CiState::Running => successor.is_none_or(|new| new.state != CiState::Running),
            _ if self.is_interrupted() || self.key == self.key.of_run() => {
                state == CiState::Cancelled && successor.is_none()
            }
            _ if newer.iter().any(|new| new.is_blank_of(self)) => true,
            _ => successor.is_none() && !has_ended,
        }
    }
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum CiState {
    #[default]
    Running,
    Passed,
    /// It has not run, because of a condition.
    Skipped,
    Failed,
    /// On GitHub, also one that has exceeded its time limit.
    Cancelled,
    /// A person must allow it to run.
    Blocked,
    Unreadable,
}

/// What the forge makes of a branch's definition of CI, with the rights of the login.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CiDefinition {
    /// Why no job can start.
    pub error: Option<String>,
    /// It may leave jobs out of a draft without a trace.
    pub depends_on_draft: bool,
    /// The end of a draft does not start those jobs, so [`crate::Forge::start_ci`] must.
    pub needs_start: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LogSource {
    Job(u64),
    /// The annotations of a check run.
    Annotations(u64),
    /// By the numbers in the address of a job's page. That takes no token.
    Page {
        run: u64,
        job: u64,
    },
}

#[cfg(test)]
mod tests {
    use super::CiState::{Blocked, Cancelled, Failed, Passed, Running, Skipped};
    use super::{CiJob, CiRun, CiState, JobKey};

    type Run<'a> = (CiState, &'a [(&'a str, CiState)]);

    #[test]
    fn a_later_run_hides_a_result_only_with_one_of_its_own() {
        let failed: Run<'_> = (Failed, &[("lint", Passed), ("test", Failed)]);
        let cancelled: Run<'_> = (Cancelled, &[("all", Failed), ("ship", Cancelled), ("test", Cancelled)]);
        let cases: [(&[Run<'_>], &str); 14] = [
            (&[failed, (Passed, &[("lint", Passed), ("test", Passed)])], "lint Passed, test Passed"),
            (&[failed, (Passed, &[("lint", Passed), ("test", Skipped)])], "lint Passed, test Failed"),
            (&[failed, (Skipped, &[("lint", Skipped), ("test", Skipped)])], "lint Passed, test Failed"),
            (&[failed, (Cancelled, &[("lint", Cancelled), ("test", Cancelled)])], "lint Passed, test Failed"),
            (&[failed, (Running, &[])], "lint Passed, test Failed, workflow Running"),
            (
                &[(Failed, &[("test (arm)", Failed)]), (Passed, &[("lint", Passed), ("test", Skipped)])],
                "lint Passed, test (arm) Failed",
            ),
            (&[(Skipped, &[("test", Skipped)]), (Passed, &[("test (arm)", Passed)])], "test (arm) Passed"),
            (&[(Skipped, &[("test", Skipped)]), (Cancelled, &[("test", Cancelled)])], "test Cancelled"),
            (&[cancelled, (Running, &[("test", Running)])], "test Running"),
            (&[cancelled, (Passed, &[("ship", Skipped), ("test", Passed)])], "ship Skipped, test Passed"),
            (&[(Running, &[("build", Running)]), (Passed, &[("build", Passed)])], "build Passed"),
            (
                &[(Running, &[("build", Running)]), (Passed, &[("build", Passed), ("test", Skipped)])],
                "build Running, test Skipped",
            ),
            (&[(Failed, &[]), (Passed, &[("test", Passed)])], "test Passed"),
            (&[(Blocked, &[("test", Failed)])], "test Failed, workflow Blocked"),
        ];
        for (runs, expected) in cases {
            let job =
                |&(name, state): &(&str, _)| CiJob { key: JobKey::named(name), state, ..CiJob::default() };
            let run = |&(state, jobs): &Run<'_>| CiRun {
                state,
                jobs: jobs.iter().map(job).collect(),
                ..CiRun::default()
            };
            let joined = CiRun::join(runs.iter().map(run));
            let words = Vec::from_iter(joined.iter().map(|job| format!("{} {:?}", job.key, job.state)));
            assert_eq!(words.join(", "), expected, "{runs:?}");
        }
    }
}
