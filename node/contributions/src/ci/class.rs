//! What a maintainer makes of one job's result. No other module decides that.

use stratavore_forge::{CiJob, CiState, JobKey};

/// How a line of a job's summary begins if the job was refused, or has lost its machine. A test can print any words, so these count
/// only at the start of a line.
const REFUSALS: [&str; 12] = [
    // GitHub Actions
    "The job was not started",
    "The job was not acquired by Runner",
    "The deployment was rejected",
    "The hosted runner lost communication",
    "The self-hosted runner lost communication",
    // GitLab
    "The pipeline was not started",
    "Identity verification is required",
    // Vercel
    "Authorization required to deploy",
    "Deployment was blocked",
    "Deployment rate limited",
    "Git author ",
    "No GitHub account was found matching the commit author",
];

/// The values of GitLab's `failure_reason` that are about accounts, rights and runners.
const GITLAB_REFUSALS: [&str; 21] = [
    "api_failure",
    "builds_disabled",
    "ci_quota_exceeded",
    "data_integrity_failure",
    "deployment_rejected",
    "downstream_bridge_project_not_found",
    "insufficient_bridge_permissions",
    "insufficient_upstream_permissions",
    "ip_restriction_failure",
    "no_matching_runner",
    "protected_environment_failure",
    "runner_configuration_error",
    "runner_interrupted",
    "runner_system_failure",
    "runner_unsupported",
    "scheduler_failure",
    "secrets_provider_not_found",
    "stuck_or_timeout_failure",
    "stuck_pending_no_matching_runners",
    "stuck_pending_with_matching_runners",
    "user_blocked",
];

