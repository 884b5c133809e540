//! What a review of somebody's pull request says about the project's checks.

use stratavore_forge::text::inert_line;
use stratavore_journal::publishing::{ReviewedCheck, ReviewedCommit};

use super::for_forge::{code, sentence};

const CHECKS_MAX: usize = 33;

/// `None` comes from a host that cannot run them for a review.
pub(crate) fn checks(reviewed: Option<&ReviewedCommit>) -> String {
    let Some(ReviewedCommit { commit, results, problem }) = reviewed else {
        return "**The project's checks were not run.**".into();
    };
    if let Some(problem) = problem {
        return format!("**The project's checks were not run.** {}", sentence(problem));
    }
    if results.is_empty() {
        return "The project has no checks, so none were run.".into();
    }
    let more = (results.len() > CHECKS_MAX).then(|| {
        let failed = results[CHECKS_MAX..].iter().filter(|check| check.failure.is_some()).count();
        format!("- {} more, of which {failed} failed", results.len() - CHECKS_MAX)
    });
    let lines = Vec::from_iter(results.iter().take(CHECKS_MAX).map(line).chain(more)).join("\n");
    format!("**Checks** on {}\n\n{lines}", inert_line(&format!("{commit:.10}")))
}

fn line(ReviewedCheck { name, failure, fails_on_base, tests }: &ReviewedCheck) -> String {
    let result = match failure {
        None => "passed.".into(),
        Some(failure) => {
            let contrast = match fails_on_base {
                Some(true) => " It also fails without this pull request.",
                Some(false) => " It passes without this pull request.",
                None => "",
            };
            format!("**{}**.{contrast}", inert_line(&format!("{failure:.300}")))
        }
    };
    let tests = tests.as_deref().map(|tests| format!(" {}", sentence(tests))).unwrap_or_default();
    format!("- {}: {result}{tests}", code(&format!("{name:.200}")))
}
