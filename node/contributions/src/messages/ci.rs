//! What people are told about the jobs of CI.

use stratavore_forge::{CiJob, text};

use super::for_forge::code;
use super::{REASON_BYTES_MAX, capitalised, cut, job_name, paragraphs};
use crate::ci::{Ci, Class, JobList, Need, cause_of};
use crate::contribution::Contribution;

pub(crate) const RESTLESS: &str = "CI keeps changing its result on this commit, so it is no longer followed. A job may be \
    flaky, or depend on edits and comments. If it need not count, use `stratavore forge set --ignore-job`";

const ADVISORY: &str = "these jobs failed, but CI allows that";
const SUPERSEDED: &str = "these jobs were cancelled in favour of another run";
/// Where there is only one line.
const NAMED_MAX: usize = 3;
const CAUSE_BYTES_MAX: usize = 200;

fn listed(names: impl Iterator<Item = String>, count: usize) -> String {
    let mut names = Vec::from_iter(names);
    if count > names.len() {
        names.push(format!("and {} more", count - names.len()));
    }
    names.join(", ")
}

fn briefly(JobList(names, count): &JobList) -> String {
    listed(names.iter().take(NAMED_MAX).cloned(), *count)
}

/// GitLab gives only a code.
fn explained(cause: &str) -> String {
    let meaning = match cause {
        "ci_quota_exceeded" => ": the compute minutes are used up",
        "no_matching_runner" | "stuck_pending_no_matching_runners" => ": no runner matches the job",
        "stuck_or_timeout_failure" => ": no runner has taken or finished the job",
        "user_blocked" => ": the account that started it is blocked",
        _ => "",
    };
    cut(&text::plain(cause), CAUSE_BYTES_MAX) + meaning
}

/// Why these jobs need a person. A cause that several have in common is given once.
pub(crate) fn alert<'a>(class: Class, jobs: impl Iterator<Item = &'a CiJob>) -> String {
    let jobs = Vec::from_iter(jobs);
    let mut causes = Vec::new();
    let describe = |job: &&'a CiJob| {
        let cause =
            cause_of(job).filter(|cause| matches!(class, Class::NeedsPerson(_)) && !causes.contains(cause));
        causes.extend(cause);
        let cause = cause.map(|cause| format!(" ({})", explained(cause)));
        job_name(job) + &cause.unwrap_or_default()
    };
    let names = listed(jobs.iter().take(NAMED_MAX).map(describe), jobs.len());
    let what = match class {
        Class::NeedsPerson(Need::Access) => "CI cannot be read in",
        Class::NeedsPerson(Need::Repair) => "CI has failed for a reason that no commit can fix, in",
        Class::NeedsPerson(Need::Approval) => "CI waits for a person to allow",
        Class::NeedsPerson(Need::Rerun) => "CI was cancelled, or has exceeded its time limit, in",
        Class::Skipped => {
            "CI was skipped, so it has not tested this commit. If it skips drafts, a new push starts it, and \
             on GitHub its workflow should also run on `ready_for_review`. If it need not run, use \
             `stratavore forge set --ignore-job`. Skipped:"
        }
        _ => "CI is overdue, with no result of",
    };
    // The alert is known again by the reason of its obstacle, which must therefore not be cut a second time.
    cut(&format!("{what} {names}"), REASON_BYTES_MAX - 10)
}

pub(crate) fn fails_on_base(base: &str, jobs: &JobList) -> String {
    format!("CI fails, but the same jobs fail on {base}, so the session leaves them alone: {}", briefly(jobs))
}

pub(crate) fn unready(commit: &str) -> String {
    format!("CI has failed on {commit}, so this pull request is no longer ready.")
}

/// For `stratavore pr` and the web UI, before what else is said about a ready pull request.
pub(crate) fn line(ci: &Ci, rest: &str) -> String {
    let lists = [(ADVISORY, &ci.excused.advisory), (SUPERSEDED, &ci.excused.superseded)];
    let parts = lists.into_iter().filter(|(_, jobs)| jobs.1 > 0);
    let parts = parts.map(|(what, jobs)| format!("{what}: {}", briefly(jobs)));
    let all = Vec::from_iter(parts.chain((!rest.is_empty()).then(|| rest.to_owned())));
    if let [only] = all.as_slice() { only.clone() } else { cut(&all.join("; "), REASON_BYTES_MAX) }
}

/// For the description.
pub(super) fn section(contribution: &Contribution) -> String {
    let ci = &contribution.notes.head.ci;
    let on_base = format!(
        "these jobs fail on {} too, so the agent will not try to fix them",
        code(contribution.trunk())
    );
    let lists = [
        (on_base.as_str(), &ci.described.on_base),
        (ADVISORY, &ci.described.advisory),
        (SUPERSEDED, &ci.described.superseded),
        ("CI skipped these jobs, so they did not test this commit", &ci.skipped),
    ];
    paragraphs(lists.into_iter().filter(|(_, jobs)| jobs.1 > 0).map(|(what, JobList(names, count))| {
        format!("{}: {}.", capitalised(what), listed(names.iter().map(|name| code(name)), *count))
    }))
}
