//! Finds the issues and pull requests that a person's request names. A request is typed text and not always Markdown, and often has a
//! pasted log in it.

use std::collections::BTreeSet;

use super::references::reference;
use crate::ThreadId;

/// How many words before a reference can say what it is there for.
const WINDOW: usize = 6;
const SETTLING_WORDS: &str = "fix fixes fixing close closes closing resolve resolves resolving implement implements implementing \
    solve solves address addresses";
const BACKGROUND_WORDS: &str = "see like unlike similar cf compare related context background after before since by part \
    investigate explain summarise summarize review";
const NEGATIONS: &str = "not don't don’t dont never without except";
/// `#3` after one of these is a number of something else.
const OTHER_NUMBERED: &str = "color colour background step item line number no option attempt case test build run job point rule example";

/// Why a request names a thread.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Intent {
    Unstated,
    /// As in `see #7`.
    Background,
    /// As in `fix #7`.
    Settle,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Named {
    /// Where both kinds share their numbers, an issue may turn out to be a pull request.
    pub id: ThreadId,
    pub intent: Intent,
}

/// The threads of `repository` that `request` names outside code and quotes, each once. A link counts only if it leads to one of `hosts`.
#[must_use]
pub fn named_threads(request: &str, repository: &str, hosts: &[String]) -> Vec<Named> {
    let lines = prose_lines(request);
    let has_numbered_lines = are_numbered(&lines);
    let mut all = Vec::<Named>::new();
    let mut seen = BTreeSet::new();
    for line in &lines {
        let words = Vec::from_iter(
            line.split(|c: char| c.is_whitespace() || "()[]<>\"".contains(c)).filter(|word| !word.is_empty()),
        );
        for at in usize::from(has_numbered_lines && line.starts_with('#'))..words.len() {
            let before = sentence_before(&words[..at]);
            let Some(id) = thread_at(words[at], &before, repository, hosts) else { continue };
            let intent = intent_of(&before);
            if seen.insert(id) {
                all.push(Named { id, intent });
            } else if let Some(known) = all.iter_mut().take(100).find(|known| known.id == id) {
                known.intent = known.intent.max(intent);
            }
        }
    }
    all
}

fn prose_lines(request: &str) -> Vec<String> {
    let mut is_fenced = false;
    let mut lines = Vec::new();
    for line in request.lines().map(str::trim) {
        if (line.starts_with("```") && line.matches("```").count() == 1) || line.starts_with("~~~") {
            is_fenced = !is_fenced;
        } else if !is_fenced && !line.starts_with('>') {
            lines.push(Vec::from_iter(line.split('`').step_by(2)).join(" "));
        }
    }
    lines
}

/// Backtraces and build logs number their lines from `#0` or `#1` on, or repeat a number.
fn are_numbered(lines: &[String]) -> bool {
    let number = |line: &String| line.strip_prefix('#')?.split_whitespace().next()?.parse::<u64>().ok();
    let numbers = Vec::from_iter(lines.iter().filter_map(number));
    let distinct = BTreeSet::from_iter(&numbers);
    numbers.len() > 1 && (distinct.len() < numbers.len() || numbers.iter().any(|number| *number <= 1))
}

/// The last few words of the sentence, in lower case and the nearest first.
fn sentence_before(words: &[&str]) -> Vec<String> {
    let sentence = words
        .iter()
        .rev()
        .take(WINDOW)
        .take_while(|word| !word.ends_with(['.', '!', '?', ';']) || **word == "cf.");
    sentence.map(|word| word.trim_matches(|c: char| c.is_ascii_punctuation()).to_lowercase()).collect()
}

fn is_among(list: &str, word: &str) -> bool {
    list.split(' ').any(|known| known == word)
}

