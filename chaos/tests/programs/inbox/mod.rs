//! End-to-end tests of the inbox. The prefix `s7_` marks tests of rule S7 in docs/internals/protocol.md: the first answer to a question
//! wins.

mod answers;
mod claude;
mod codex_questions;
mod others;
mod policies;
mod race;

use serde_json::Value;
use stratavore_chaos::farm::{LocalFarm, text};
use stratavore_chaos::ran::Ran;

fn answer(farm: &LocalFarm, id: &str, words: &[&str]) -> Ran {
    farm.cli(&[&["inbox", "answer", id], words].concat())
}

/// The types of the events about one question, in order.
fn events_of(farm: &LocalFarm, id: &str) -> Vec<String> {
    let is_about = |event: &Value| event["reason"].as_str().is_some_and(|reason| reason.starts_with(id));
    farm.events().into_iter().filter(is_about).map(|event| text(&event, "type")).collect()
}

/// The events of a question that is asked, answered, and confirmed by the program.
const ALL_EVENTS: [&str; 3] = ["question.opened", "question.answered", "question.closed"];
