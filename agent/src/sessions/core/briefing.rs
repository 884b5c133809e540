//! What a task is told about the tasks that it comes after.

use stratavore_adapter::mail::{NOTICE_MARK, quoted};
use stratavore_checkpoint::CONFLICT_LIST;
use stratavore_journal::{Handover, Terms};

const CONFLICTS_NAMED_MAX: usize = 50;

#[must_use]
pub fn how_to_resolve() -> String {
    format!(
        "Resolve the conflicts at the top of the tree, keep the intent of both sides, and remove the markers. Each conflict that has no \
         markers has a line in {CONFLICT_LIST}, and each task's version of the file is in that folder. Change or delete such a file. \
         To keep it as it is, delete its line."
    )
}

/// For the model. Another model has written the answers, so they are quoted.
#[must_use]
pub fn for_model(handover: &Handover, terms: &Terms) -> String {
    let mut parts = Vec::from_iter(
        for_person(handover, terms).iter().map(|note| format!("{NOTICE_MARK}Note that {note}.")),
    );
    if !terms.conflicts.is_empty() {
        parts.push(format!("{NOTICE_MARK}Do this first. {}", how_to_resolve()));
    }
    if let Some(plan) = &handover.approved_plan {
        parts.push(format!("{NOTICE_MARK}The user has approved this plan:\n{}", quoted(plan)));
    }
    let earlier = handover.earlier_steps.iter().chain(&handover.predecessors);
    for predecessor in earlier.filter(|predecessor| !predecessor.answer.is_empty()) {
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
pub fn for_person(handover: &Handover, terms: &Terms) -> Vec<String> {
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
    notes.extend(handover.predecessors.iter().filter_map(|predecessor| {
        let failure = predecessor.accepted_despite.as_ref()?;
        Some(format!("a person has accepted {}, which had not succeeded ({failure})", predecessor.name))
    }));
    notes.extend(terms.merge_notes.iter().cloned());
    let conflicts = &terms.conflicts;
    if !conflicts.is_empty() {
        let (named, rest) = conflicts.split_at(conflicts.len().min(CONFLICTS_NAMED_MAX));
        let more = if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        notes.push(format!("their changes conflict in {}{more}", named.join(", ")));
    }
    notes.iter().map(|note| note.replace(char::is_control, "?")).collect()
}
