//! How evidence and a second opinion look on the forge (rule G8).
//!
//! The evidence is in a `<details>` block with a `<kbd>` label. Markdown has neither, and a model's HTML is shown as text, so no words
//! of a model can look like it.

use stratavore_forge::text::harmless;
use stratavore_model::session::assessment::{Assessment, Conclusion, Evidence, Opinion};

use super::for_forge::{code, fenced, mention, sentence};
use super::{cut, paragraphs};
use crate::contribution::Contribution;
use crate::facts::Setting;
use crate::statuses::EVIDENCE_STATUS;

pub(crate) const ENDED: &str =
    "This commit has neither evidence nor a second opinion. The project has turned them off.";
/// For each output, after escaping. The description has room for 25,000 beside the model's text.
const QUOTE_BYTES_MAX: usize = 3000;

fn answers(evidence: &Evidence) -> [(&'static str, &Conclusion); 3] {
    [
        ("Passes from scratch", &evidence.change),
        ("Tests notice it", &evidence.new_tests),
        ("Old tests pass", &evidence.old_tests),
    ]
}

fn word(conclusion: &Conclusion) -> &'static str {
    conclusion.holds.map_or("cannot tell", |holds| if holds { "yes" } else { "no" })
}

/// For a commit status, which takes 140 characters.
pub(crate) fn summary(evidence: &Evidence) -> String {
    answers(evidence).map(|(label, conclusion)| format!("{label}: {}.", word(conclusion))).join(" ")
}

/// Empty if there are none.
pub(crate) fn warnings(texts: &[String]) -> String {
    let lines = Vec::from_iter(texts.iter().map(|text| format!("- {}", sentence(text))));
    if lines.is_empty() { String::new() } else { format!("**Warnings**\n\n{}", lines.join("\n")) }
}

/// Says how to settle the warnings that keep the head's status pending. Empty if none does.
pub(crate) fn advice(contribution: &Contribution) -> String {
    if !contribution.is_status_held_by_warnings() {
        return String::new();
    }
    format!(
        "This needs review: {} stays pending until a writer approves this commit, or somebody runs {}.",
        code(EVIDENCE_STATUS),
        code(&format!("stratavore sessions accept {} --warnings", contribution.notes.report.session))
    )
}

fn block(commit: &str, body: &str) -> String {
    format!(
        "<details open><summary><kbd>Evidence</kbd> for {commit:.10}, from Stratavore and not from the model</summary>\n\n{body}\n\n</details>"
    )
}

pub(crate) fn section(assessment: &Assessment, commit: &str) -> String {
    let of_evidence =
        assessment.evidence.as_ref().map(|found| block(commit, &evidence(found, assessment.base.as_deref())));
    paragraphs(of_evidence.into_iter().chain(assessment.opinion.as_ref().map(opinion)))
}

pub(crate) fn coming(commit: &str) -> String {
    block(commit, "The session is still working. This section will be updated when it finishes.")
}

pub(crate) fn missing(commit: &str, setting: &Setting) -> String {
    block(
        commit,
        &format!(
            "There is no evidence for this commit yet. Comment {} to collect it.",
            mention(setting, " retry")
        ),
    )
}

fn evidence(evidence: &Evidence, base: Option<&str>) -> String {
    if evidence.change == evidence.old_tests && evidence.change.output.is_none() {
        return sentence(&evidence.change.text);
    }
    let lines = answers(evidence).map(|(label, conclusion)| {
        format!(
            "- **{label}: {}.** {}",
            word(conclusion),
            fitted(conclusion.text.trim_start_matches("cannot tell: "), QUOTE_BYTES_MAX / 2, sentence)
        )
    });
    let mut outputs = Vec::from_iter(
        answers(evidence).into_iter().filter_map(|(label, one)| Some((label, one.output.as_ref()?))),
    );
    outputs.dedup_by_key(|(_, output)| *output);
    let outputs = outputs.into_iter().map(|(label, output)| {
        format!(
            "<details><summary>The end of the output for “{label}”</summary>\n\n{}\n\n</details>",
            fitted(output, QUOTE_BYTES_MAX, |text| fenced("text", text))
        )
    });
    let base = base.map(|base| format!("The base is {}. ", code(&format!("{base:.10}")))).unwrap_or_default();
    let limit =
        format!("<sub>{base}This says what the checks did, and not that the change is correct.</sub>");
    paragraphs([lines.join("\n")].into_iter().chain(outputs).chain([limit]))
}

fn opinion(Opinion { profile, findings, problem, rounds }: &Opinion) -> String {
    let head = format!("**Second opinion** of a model, with the profile {}:", code(profile));
    let earlier = match rounds {
        0 => "",
        1 => " Findings were sent to the author once.",
        _ => " Findings were sent to the author twice.",
    };
    if let Some(problem) = problem {
        return format!("{head} there is none. {}{earlier}", sentence(problem));
    }
    if findings.is_empty() {
        return format!("{head} no findings.{earlier}");
    }
    let list = Vec::from_iter(
        findings.iter().map(|finding| format!("> - {}", finding.replace(char::is_control, " "))),
    );
    format!(
        "{head} these non-blocking findings remain.{earlier}\n\n{}",
        fitted(&list.join("\n"), 2 * QUOTE_BYTES_MAX, harmless)
    )
}

/// Escaping can make a text several times as long.
pub(super) fn fitted(text: &str, bytes_max: usize, escape: fn(&str) -> String) -> String {
    let lengths = std::iter::successors(Some(text.len()), |bytes| Some(bytes / 4 * 3));
    lengths.map(|bytes| escape(&cut(text, bytes))).find(|shown| shown.len() <= bytes_max).unwrap_or_default()
}
