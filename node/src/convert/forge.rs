//! Converts forges, pulls, checks and overlaps.

use stratavore_contributions::Contribution;
use stratavore_contributions::merge_checks::{Clash, ClashCause, Conclusion, Finding, Standing};
use stratavore_model::forge::{
    ContributionRecord, ContributionState, ContributionStatus, ForgeLogin, ForgeRecord, Publishing,
};
use stratavore_model::session::checks::{CheckReport, CheckResult, Coverage, TestSummary, UntestedLines};
use stratavore_model::session::overlap::Overlap;
use stratavore_model::spending::{self, Pricing};
use stratavore_model::{SessionRecord, State};
use stratavore_proto::v1;

pub(crate) fn to_proto(forge: &ForgeRecord) -> v1::Forge {
    let ForgeLogin { kind, api_url, repository, name: login, .. } = forge.login.clone();
    let rules = forge.rules.clone();
    let key =
        rules.signing_key.as_ref().and_then(|key| stratavore_forge::SigningKey::parse(key.reveal()).ok());
    v1::Forge {
        project: forge.project.to_string(),
        problem: forge.problem.clone(),
        kind,
        api_url,
        repository,
        login,
        ci_timeout_ms: rules.ci_timeout_ms(),
        branch_prefix: rules.branch_prefix().into(),
        runs_hooks: !rules.skips_hooks,
        signing_fingerprint: key.map(|key| key.fingerprint()).unwrap_or_default(),
        label: rules.label,
        poll_ms: rules.poll_ms,
        ci_wait_ms: rules.ci_wait_ms,
        rounds: rules.rounds,
        token_limit: rules.token_limit,
        linked_only: rules.linked_only,
        links: rules.links,
        bots: rules.bots,
        micro_usd_limit: rules.micro_usd_limit,
        ignored_jobs: rules.ignored_jobs,
        reviewers: rules.reviewers,
        labels: rules.labels,
        open_max: rules.open_max,
        merge_check_interval_ms: rules.merge_check_interval_ms,
        signs_off: rules.signs_off,
        pushes_to_author: rules.pushes_to_author,
        wants_second_approval: rules.wants_second_approval,
    }
}

pub(crate) fn pull_to_proto(pull: &ContributionRecord, state: &State) -> v1::Pull {
    let ContributionStatus {
        state: phase,
        mut detail,
        title,
        issue,
        issue_url,
        number,
        url,
        branch,
        base,
        pushed,
        ci,
        review,
    } = pull.status.clone();
    if let Some(forge) = state.forge(&pull.project).filter(|forge| !forge.problem.is_empty())
        && phase.is_open()
        && phase != ContributionState::Stuck
    {
        detail = format!("waits for the forge: {}", forge.problem);
    }
    let outcome = state.outcome(&pull.id);
    // One that is older than its row, as after an upgrade, has no known beginning.
    let began_at = outcome.filter(|outcome| outcome.is_timed).map(|outcome| outcome.began_at);
    let is_unpriced =
        pull.session(state).is_some_and(|session| spending::pricing(state, session.id) == Pricing::Unknown);
    // An answer or a review has no outcome.
    let of_answer = || Some(Contribution::of_row(pull).ok()?.cost().micro_usd);
    let cost = outcome
        .map(|outcome| outcome.measures.micro_usd)
        .or_else(of_answer)
        .filter(|cost| *cost > 0 && !is_unpriced);
    v1::Pull {
        id: pull.id.clone(),
        project: pull.project.to_string(),
        session: pull.session(state).map(|session| session.name.to_string()).unwrap_or_default(),
        state: phase.as_str().into(),
        updated_at_unix_ms: super::id::millis_to_proto(pull.updated_at),
        began_at_unix_ms: began_at.map(super::id::millis_to_proto),
        cost_micro_usd: cost,
        detail,
        title,
        issue,
        issue_url,
        number,
        url,
        branch,
        base,
        pushed,
        ci: ci.as_str().into(),
        review: review.as_str().into(),
        builds_on: stratavore_contributions::Stack::parent_of(pull),
        merge_check: Standing::of_row(pull).map(standing_to_proto),
    }
}

