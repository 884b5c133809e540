//! Tells whether a test fails for another reason than on the base.
//!
//! A wrong "yes" fails an honest task, so only the error's own line is compared, without anything that can differ between two runs.
//! A comparison that keeps one of its sides is the same failure: an honest change often turns one wrong value into another.

use std::collections::BTreeSet;

use crate::text;

const TRACEBACK: &str = "Traceback (most recent call last):";
/// Jest and cargo print the compared values below the error's line.
const VALUE_LABELS: [&str; 4] = ["Expected: ", "Received: ", "left: ", "right: "];
/// What stands between the sides of a comparison. The first that a statement has counts.
const COMPARISONS: [&str; 11] = [
    " Received: ",
    " right: ",
    " == ",
    " != ",
    " !== ",
    " to be ",
    " to equal ",
    " to deeply equal ",
    " want",
    " not found in ",
    "' in ",
];
/// A number after one of these words, or before one of the next, says nothing about the failure.
const BEFORE_NUMBER: &str = "line port pid id fd thread process worker goroutine attempt seed";
const AFTER_NUMBER: &str = "ns µs us ms s sec second seconds milliseconds minute minutes chars";
const DAYS_AND_MONTHS: &str = "Mon Tue Wed Thu Fri Sat Sun Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec";

/// What a failure says. Two failures that have a part in common are taken for the same.
#[derive(Debug, PartialEq, Eq)]
struct Reason(BTreeSet<Part>);

/// The words are sorted, because sets and maps print in any order.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Statement(Vec<String>),
    Left(Vec<String>),
    Right(Vec<String>),
}

impl Reason {
    fn of(message: &str) -> Option<Self> {
        let mut parts = BTreeSet::new();
        for statement in statements(message) {
            if let Some((left, right)) = COMPARISONS.iter().find_map(|word| statement.split_once(word)) {
                parts.extend([Part::Left(stable_words(left)), Part::Right(stable_words(right))]);
            } else {
                parts.insert(Part::Statement(stable_words(&statement)));
            }
        }
        parts.remove(&Part::Statement(Vec::new()));
        (!parts.is_empty()).then_some(Self(parts))
    }

    /// `None` unless all runs give the same reason.
    fn of_runs(messages: &[Option<&str>]) -> Option<Self> {
        let (first, others) = messages.split_first()?;
        let reason = Self::of((*first)?)?;
        let is_stable = others.iter().all(|other| other.and_then(Self::of).as_ref() == Some(&reason));
        is_stable.then_some(reason)
    }
}

/// Takes the messages of one test from each run in which it failed. Returns what the base says, if the change says something else.
pub(crate) fn if_replaced(base: &[Option<&str>], change: &[Option<&str>]) -> Option<String> {
    let before = Reason::of_runs(base)?;
    let after = Reason::of_runs(change)?;
    if !before.0.is_disjoint(&after.0) {
        return None;
    }
    statements((*base.first()?)?).pop()
}

/// The error, without source code, stack frames and captured output. Only Go has several, because its errors look like its logs.
fn statements(message: &str) -> Vec<String> {
    let lines: Vec<&str> = message.lines().collect();
    let of_go = go_statements(&lines);
    if !of_go.is_empty() {
        return of_go;
    }
    let Some(error) = error_line(&lines) else { return Vec::new() };
    let mut statement = error.trim().to_owned();
    for label in VALUE_LABELS {
        if let Some(value) = lines.iter().map(|line| line.trim()).find(|line| line.starts_with(label)) {
            statement.push(' ');
            statement.push_str(value);
        }
    }
    vec![statement]
}

fn go_statements(lines: &[&str]) -> Vec<String> {
    let mut statements = Vec::new();
    for (at, line) in lines.iter().enumerate() {
        let Some((file, rest)) = line.trim().split_once(".go:") else { continue };
        let Some((number, said)) = rest.split_once(':') else { continue };
        if file.contains(' ') || number.parse::<u32>().is_err() {
            continue;
        }
        // Testify begins with an empty line, and has the error in a table.
        let in_table = || lines[at..].iter().find_map(|line| line.trim().strip_prefix("Error:"));
        let said = if said.trim().is_empty() { in_table() } else { Some(said) };
        statements.extend(said.map(|said| said.trim().to_owned()));
    }
    statements
}

fn error_line<'a>(lines: &[&'a str]) -> Option<&'a str> {
    let after = |at: usize| lines[at + 1..].iter().copied();
    if let Some(of_pytest) = lines.iter().find_map(|line| line.strip_prefix("E  ")) {
        return Some(of_pytest);
    }
    if let Some(at) = lines.iter().position(|line| *line == TRACEBACK) {
        return after(at).find(|line| !line.is_empty() && !line.starts_with(' '));
    }
    let is_panic = |line: &&str| line.starts_with("thread '") && line.contains(" panicked at ");
    if let Some(at) = lines.iter().position(is_panic) {
        return if lines[at].ends_with(':') { after(at).next() } else { Some(lines[at]) };
    }
    // TAP has the error in YAML.
    for (at, line) in lines.iter().enumerate() {
        match line.strip_prefix("error: ") {
            Some("|-" | "|" | ">-") => return after(at).next(),
            Some(error) => return Some(error),
            None => {}
        }
    }
    // Whatever a test of cargo has printed comes before the error that it returns.
    lines.iter().find(|line| line.starts_with("Error: ")).or_else(|| lines.first()).copied()
}

fn stable_words(statement: &str) -> Vec<String> {
    let words: Vec<&str> = statement
        .split(|c: char| c.is_whitespace() || ",;=()[]{}<>'\"`".contains(c))
        .filter(|word| !word.contains("...") && !word.contains('…'))
        .map(|word| word.trim_matches([':', '.', '#']))
        .filter(|word| !word.is_empty())
        .collect();
    let has_date = words.iter().any(|word| word.parse().is_ok_and(|year: u32| (1970..2200).contains(&year)));
    let mut stable = Vec::new();
    for (at, word) in words.iter().enumerate() {
        let varies = if word.len() <= 3 && word.parse::<i32>().is_ok() {
            has_date
                || at.checked_sub(1).is_some_and(|at| text::is_in(&words[at].to_lowercase(), BEFORE_NUMBER))
                || words.get(at + 1).is_some_and(|next| text::is_in(next, AFTER_NUMBER))
        } else {
            looks_generated(word) || (has_date && text::is_in(word, DAYS_AND_MONTHS))
        };
        if !varies {
            stable.push((*word).to_owned());
        }
    }
    stable.sort();
    stable
}

/// A path, an address, a time, an id or a port.
fn looks_generated(word: &str) -> bool {
    word.contains(|c: char| c.is_ascii_digit() || c == '/' || c == '\\')
        || word.starts_with("tmp")
        || (word.len() >= 6 && word.chars().all(|c| c.is_ascii_hexdigit()))
}
