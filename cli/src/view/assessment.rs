//! Shows a task's evidence and its second opinion.

use serde::Serialize;
use stratavore_proto::v1::{Assessment, Conclusion, Evidence, Opinion, TaskResult};

#[derive(Debug, Serialize)]
pub(super) struct EvidenceJson {
    change: ConclusionJson,
    new_tests: ConclusionJson,
    old_tests: ConclusionJson,
}

#[derive(Debug, Serialize)]
struct ConclusionJson {
    holds: Option<bool>,
    text: String,
    output: Option<String>,
}

#[derive(Debug, Serialize)]
pub(super) struct OpinionJson {
    profile: String,
    findings: Vec<String>,
    problem: Option<String>,
    rounds: u32,
}

impl From<&Evidence> for EvidenceJson {
    fn from(evidence: &Evidence) -> Self {
        let [change, new_tests, old_tests] = conclusions(evidence)
            .map(|(_, Conclusion { holds, text, output })| ConclusionJson { holds, text, output });
        Self { change, new_tests, old_tests }
    }
}

impl From<&Opinion> for OpinionJson {
    fn from(opinion: &Opinion) -> Self {
        let Opinion { profile, findings, problem, rounds } = opinion.clone();
        Self { profile, findings, problem, rounds }
    }
}

pub(super) fn of(result: &TaskResult) -> Option<&Assessment> {
    result.report.as_ref()?.assessment.as_deref()
}

fn conclusions(evidence: &Evidence) -> [(&'static str, Conclusion); 3] {
    let Evidence { change, new_tests, old_tests } = evidence.clone();
    [("passes from scratch", change), ("tests notice it", new_tests), ("old tests pass", old_tests)]
        .map(|(label, conclusion)| (label, conclusion.unwrap_or_default()))
}

/// A few words for a table.
pub(super) fn brief(evidence: &Evidence) -> &'static str {
    match conclusions(evidence).map(|(_, conclusion)| conclusion.holds) {
        [Some(false), ..] => "fails from scratch",
        [_, _, Some(false)] => "old tests fail",
        [Some(true), Some(true), Some(true)] => "tests notice it",
        [Some(true), Some(false), Some(true)] => "no test notices it",
        _ => "cannot tell",
    }
}

/// The rows of `sessions show`.
pub(super) fn rows(result: &TaskResult) -> Vec<(&'static str, String)> {
    let Some(assessment) = of(result) else {
        return result.no_evidence.iter().map(|why| ("evidence", format!("none, because {why}"))).collect();
    };
    // Without checks, the result says already that none have run.
    let evidence = assessment.evidence.iter().filter(|_| result.checks.is_some()).flat_map(evidence_lines);
    let opinion = assessment.opinion.iter().flat_map(opinion_lines);
    let commit = assessment
        .commit
        .iter()
        .map(|commit| ("assessed", format!("the session's commit {commit:.10}, without later pushes")));
    commit
        .chain(evidence.map(|line| ("evidence", line)))
        .chain(opinion.map(|line| ("reviewer", line)))
        .collect()
}

fn evidence_lines(evidence: &Evidence) -> Vec<String> {
    if evidence.change == evidence.old_tests {
        return evidence.change.iter().map(|conclusion| conclusion.text.clone()).collect();
    }
    let line = |(label, Conclusion { holds, text, .. })| {
        format!("{label}? {}{text}", holds.map_or("", |holds| if holds { "yes: " } else { "no: " }))
    };
    conclusions(evidence).map(line).into()
}

fn opinion_lines(opinion: &Opinion) -> Vec<String> {
    let earlier = match opinion.rounds {
        0 => "",
        1 => "; findings were sent to the author once",
        _ => "; findings were sent to the author twice",
    };
    let head = match &opinion.problem {
        Some(problem) => format!("there is no second opinion: {problem}"),
        None if opinion.findings.is_empty() => format!("no findings{earlier}"),
        None => format!("these non-blocking findings remain{earlier}"),
    };
    [head].into_iter().chain(opinion.findings.iter().map(|finding| format!("- {finding}"))).collect()
}

/// What the failed trials have printed, to follow the rows.
pub(super) fn outputs(result: &TaskResult) -> String {
    let all = of(result).into_iter().flat_map(|assessment| &assessment.evidence).flat_map(conclusions);
    let mut outputs = Vec::from_iter(all.filter_map(|(label, conclusion)| Some((label, conclusion.output?))));
    outputs.dedup_by(|one, other| one.1 == other.1);
    let section = |(label, output): &(&str, String)| {
        let text = super::session::sanitized(output.as_bytes());
        format!("\nthe end of the output for \"{label}\"\n  {}\n", text.trim_end().replace('\n', "\n  "))
    };
    outputs.iter().map(section).collect()
}