fn standing_to_proto(Standing { finding, clashes, red, .. }: Standing) -> v1::MergeCheck {
    let clash = |Clash { partners, cause }| {
        let pulls = partners.into_iter().map(|partner| partner.number).collect();
        match cause {
            ClashCause::Conflict { files, .. } => v1::Clash { pulls, files, failure: String::new() },
            ClashCause::Failure { summary, .. } => v1::Clash { pulls, files: Vec::new(), failure: summary },
        }
    };
    let mut check = v1::MergeCheck {
        clashes: clashes.into_iter().map(clash).collect(),
        target_fails_since: red.map(|red| red.since).unwrap_or_default(),
        ..v1::MergeCheck::default()
    };
    if let Some(Finding { commit, is_current, conclusion }) = finding {
        check.commit = commit;
        check.is_current = is_current;
        check.result = conclusion.as_str().into();
        if let Conclusion::Passes { with } = conclusion {
            check.tested_with = with;
        }
    }
    check
}

pub(crate) fn publishing_to_proto(publishing: &Publishing) -> v1::Publishing {
    let Publishing {
        pull,
        url,
        branch,
        base,
        pushed,
        subject,
        requester,
        merges_base,
        woken,
        settings_branch,
    } = publishing.clone();
    v1::Publishing {
        pull,
        url,
        branch,
        base,
        pushed,
        subject,
        requester,
        merges_base,
        woken,
        settings_branch,
    }
}

pub(crate) fn overlaps_to_proto(session: &SessionRecord, state: &State) -> Vec<v1::Overlap> {
    let convert = |Overlap { other, files, more_files }| {
        let session =
            other.map_or_else(|| Some(String::new()), |id| Some(state.session(id)?.name.to_string()))?;
        Some(v1::Overlap { session, files, more_files })
    };
    session.overlaps.iter().cloned().filter_map(convert).collect()
}

pub(super) fn report_from_proto(report: v1::CheckReport) -> CheckReport {
    let v1::CheckReport {
        state,
        round,
        results,
        tests,
        skipped,
        unchecked,
        more_unchecked,
        coverage,
        last_lines,
        waived,
    } = report;
    let result = |v1::CheckResult { command, failure, fails_on_base, name, is_explained }| CheckResult {
        command,
        failure,
        fails_on_base,
        name,
        is_explained,
    };
    let summary = |v1::TestSummary { check, passed, failed, skipped, verdicts, doubt, text }| TestSummary {
        check,
        passed,
        failed,
        skipped,
        verdicts,
        doubt,
        text,
    };
    CheckReport {
        state,
        round,
        results: results.into_iter().map(result).collect(),
        tests: tests.into_iter().map(summary).collect(),
        skipped,
        unchecked,
        more_unchecked,
        coverage: coverage.map(coverage_from_proto),
        last_lines,
        waived,
    }
}

fn coverage_from_proto(coverage: v1::Coverage) -> Coverage {
    let v1::Coverage { text, measured_lines, untested_lines, untested, unknown_files, problem } = coverage;
    let untested = untested.into_iter().map(|v1::UntestedLines { path, first, last }| UntestedLines {
        path,
        first,
        last,
    });
    Coverage { text, measured_lines, untested_lines, untested: untested.collect(), unknown_files, problem }
}

fn coverage_to_proto(coverage: Coverage) -> v1::Coverage {
    let Coverage { text, measured_lines, untested_lines, untested, unknown_files, problem } = coverage;
    let untested = untested.into_iter().map(|UntestedLines { path, first, last }| v1::UntestedLines {
        path,
        first,
        last,
    });
    v1::Coverage {
        text,
        measured_lines,
        untested_lines,
        untested: untested.collect(),
        unknown_files,
        problem,
    }
}

pub(super) fn report_to_proto(report: CheckReport) -> v1::CheckReport {
    let CheckReport {
        state,
        round,
        results,
        tests,
        skipped,
        unchecked,
        more_unchecked,
        coverage,
        last_lines,
        waived,
    } = report;
    let result = |CheckResult { command, failure, fails_on_base, name, is_explained }| v1::CheckResult {
        command,
        failure,
        fails_on_base,
        name,
        is_explained,
    };
    let summary = |TestSummary { check, passed, failed, skipped, verdicts, doubt, text }| v1::TestSummary {
        check,
        passed,
        failed,
        skipped,
        verdicts,
        doubt,
        text,
    };
    v1::CheckReport {
        coverage: coverage.map(coverage_to_proto),
        last_lines,
        waived,
        state,
        round,
        results: results.into_iter().map(result).collect(),
        tests: tests.into_iter().map(summary).collect(),
        skipped,
        unchecked,
        more_unchecked,
    }
}
