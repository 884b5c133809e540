//! What a task is told about the tasks that it comes after.

use stratavore_adapter::mail::{NOTICE_MARK, quoted};
use stratavore_journal::Handover;

const CONFLICTS_NAMED_MAX: usize = 50;

/// For the model. Another model has written the answers, so they are quoted.
#[must_use]
pub fn for_model(handover: &Handover, conflicts: &[String]) -> String {
    let mut parts = Vec::from_iter(
        for_person(handover, conflicts).iter().map(|note| format!("{NOTICE_MARK}Note that {note}.")),
    );
    if !conflicts.is_empty() {
        parts.push(format!(
            "{NOTICE_MARK}Resolve these conflicts first: keep the intent of both sides, and remove the markers. A file without markers is \
             not text, or one side has deleted or moved it; decide whether it should stay as it is."
        ));
    }
    for predecessor in handover.predecessors.iter().filter(|predecessor| !predecessor.answer.is_empty()) {
        let cut = if predecessor.is_cut { ", without its end, which was too long" } else { "" };
        parts.push(format!(
            "{NOTICE_MARK}The last answer of {}{cut}:\n{}",
            predecessor.name,
            quoted(&predecessor.answer)
        ));
    }
    parts.join("\n\n")
}

/// Notes for the session's terminal and conversation.
#[must_use]
pub fn for_person(handover: &Handover, conflicts: &[String]) -> Vec<String> {
    let names = Vec::from_iter(handover.predecessors.iter().map(|predecessor| predecessor.name.as_str()));
    let merged = if names.len() > 1 { "merged " } else { "" };
    let mut notes = vec![format!("this task starts from the {merged}files of {}", names.join(", "))];
    for predecessor in handover.predecessors.iter().filter(|predecessor| !predecessor.left_out.is_empty()) {
        notes.push(format!(
            "these files of {} were not stored, and are missing: {}",
            predecessor.name,
            predecessor.left_out.join(", ")
        ));
    }
    if !conflicts.is_empty() {
        let (named, rest) = conflicts.split_at(conflicts.len().min(CONFLICTS_NAMED_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        notes.push(format!("their changes conflict in {}{more}", named.join(", ")));
    }
    notes.iter().map(|note| note.replace(char::is_control, "?")).collect()
}
