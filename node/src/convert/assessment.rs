//! Converts evidence and second opinions, and tells a host who reviews.

use stratavore_launch::ANY_AGENT;
use stratavore_model::session::assessment::{Assessment, Conclusion, Evidence, Opinion};
use stratavore_model::{ProjectRecord, Rejected, State, profile};
use stratavore_proto::v1;

/// Unless the profile has a time limit.
const REVIEW_TIMEOUT_MS: u64 = 30 * 60_000;

pub(super) fn from_proto(assessment: v1::Assessment) -> Box<Assessment> {
    let convert = |conclusion: Option<v1::Conclusion>| {
        let v1::Conclusion { holds, text, output } = conclusion.unwrap_or_default();
        Conclusion { holds, text, output }
    };
    Box::new(Assessment {
        commit: assessment.commit,
        base: assessment.base,
        evidence: assessment.evidence.map(|evidence| Evidence {
            change: convert(evidence.change),
            new_tests: convert(evidence.new_tests),
            old_tests: convert(evidence.old_tests),
        }),
        opinion: assessment.opinion.map(|v1::Opinion { profile, findings, problem, rounds }| Opinion {
            profile,
            findings,
            problem,
            rounds,
        }),
    })
}

pub(super) fn to_proto(assessment: Assessment) -> v1::Assessment {
    v1::Assessment {
        commit: assessment.commit,
        base: assessment.base,
        evidence: assessment.evidence.map(evidence_to_proto),
        opinion: assessment.opinion.map(|Opinion { profile, findings, problem, rounds }| v1::Opinion {
            profile,
            findings,
            problem,
            rounds,
        }),
    }
}

pub(crate) fn evidence_to_proto(evidence: Evidence) -> v1::Evidence {
    let convert = |Conclusion { holds, text, output }| Some(v1::Conclusion { holds, text, output });
    v1::Evidence {
        change: convert(evidence.change),
        new_tests: convert(evidence.new_tests),
        old_tests: convert(evidence.old_tests),
    }
}

/// A reviewer runs within its task's runner, so the profile's other options have no meaning for it.
pub(crate) fn reviewer(state: &State, project: &ProjectRecord, name: &str) -> Result<v1::Reviewer, Rejected> {
    let found = profile::resolve_shared(state, &project.name, name)?;
    let v1::ProfileOptions { agent, model, command, instructions, max_runtime_ms, .. } =
        super::profile::options_of(found)?;
    let mut spec = v1::RunnerSpec { tty: true, ..Default::default() };
    let mut choices = v1::LaunchChoices { agent: ANY_AGENT.into(), ..Default::default() };
    stratavore_launch::with_profile(
        &mut spec,
        &mut choices,
        v1::ProfileOptions { agent, model, command, ..Default::default() },
    );
    let refuse = |why: &str| {
        Rejected::bad_argument(
            "reviewer",
            format!("profile {} cannot review: {why}", found.name),
            "give it --agent and --model",
        )
    };
    let spec = stratavore_launch::complete(spec, choices, super::project::defaults(project))
        .map_err(|refusal| refuse(refusal.what))?;
    Ok(v1::Reviewer {
        profile: found.name.clone(),
        agent: spec.session.ok_or_else(|| refuse("it runs no coding agent"))?.agent,
        command: spec.command,
        instructions,
        timeout_ms: if max_runtime_ms == 0 { REVIEW_TIMEOUT_MS } else { max_runtime_ms },
        problem: None,
    })
}

/// A task starts also if the profile has gone, and its result says so.
pub(super) fn reviewer_of(state: &State, project: &ProjectRecord) -> Option<v1::Reviewer> {
    let name = project.reviewer.as_ref()?;
    let failure = |refusal: Rejected| v1::Reviewer {
        profile: name.clone(),
        problem: Some(refusal.message),
        ..Default::default()
    };
    Some(reviewer(state, project, name).unwrap_or_else(failure))
}
