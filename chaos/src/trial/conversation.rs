//! The numbered messages of a trial, and what a request to the model shows of them.

use std::collections::BTreeSet;

use serde_json::Value;

/// How the product begins a paragraph of its own for the model.
const WARNING: &str = "[Stratavore]";

/// A script for the model stub. The turn appends to a file of its own, so that work that is done twice shows, and lists the
/// files, so that each turn is a witness of the earlier ones. It then goes on for `pause_s` seconds.
pub(super) fn message(session: usize, number: u32, pause_s: usize) -> String {
    let heading = heading(session, number);
    format!(
        "{heading} ;; run: echo {number} >>f{number} && echo wrote {number} beside f* \
         ;; wait: {pause_s} ;; say: done"
    )
}

/// How a message begins.
pub(super) fn heading(session: usize, number: u32) -> String {
    format!("say: message {number} of session {session}")
}

/// The number of the message that writes the file with this name.
pub(super) fn file_number(name: &str) -> Option<u32> {
    name.strip_prefix('f')?.parse().ok()
}

/// What the model is given from the user's side.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Entry {
    Message(u32),
    /// The result of a message's command. `call` is the id of the tool call, and `files` are those that it found.
    Wrote {
        number: u32,
        call: String,
        files: BTreeSet<u32>,
    },
    /// The product says that something is missing.
    Warning,
}

/// Reads a request of the Messages API. Returns its session and entries, unless it has no message of a trial.
pub(super) fn read(body: &Value) -> Option<(usize, Vec<Entry>)> {
    let (mut session, mut entries) = (None, Vec::new());
    let from_user = body["messages"].as_array()?.iter().filter(|message| message["role"] == "user");
    for block in from_user.flat_map(|message| blocks(&message["content"])) {
        if let Some(call) = block["tool_use_id"].as_str() {
            let lines = blocks(&block["content"]).iter().flat_map(lines);
            entries.extend(lines.filter_map(|line| read_result(line, call)));
            continue;
        }
        for line in lines(block) {
            if line.starts_with(WARNING) {
                entries.push(Entry::Warning);
            } else if let Some((its_session, number)) = read_message(line) {
                session = Some(its_session);
                entries.push(Entry::Message(number));
            }
        }
    }
    Some((session?, entries))
}

/// Content is a text or a list of blocks.
fn blocks(content: &Value) -> &[Value] {
    content.as_array().map_or_else(|| std::slice::from_ref(content), Vec::as_slice)
}

fn lines(block: &Value) -> std::str::Lines<'_> {
    block.as_str().or_else(|| block["text"].as_str()).unwrap_or_default().lines()
}

fn read_message(line: &str) -> Option<(usize, u32)> {
    let (number, rest) = line.strip_prefix("say: message ")?.split_once(" of session ")?;
    Some((rest.split_once(' ')?.0.parse().ok()?, number.parse().ok()?))
}

fn read_result(line: &str, call: &str) -> Option<Entry> {
    let (number, files) = line.strip_prefix("wrote ")?.split_once(" beside ")?;
    let files = files.split(' ').filter_map(file_number).collect();
    Some(Entry::Wrote { number: number.parse().ok()?, call: call.into(), files })
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_what_the_user_side_says_counts() {
        let result = json!({"type": "tool_result", "tool_use_id": "a", "content": "wrote 2 beside f1 f2\n"});
        let warned = format!("[Stratavore] f2 is missing.\n\n{}\n{}", message(7, 3, 0), message(7, 4, 0));
        let body = json!({"messages": [
            {"role": "user", "content": message(7, 2, 1)},
            {"role": "assistant", "content": message(7, 9, 0)},
            {"role": "user", "content": [result, {"type": "text", "text": warned}]},
        ]});
        let wrote = Entry::Wrote { number: 2, call: "a".into(), files: [1, 2].into() };
        let entries = vec![Entry::Message(2), wrote, Entry::Warning, Entry::Message(3), Entry::Message(4)];
        assert_eq!(read(&body), Some((7, entries)));
        assert_eq!(read(&json!({"messages": [{"role": "user", "content": "Continue."}]})), None);
    }
}