const CONCURRENCY: &str = "Canceling since a higher priority waiting request";
const TIME_LIMIT: &str = "exceeded the maximum execution time";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Class {
    /// Also a failure of which only the end of its run will tell whether it blocks.
    Running,
    Passed,
    Skipped,
    /// It blocks a merge, and a commit may fix it. Only this wakes the agent.
    Failing,
    /// It has failed, and CI allows that.
    Advisory,
    /// It was cancelled, and another run has taken over.
    Superseded,
    NeedsPerson(Need),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Need {
    /// The bot may not read it.
    Access,
    /// Of an account, a quota or a runner.
    Repair,
    Approval,
    /// It was cancelled, or has exceeded its time limit.
    Rerun,
}

fn lines(job: &CiJob) -> impl Iterator<Item = &str> {
    job.summary.iter().flat_map(|summary| summary.lines()).map(str::trim).filter(|line| !line.is_empty())
}

fn refusal(job: &CiJob) -> Option<&str> {
    lines(job)
        .find(|line| REFUSALS.iter().any(|words| line.starts_with(words)) || GITLAB_REFUSALS.contains(line))
}

/// The forge's own words on why a job needs a person.
pub(crate) fn cause_of(job: &CiJob) -> Option<&str> {
    refusal(job).or_else(|| lines(job).next())
}

/// Whether the same workflow tests the commit for another event instead, as when `push` and `pull_request` share a concurrency group.
fn is_superseded(job: &CiJob, all: &[CiJob]) -> bool {
    let workflow = |key: &JobKey| key.event.is_some().then(|| (key.source.clone(), key.workflow.clone()));
    let of_workflow = || all.iter().filter(|other| workflow(&other.key) == workflow(&job.key));
    let heirs = Vec::from_iter(of_workflow().filter(|other| {
        other.key.event != job.key.event && other.state != CiState::Skipped && !other.is_interrupted()
    }));
    let has_heir = |job: &CiJob| heirs.iter().any(|heir| heir.key.name == job.key.name);
    if has_heir(job) {
        return true;
    }
    // The rest of a replaced run may be skipped in the other one, or be yet to come there.
    let is_run_replaced = job.key == job.key.of_run()
        || lines(job).any(|line| line.starts_with(CONCURRENCY))
        || of_workflow()
            .any(|other| other.key.event == job.key.event && other.is_interrupted() && has_heir(other));
    // Two runs that were both cut short do not replace each other.
    let is_whole = |heir: &&CiJob| {
        !of_workflow().any(|other| other.key.event == heir.key.event && other.is_interrupted())
    };
    is_run_replaced && heirs.iter().any(is_whole) && !lines(job).any(|line| line.contains(TIME_LIMIT))
}

impl Class {
    /// `all` are the jobs of its commit. A job that `is_required` by the base branch must pass, whatever its workflow allows.
    pub(crate) fn of(job: &CiJob, all: &[CiJob], is_required: bool) -> Self {
        match job.state {
            CiState::Running => Self::Running,
            CiState::Passed => Self::Passed,
            CiState::Skipped => Self::Skipped,
            CiState::Blocked => Self::NeedsPerson(Need::Approval),
            CiState::Unreadable => Self::NeedsPerson(Need::Access),
            _ if job.is_interrupted() && is_superseded(job, all) => Self::Superseded,
            CiState::Cancelled => Self::NeedsPerson(Need::Rerun),
            CiState::Failed => match job.run_state {
                _ if job.may_fail && !is_required => Self::Advisory,
                Some(CiState::Passed) if !is_required => Self::Advisory,
                Some(CiState::Running) => Self::Running,
                Some(CiState::Blocked) if !is_required => Self::Running,
                _ if refusal(job).is_some() => Self::NeedsPerson(Need::Repair),
                // The run has not said whether it minds.
                Some(CiState::Cancelled) if !is_required => Self::NeedsPerson(Need::Rerun),
                _ => Self::Failing,
            },
        }
    }
}

#[cfg(test)]
mod tests {
    use stratavore_forge::CiState::{self, Blocked, Cancelled, Failed, Passed, Running, Skipped, Unreadable};
    use stratavore_forge::{CiJob, JobKey};

    use super::{Class, Need};

    type Others<'a> = &'a [(&'a str, CiState)];

    const BILLING: &str = "The job was not started because recent account payments have failed.";
    const REPAIR: Class = Class::NeedsPerson(Need::Repair);
    const RERUN: Class = Class::NeedsPerson(Need::Rerun);

    /// `place` is a workflow, an event and a name.
    fn job(place: &str, state: CiState, run_state: Option<CiState>, summary: &str) -> CiJob {
        let words = Vec::from_iter(place.split(' ').map(String::from));
        let [workflow, event, name] = <[String; 3]>::try_from(words).unwrap();
        let key = JobKey { workflow: Some(workflow), event: Some(event), ..JobKey::named(name) };
        CiJob { key, state, run_state, summary: Some(summary.into()), ..CiJob::default() }
    }

    #[test]
    fn a_result_is_judged_by_the_job_its_run_and_the_forges_words() {
        let vercel = "Git author bot must have access to the project on Vercel to create deployments.";
        for (state, run_state, summary, is_required, expected) in [
            (Passed, Some(Failed), "", false, Class::Passed),
            (Skipped, Some(Passed), "", true, Class::Skipped),
            (Failed, Some(Failed), "Process completed with exit code 1.", false, Class::Failing),
            (Failed, None, "script_failure", false, Class::Failing),
            (Failed, None, "expected: Deployment was blocked", false, Class::Failing),
            (Failed, Some(Cancelled), "", false, RERUN),
            (Failed, Some(Cancelled), "", true, Class::Failing),
            (Failed, Some(Passed), "", false, Class::Advisory),
            (Failed, Some(Passed), "", true, Class::Failing),
            (Failed, Some(Running), "", false, Class::Running),
            (Failed, Some(Running), "", true, Class::Running),
            (Failed, Some(Blocked), "", false, Class::Running),
            (Failed, Some(Blocked), "", true, Class::Failing),
            (Failed, Some(Failed), BILLING, true, REPAIR),
            (
                Failed,
                Some(Failed),
                "Branch x is not allowed to deploy.\nThe deployment was rejected",
                false,
                REPAIR,
            ),
            (Failed, None, vercel, false, REPAIR),
            (Failed, None, "ci_quota_exceeded", false, REPAIR),
            (Failed, None, "The pipeline was not started. On GitLab.com", false, REPAIR),
            (Blocked, Some(Blocked), "", false, Class::NeedsPerson(Need::Approval)),
            (Cancelled, Some(Cancelled), super::CONCURRENCY, false, RERUN),
            (Unreadable, None, "", false, Class::NeedsPerson(Need::Access)),
        ] {
            let all = [job("ci push test", state, run_state, summary)];
            assert_eq!(Class::of(&all[0], &all, is_required), expected, "{all:?} {is_required}");
        }
        let allowed = CiJob { may_fail: true, ..job("ci push test", Failed, None, "no_matching_runner") };
        assert_eq!(Class::of(&allowed, &[], false), Class::Advisory);
    }

    #[test]
    fn a_cancelled_job_is_superseded_only_by_a_run_that_does_its_work() {
        let late = "The job has exceeded the maximum execution time of 1h0m0s";
        let replaced = [("ci push test", Cancelled), ("ci pull_request test", Passed)];
        let cases: [(&str, CiState, &str, Others<'_>, Class); 12] = [
            ("test", Cancelled, "", &[("ci pull_request test", Passed)], Class::Superseded),
            ("test", Cancelled, "", &[("ci pull_request test", Running)], Class::Superseded),
            ("test", Cancelled, "", &[("ci pull_request test", Skipped)], RERUN),
            ("test", Cancelled, "", &[("ci pull_request test", Cancelled)], RERUN),
            ("test", Cancelled, super::CONCURRENCY, &[("docs pull_request test", Passed)], RERUN),
            ("workflow", Cancelled, "", &[("ci pull_request test", Passed)], Class::Superseded),
            ("e2e", Cancelled, "", &[("ci pull_request test", Passed)], RERUN),
            ("e2e", Cancelled, super::CONCURRENCY, &[("ci pull_request test", Passed)], Class::Superseded),
            (
                "test",
                Cancelled,
                super::CONCURRENCY,
                &[("ci pull_request lint", Passed), ("ci pull_request test", Cancelled)],
                RERUN,
            ),
            ("ship", Cancelled, "", &replaced, Class::Superseded),
            ("e2e", Cancelled, late, &replaced, RERUN),
            ("all-green", Failed, "", &replaced, Class::Superseded),
        ];
        for (name, state, summary, others, expected) in cases {
            let mut all = vec![job(&format!("ci push {name}"), state, Some(Cancelled), summary)];
            all.extend(others.iter().map(|(place, state)| job(place, *state, Some(*state), "")));
            assert_eq!(Class::of(&all[0], &all, false), expected, "{all:?}");
        }
    }
}