fn thread_at(word: &str, before: &[String], repository: &str, hosts: &[String]) -> Option<ThreadId> {
    let word = word.trim_start_matches(['\'', '*']);
    let previous = before.first().map_or("", String::as_str);
    let is_pull_request = is_among("pr mr", previous)
        || (previous == "request" && before.get(1).is_some_and(|word| is_among("pull merge", word)));
    let kind = if is_pull_request { ThreadId::pull_request } else { ThreadId::issue };
    // A shell takes `#24` for a comment, so people also write `issue 24`.
    let digits = word.trim_end_matches(['.', ',', ':', ';', '!', '?']);
    if (is_pull_request || previous == "issue") && digits.starts_with(|c: char| ('1'..='9').contains(&c)) {
        return digits.parse().ok().map(kind);
    }
    let (found, _) = reference(word)?;
    if let Some((_, address)) = word.split_once("://") {
        let host = address.split(['/', ':']).next()?;
        hosts.iter().any(|known| known.eq_ignore_ascii_case(host)).then_some(())?;
    } else if word.starts_with("#0") || (word.starts_with('#') && is_among(OTHER_NUMBERED, previous)) {
        return None;
    }
    // A forge can lie below a path.
    let [named, own] = [found.repository.as_str(), repository].map(|name| format!("/{name}").to_lowercase());
    let id = if is_pull_request && word.starts_with('#') { kind(found.id.number) } else { found.id };
    ((found.repository.is_empty() || named.ends_with(&own)) && id.number > 0).then_some(id)
}

fn intent_of(before: &[String]) -> Intent {
    let is_as_in = matches!(before, [first, second, ..] if first == "in" && second == "as");
    if is_as_in || before.iter().any(|word| is_among(NEGATIONS, word)) {
        return Intent::Background;
    }
    let stated = |word: &String| {
        if is_among(SETTLING_WORDS, word) {
            Some(Intent::Settle)
        } else {
            is_among(BACKGROUND_WORDS, word).then_some(Intent::Background)
        }
    };
    before.iter().find_map(stated).unwrap_or(Intent::Unstated)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_names_threads_as_people_write_them() {
        for (request, expected) in [
            ("fix issue #24", "#24 Settle"),
            ("Fix issue 24.", "#24 Settle"),
            ("#24", "#24 Unstated"),
            ("fix #24, #25 and o/web#26 (see #3)", "#24 Settle #25 Settle #26 Settle #3 Background"),
            ("fix the crash described in #24", "#24 Settle"),
            ("Fix the parser as in #24", "#24 Background"),
            ("fix the regression caused by !7", "!7 Background"),
            ("Do not fix #24. Then #25", "#24 Background #25 Unstated"),
            ("see #24, and then fix #24", "#24 Settle"),
            ("review PR #7 and merge request 8", "!7 Background !8 Background"),
            ("these:\n#24 crash\n#25 typo", "#24 Unstated #25 Unstated"),
            ("https://git.invalid:3000/o/web/issues/24#issuecomment-9", "#24 Unstated"),
            ("[it](https://git.invalid/O/Web/pull/7/files)", "!7 Unstated"),
            ("<https://git.invalid/o/web/-/merge_requests/7>", "!7 Unstated"),
            ("fix https://other.invalid/o/web/issues/24", ""),
            ("fix https://git.invalid/o/api/issues/24 and o/api#24", ""),
            ("fix `#24`\n> #25\n```\n#26\n```", ""),
            ("fix the colour #333, #000 and #12ab, in step #2 of C#", ""),
            ("it crashes:\n#0 raise ()\n#1 abort ()\n#2 main (), as #9 says", "#9 Unstated"),
            ("#5 [2/4] RUN make\n#5 ERROR", ""),
            ("issue 99999999999999999999999 and #", ""),
        ] {
            let found = named_threads(request, "o/web", &["git.invalid".into()]);
            let found = found.iter().map(|named| format!("{} {:?}", String::from(named.id), named.intent));
            assert_eq!(Vec::from_iter(found).join(" "), expected, "{request}");
        }
    }
}
